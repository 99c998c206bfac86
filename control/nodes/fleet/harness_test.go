package fleet

import (
	"crypto/ed25519"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply/rollout"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var releaseKey = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

// newTarget returns a target for a revision. bodies maps names to contents.
func newTarget(t testing.TB, revision uint64, bodies map[string]string) *Target {
	t.Helper()
	var resources []bundle.Resource
	for _, name := range slices.Sorted(maps.Keys(bodies)) {
		resources = append(resources, bundle.Resource{Key: bundle.Key{Kind: model.KindRoute, Name: name}, Body: []byte(bodies[name])})
	}
	b, err := bundle.New(resources)
	if err != nil {
		t.Fatal(err)
	}
	return &Target{Release: bundle.Sign(releaseKey, 1, revision, b.Digest()), Bundle: b}
}

func newFleet(options Options) *Fleet {
	if options.Logger == nil {
		options.Logger = slog.New(slog.DiscardHandler)
	}
	options.Welcome = func() *fleetv1.Welcome { return &fleetv1.Welcome{ControlName: "c1"} }
	return New(options)
}

// server returns the handler for a node's streams.
func (f *Fleet) server(name string) func(fleettest.Stream) error {
	return func(s fleettest.Stream) error {
		_, err := f.Serve(name, s)
		return err
	}
}

// connect connects nodes and waits until all goroutines are idle.
func connect(f *Fleet, nodes ...*fleettest.Node) {
	for _, n := range nodes {
		n.Connect(f.server(n.Name))
	}
	synctest.Wait()
}

// open connects a manually driven node and receives its Welcome.
func open(t *testing.T, f *Fleet, name string, applied *fleetv1.Release) *fleettest.Conn {
	t.Helper()
	c := fleettest.Open(f.server(name))
	c.Send(fleettest.Hello(name, applied))
	if m := c.Receive(); m.GetWelcome().GetControlName() != "c1" {
		t.Fatalf("the response to Hello is %v, want a Welcome", m)
	}
	return c
}

func receiveOffer(t *testing.T, c *fleettest.Conn) (*fleetv1.Offer, bundle.Delta) {
	t.Helper()
	head := c.Receive().GetOffer()
	if head == nil {
		t.Fatal("no offer came")
	}
	var delta bundle.Delta
	if base, err := bundle.ParseDigest(head.GetBaseDigest()); err == nil {
		delta.Base = base
	}
	for {
		part := c.Receive().GetOfferPart()
		if part == nil || part.GetNonce() != head.GetNonce() {
			t.Fatalf("got %v within offer %d", part, head.GetNonce())
		}
		fleettest.AppendPart(&delta, part)
		if part.GetLast() {
			return head, delta
		}
	}
}

// expectNoMessage fails the test if the control node sends a message now.
func expectNoMessage(t *testing.T, c *fleettest.Conn) {
	t.Helper()
	synctest.Wait()
	select {
	case m := <-c.Messages():
		t.Fatalf("control sent %v, want nothing", m)
	default:
	}
}

func checkProgress(t *testing.T, f *Fleet, name string, target *Target, want rollout.State) {
	t.Helper()
	synctest.Wait()
	if got, note := f.Progress(name, target); got != want {
		t.Fatalf("%s is in state %d (%s), want %d", name, got, note, want)
	}
}

// advance moves the fake clock of the synctest bubble.
func advance(d time.Duration) { time.Sleep(d) }

// withFleet runs a test in a synctest bubble, with a fleet that is closed at the end.
func withFleet(t *testing.T, options Options, run func(t *testing.T, f *Fleet)) {
	testenv.Bubble(t, func(t *testing.T) {
		f := newFleet(options)
		defer f.Close()
		run(t, f)
	})
}

// Progress returns a node's state for t, with a note that explains it.
func (f *Fleet) Progress(name string, t *Target) (rollout.State, string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.progress(name, t)
}
