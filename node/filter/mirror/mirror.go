// Package mirror sends copies of requests to additional backends and discards the responses, to test a new
// version with real traffic.
//
// A mirror must not affect the original requests: the engine builds the copy after the response, Send does
// not block, and copies for a slow mirror are dropped rather than queued.
//
// Call NewSender once, and New for each route with mirrors. Each generation that uses the route calls
// the filter's Acquire and Release. Finally, call Sender.Close.
package mirror

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/upstream"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// MaxBody is the maximum size in bytes of a mirrored request body.
	MaxBody = 64 << 10
	// Overhead is the additional memory cost of a mirrored request, in bytes: its goroutine, connection and
	// response buffer.
	Overhead = 16 << 10
	// maxActive is the maximum number of in-flight mirrored requests per target. Including their headers, they
	// use at most 8 MiB.
	maxActive = 64
	// timeout is the time limit for sending a mirrored request and reading the whole response.
	timeout = 10 * time.Second
)

// Counts holds the sums over a route's mirrors, cumulative since the node started.
type Counts struct {
	Sent    uint64 // the mirror responded, with any status
	Dropped uint64 // not sent: the body was too long, or too many copies were in progress
	Failed  uint64 // the mirror could not be reached, or did not respond in time
}

type counters struct{ sent, dropped, failed atomic.Uint64 }

// Filter holds a route's mirrors. It is safe for concurrent use.
type Filter struct {
	targets []*Target
	counts  *counters
	own     *upstream.Pool // the pool of a mirror that has no pool resource, or nil
	uses    atomic.Int32
}

// Target is one mirror.
type Target struct {
	filter  *Filter
	pool    *upstream.Pool
	percent float64
	active  atomic.Int32
}

// New compiles the option. poolOf returns the pool with a name, or nil. The filter may hold a reference to a
// backend; see Acquire. noLocal is as in [upstream.Spec].
func New(
	backends *upstream.Registry, noLocal bool, poolOf func(string) *upstream.Pool,
	settings *resourcev1.Mirror,
) (*Filter, error) {
	f := &Filter{counts: &counters{}}
	for _, t := range settings.GetTargets() {
		pool := poolOf(t.GetPool())
		if pool == nil || len(f.targets) == model.MaxMirrors {
			return nil, fmt.Errorf("mirror: cannot use pool %q", t.GetPool())
		}
		f.targets = append(f.targets, &Target{filter: f, pool: pool, percent: t.GetPercent()})
	}
	if f.targets == nil {
		b, err := backends.Acquire(upstream.Spec{Host: settings.GetHost(), Port: settings.GetPort(),
			NoLocal: noLocal})
		if err != nil {
			return nil, fmt.Errorf("mirror: %w", err)
		}
		f.own = upstream.NewPool([]upstream.Member{{Backend: b, Weight: 1}}, upstream.PoolOptions{})
		f.targets = []*Target{{filter: f, pool: f.own, percent: float64(settings.GetPercent())}}
	}
	return f, nil
}

// Inherit carries over the counters from the route's previous filter.
func (f *Filter) Inherit(previous filter.Filter) { f.counts = previous.(*Filter).counts }

// Header marks mirrored requests, so that backends can tell them from originals.
const Header = "X-PyServe-Mirror"

// FilterForward removes a client-supplied marker header, even if it is spelled with underscores, which CGI
// applications treat as hyphens.
func (f *Filter) FilterForward(_ *filter.Context, h *filter.Header) error {
	h.DelFunc(func(name []byte) bool {
		return len(name) == len(Header) && strings.EqualFold(strings.ReplaceAll(string(name), "_", "-"), Header)
	})
	return nil
}

// Acquire adds a generation's reference to the filter. The last Release calls Close.
func (f *Filter) Acquire() { f.uses.Add(1) }

// Release undoes one Acquire.
func (f *Filter) Release() {
	if f.uses.Add(-1) == 0 {
		f.Close()
	}
}

// Close releases the filter's backend.
func (f *Filter) Close() {
	if f.own != nil {
		f.own.Close()
		f.own.Members()[0].Backend.Release()
	}
}

// Counts returns the counters. The result is not an atomic snapshot.
func (f *Filter) Counts() Counts {
	return Counts{Sent: f.counts.sent.Load(), Dropped: f.counts.dropped.Load(), Failed: f.counts.failed.Load()}
}

// Targets returns the mirrors, in config order. f may be nil.
func (f *Filter) Targets() []*Target {
	if f == nil {
		return nil
	}
	return f.targets
}

// Selection has a bit for each of [Filter.Targets] that receives a request.
type Selection uint16

// Select decides independently for each mirror whether it receives the next request.
func (f *Filter) Select() (s Selection) {
	for i, t := range f.targets {
		if rand.Float64()*100 < t.percent {
			s |= 1 << i
		}
	}
	return s
}

// Pool returns the mirror's pool.
func (t *Target) Pool() *upstream.Pool { return t.pool }

// Endpoint selects the endpoint for a copy. If there is none, it counts a failure and returns nil.
func (t *Target) Endpoint() *upstream.Backend {
	b := t.pool.Select(0, nil)
	if b == nil {
		t.filter.counts.failed.Add(1)
	}
	return b
}

// Drop counts a request that cannot be mirrored.
func (t *Target) Drop() { t.filter.counts.dropped.Add(1) }

// Sender sends the mirrored requests for all routes on a node.
type Sender struct {
	lifetime context.Context
	end      context.CancelFunc
	mu       sync.Mutex // ensures that Close waits for every copy
	running  sync.WaitGroup
}

// NewSender returns a Sender. The caller must close it.
func NewSender() *Sender {
	s := &Sender{}
	s.lifetime, s.end = context.WithCancel(context.Background())
	return s
}

// Close cancels all in-flight mirrored requests and waits for them to finish. Later requests are dropped.
func (s *Sender) Close() {
	s.mu.Lock()
	s.end()
	s.mu.Unlock()
	s.running.Wait()
}

// Send sends a mirrored request in a new goroutine, or drops it if the target has too many requests in flight.
func (s *Sender) Send(t *Target, c Copy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lifetime.Err() != nil || t.active.Load() >= maxActive {
		c.Memory.Release()
		t.Drop()
		return
	}
	t.active.Add(1)
	s.running.Go(func() {
		defer t.active.Add(-1)
		defer c.Memory.Release()
		switch err := t.exchange(s.lifetime, c); {
		case err == nil:
			t.filter.counts.sent.Add(1)
		case errors.Is(s.lifetime.Err(), context.Canceled): // the node is shutting down
			t.Drop()
		default:
			t.filter.counts.failed.Add(1)
		}
	})
}
