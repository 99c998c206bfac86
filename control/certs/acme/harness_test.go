package acme

import (
	"context"
	"iter"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/e2e/pebble"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// memory is a store that lasts as long as the test. Several engines can share it, as the controls of a cluster do.
type memory struct {
	mu      sync.Mutex // guards the fields below
	entries map[string][]byte
	changed chan struct{}
	refuse  func(key string) error // the disk; nil: it takes everything
}

func newMemory() *memory {
	return &memory{entries: map[string][]byte{}, changed: make(chan struct{})}
}

func (m *memory) Get(key string) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.entries[key]
}

func (m *memory) All(prefix string) iter.Seq2[string, []byte] {
	m.mu.Lock()
	all := maps.Clone(m.entries)
	m.mu.Unlock()
	return func(yield func(string, []byte) bool) {
		for _, key := range slices.Sorted(maps.Keys(all)) {
			if strings.HasPrefix(key, prefix) && !yield(key, all[key]) {
				return
			}
		}
	}
}

func (m *memory) Put(_ context.Context, key string, value, previous []byte) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.refuse != nil {
		if err := m.refuse(key); err != nil {
			return err
		}
	}
	if string(m.entries[key]) != string(previous) {
		return ErrConflict
	}
	if m.entries[key] = slices.Clone(value); len(value) == 0 {
		delete(m.entries, key)
	}
	m.notifyLocked()
	return nil
}

func (m *memory) notifyLocked() {
	close(m.changed)
	m.changed = make(chan struct{})
}

func (m *memory) notify() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.changed
}

// fixture is an engine with pebble and a store. Its nodes are pebble's challenge server.
type fixture struct {
	t         *testing.T
	authority *pebble.Authority
	store     *memory
	options   Options
	journal   *journal.Journal

	mu       sync.Mutex // guards settings and present
	settings Settings
	present  map[string]*fleetv1.Challenge // what the challenge server has, by key
}

func newFixture(t *testing.T, o pebble.Options, names ...string) *fixture {
	t.Parallel()
	f := &fixture{t: t, authority: pebble.Start(t, o), store: newMemory(), journal: journal.New(100, time.Now), present: map[string]*fleetv1.Challenge{}}
	roots, err := os.ReadFile(f.authority.CAFile)
	if err != nil {
		t.Fatal(err)
	}
	f.settings = Settings{
		Names: names, Email: "ops@example.com", Challenge: HTTP01, Resolver: f.authority.DNS,
		Authorities: []Authority{{Directory: f.authority.Directory, Roots: string(roots)}},
	}
	f.options = Options{
		Store: f.store, Changed: f.store.notify, Journal: f.journal, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)), Delivery: f.deliver,
		Settings: func() (Settings, bool) { f.mu.Lock(); defer f.mu.Unlock(); return f.settings, true },
	}
	return f
}

// deliver brings the stored challenge to the challenge server.
func (f *fixture) deliver(key string) Delivery {
	c := &fleetv1.Challenge{}
	if err := proto.Unmarshal(f.store.Get(key), c); err != nil {
		f.t.Error(err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if !proto.Equal(f.present[key], c) {
		f.present[key] = c
		if c.GetType() == TLSALPN01 {
			f.authority.RespondTLS(c.GetHost(), c.GetKeyAuthorization())
		} else {
			f.authority.Respond(c.GetToken(), c.GetKeyAuthorization())
		}
		return Delivery{Waiting: []string{"n1"}}
	}
	return Delivery{Using: 1}
}

// run starts an engine, and returns the function that ends it.
func (f *fixture) run() (e *Engine, stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	e = New(f.options)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		e.Run(ctx)
	}()
	stop = func() {
		cancel()
		<-ended
	}
	f.t.Cleanup(stop)
	return e, stop
}

// await waits until check is true.
func (f *fixture) await(what string, check func() bool) {
	f.t.Helper()
	timeout, tick := time.NewTimer(time.Minute), time.NewTicker(10*time.Millisecond)
	defer timeout.Stop()
	defer tick.Stop()
	for {
		if check() {
			return
		}
		select {
		case <-tick.C:
		case <-timeout.C:
			f.t.Fatalf("not in time: %s", what)
		}
	}
}

func (f *fixture) has(name string) func() bool {
	return func() bool { return f.store.Get(certificatePrefix+name) != nil && f.store.Get(orderPrefix+name) == nil }
}
