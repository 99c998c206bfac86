package proxy

import (
	"bytes"
	"cmp"
	"log/slog"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/source"
	"github.com/pyserve/pyserve/node/wire/forwarded"
)

const (
	// maxDetached limits the number of background requests, which run without a client.
	maxDetached = 256
	// detachedTimeout is the timeout for a detached request on a route without timeouts.request. Such a request
	// has no client to cancel it.
	detachedTimeout = 2 * time.Minute
)

// detachedSet tracks the requests that run without a client. Each request has its own deadline sweeper, because
// the request may outlive its listener.
type detachedSet struct {
	running sync.WaitGroup
	mu      sync.Mutex // guards the fields below
	clocks  map[*deadline.Sweeper]struct{}
	stopped bool
}

// start calls run in a new goroutine and returns true. It returns false if the set is full or stopped.
func (d *detachedSet) start(run func(*deadline.Sweeper)) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stopped || len(d.clocks) >= maxDetached {
		return false
	}
	if d.clocks == nil {
		d.clocks = map[*deadline.Sweeper]struct{}{}
	}
	clock, done := new(deadline.Sweeper), make(chan struct{})
	clock.Start()
	d.clocks[clock] = struct{}{}
	d.running.Go(func() { clock.Run(done) })
	d.running.Go(func() {
		defer close(done)
		run(clock)
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.clocks, clock)
	})
	return true
}

// StopDetached aborts the requests that run without a client, such as cache refreshes, and waits for them. No
// more are started afterwards.
func (p *Proxy) StopDetached() {
	d := &p.detached
	d.mu.Lock()
	d.stopped = true
	for clock := range d.clocks {
		clock.CutAll()
	}
	d.mu.Unlock()
	d.running.Wait()
}

// Detach implements [source.Origin]. The detached copy of the request has already passed the request filters,
// and is neither logged nor counted.
func (o *origin) Detach(run func(*filter.Context, source.Origin)) bool {
	from := o.x
	table, unpin := from.tables.Pin()
	if table != from.table { // the route may have been replaced
		unpin()
		return false
	}
	x := from.NewExchange()
	x.begin()
	x.Request, x.table, x.route, x.shard = from.Request.Clone(), table, from.route, from.shard
	x.downstream = noClient{version: from.downstream.Version()}
	x.client = forwarded.Client{Peer: from.client.Peer, Secure: from.client.Secure, Subject: from.client.Subject}
	x.readClient()
	x.ctx.Target = cloneTarget(from.ctx.Target)
	x.backend.selection.Begin(&x.route.Policy, &x.Request, x.ctx.Target.Path, x.client.RealIP)
	x.backend.selection.UsePart(o.part)
	started := from.detached.start(func(clock *deadline.Sweeper) {
		defer unpin()
		x.runDetached(clock, run)
	})
	if !started {
		unpin()
	}
	return started
}

func (x *Exchange) runDetached(clock *deadline.Sweeper, run func(*filter.Context, source.Origin)) {
	defer func() {
		if p := recover(); p != nil {
			x.record.logFailure(internalError(panicked(p)), slog.LevelError)
		}
	}()
	x.clock, x.Watch = clock, new(deadline.Watch)
	x.ClientConn = noClient{}
	x.logins = new(Logins)
	defer x.logins.Close()
	clock.Watch(x.Watch, 0)
	x.RequestEnd.Store(clock.After(cmp.Or(x.route.timeouts.Request, detachedTimeout)))
	defer x.ctx.Reset()
	defer x.backend.release()
	o := x.newOrigin()
	run(&x.ctx, o)
	x.backend.mirrored = false
	x.backend.finish(o.failure)
	if o.failure != nil {
		x.record.logFailure(o.failure, slog.LevelWarn)
	}
}

func cloneTarget(t filter.Target) filter.Target {
	for _, b := range []*[]byte{&t.Host, &t.Path, &t.Matched, &t.Routed, &t.Rewritten, &t.Query, &t.Prefix, &t.Mount,
		&t.SentPrefix} {
		*b = bytes.Clone(*b)
	}
	return t
}

// noClient is the Downstream of a detached request, which has no body and sends no response.
type noClient struct {
	Downstream // always nil; the promoted methods are never called
	version    string
}

func (c noClient) Version() string                     { return c.version }
func (noClient) Rewind(bool)                           {}
func (noClient) Buffered() ([]byte, bool, error)       { return nil, true, nil }
func (noClient) SendInterim(int, []byte, []byte) error { return nil }
func (noClient) SetReadDeadline(time.Time) error       { return nil }
func (noClient) SetWriteDeadline(time.Time) error      { return nil }
