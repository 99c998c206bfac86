package cluster

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/gossip"
	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/trust/voucher"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

func TestMembersJoinOverSockets(t *testing.T) {
	testenv.Long(t, "depends on real probe timeouts")
	first, options := socketOptions(t, "a"), socketOptions(t, "b")
	// Use intervals long enough for a busy machine; members that consider each other dead miss the leave.
	first.Timing, options.Timing = gossip.Timing{}, gossip.Timing{}
	a := startWithSockets(t, first)
	_, port, err := net.SplitHostPort(a.Address())
	if err != nil {
		t.Fatal(err)
	}
	options.Bind, options.Advertise, options.Seeds = "localhost:0", "127.0.0.1", []string{"localhost:" + port}
	b := startWithSockets(t, options)
	for _, c := range []*Cluster{a, b} {
		testenv.Within(t, 10*time.Second, "a and b alive", func() bool { return view(c) == "a alive, b alive" })
	}
	stop(t, b)
	awaitView(t, 10*time.Second, a, "a alive, b left")
}

func TestMemberWhoseNameIsPublishedLate(t *testing.T) {
	a := startWithSockets(t, socketOptions(t, "a"))
	options := socketOptions(t, "b")
	port := strconv.Itoa(porttest.Free(t))
	var published atomic.Bool
	options.Bind, options.Advertise, options.Seeds = "127.0.0.1:"+port, "b.example", []string{a.Address()}
	options.lookup = func(_ context.Context, host string) ([]netip.Addr, error) {
		if host != "b.example" || !published.Load() {
			return nil, errors.New("no such host")
		}
		return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
	}
	b := startWithSockets(t, options)
	if got := b.Address(); got != "b.example:"+port {
		t.Errorf("before, its address is %q", got)
	}
	if _, err := b.Publish(TopicHealth, nil); !errors.Is(err, ErrNotStarted) {
		t.Errorf("Publish: %v", err)
	}
	published.Store(true)
	testenv.Within(t, 10*time.Second, "a and b alive", func() bool { return view(a) == "a alive, b alive" })
	if got := b.Address(); got != "127.0.0.1:"+port {
		t.Errorf("afterwards, its address is %q", got)
	}
}

func TestStopWhileTheNameIsUnknown(t *testing.T) {
	options := socketOptions(t, "a")
	options.Advertise = "a.example"
	options.lookup = func(context.Context, string) ([]netip.Addr, error) { return nil, errors.New("no such host") }
	stop(t, startWithSockets(t, options))
}

func TestPortInUseError(t *testing.T) {
	a := startWithSockets(t, socketOptions(t, "a"))
	options := socketOptions(t, "b")
	options.Bind = a.Address()
	b, err := New(options)
	if err != nil {
		t.Fatal(err)
	}
	want := "cannot listen on " + a.Address() + ": address already in use"
	if err := b.Start(); err == nil || err.Error() != want {
		t.Errorf("Start: %v, want %s", err, want)
	}
	if got := b.Address(); got != "" {
		t.Errorf("the address is %s, want none", got)
	}
	stop(t, b)
}

func TestStopEndsRunningJoin(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	options := socketOptions(t, "a")
	options.Seeds = []string{silent.Addr().String()}
	options.Timing.StreamTimeout = time.Hour
	a := startWithSockets(t, options)
	conn, err := silent.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	begun := time.Now()
	stop(t, a)
	if took := time.Since(begun); took > 10*time.Second {
		t.Errorf("Stop took %s", took)
	}
}

func TestLifecycle(t *testing.T) {
	c, err := New(socketOptions(t, "a"))
	if err != nil {
		t.Fatal(err)
	}
	if c.Address() != "" || len(c.Members()) != 0 {
		t.Errorf("before the start: %s, %v", c.Address(), c.Members())
	}
	c.Update(Facts{Revision: 1})
	c.SetSeeds(nil)
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	if got := c.Members(); len(got) != 1 || got[0].Facts.Revision != 1 || got[0].Address != c.Address() {
		t.Errorf("after the start: %+v at %s", got, c.Address())
	}
	if c.Start() == nil {
		t.Error("Start succeeds twice")
	}
	stop(t, c)
	stop(t, c)
	if c.Start() == nil {
		t.Error("Start succeeds after Stop")
	}
	c.Update(Facts{Revision: 2})
	c.SetSeeds([]string{"127.0.0.1:1"})
}

func TestStopFailsIfNoMemberWasNotified(t *testing.T) {
	c, err := New(socketOptions(t, "a"))
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := c.Stop(ctx); err == nil {
		t.Error("Stop returns no error")
	}
}

func TestNewValidatesOptions(t *testing.T) {
	for want, change := range map[string]func(*Options){
		"option Name":                               func(o *Options) { o.Name = "a/b" },
		"option Role":                               func(o *Options) { o.Role = 0 },
		"option ClusterID":                          func(o *Options) { o.ClusterID = "" },
		"option Keys: ":                             func(o *Options) { o.Keys = nil },
		"option Keys[1]":                            func(o *Options) { o.Keys = [][]byte{key, key[:16]} },
		"option Key: ":                              func(o *Options) { o.Key = nil },
		"option Issuers":                            func(o *Options) { o.Issuers = nil },
		"option Voucher":                            func(o *Options) { o.Voucher = bytes.Repeat([]byte{1}, voucher.Size) },
		"does not match Options.Key":                func(o *Options) { o.Key = issuer },
		"option Seeds[0]":                           func(o *Options) { o.Seeds = []string{"10.0.0.1"} },
		"option RejoinInterval":                     func(o *Options) { o.RejoinInterval = -1 },
		"option Bind":                               func(o *Options) { o.Bind = "127.0.0.1" },
		"option Bind: invalid address \"a:x\"":      func(o *Options) { o.Bind = "a:x" },
		"option Advertise: required":                func(o *Options) { o.Bind = ":7946" },
		"option Advertise: \"0.0.0.0\"":             func(o *Options) { o.Advertise = "0.0.0.0" },
		"option Advertise: invalid address \"a:0\"": func(o *Options) { o.Advertise = "a:0" },
	} {
		options := socketOptions(t, "a")
		change(&options)
		if _, err := New(options); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("New: %v, want an error about %s", err, want)
		}
	}
}

// TestPeersDoNotNoticeAReplacement restarts a member at the same address, as a replacement process does.
func TestPeersDoNotNoticeAReplacement(t *testing.T) {
	first, options := socketOptions(t, "a"), socketOptions(t, "b")
	first.Timing, options.Timing = gossip.Timing{}, gossip.Timing{} // short intervals cause false deaths on a busy machine
	a := startWithSockets(t, first)
	options.Seeds = []string{a.Address()}
	b := startWithSockets(t, options)
	testenv.Within(t, 10*time.Second, "b alive", func() bool { return view(a) == "a alive, b alive" })
	if err := b.Abandon(); err != nil {
		t.Fatal(err)
	}
	options.Bind = b.Address()
	b = startWithSockets(t, options)
	b.Update(Facts{Revision: 7})
	testenv.Within(t, 10*time.Second, "the facts of the new process", func() bool {
		if view(a) != "a alive, b alive" {
			t.Fatalf("a has noticed: %s", view(a))
		}
		return a.Members()[1].Facts.Revision == 7
	})
}
