package proxy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/source"
	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
)

var errFetch = errors.New("no response from backend")

// origin implements [source.Origin] with an exchange's forwarder.
type origin struct {
	x       *Exchange
	part    int
	failure *Failure // why Fetch or Wait failed
	unread  []byte   // body data taken from the forwarder's buffer
}

func (x *Exchange) newOrigin() *origin {
	x.origin = origin{x: x}
	return &x.origin
}

func (o *origin) Part() int {
	o.part = o.x.backend.selection.SelectPart(o.x.cookies)
	return o.part
}

func (o *origin) IsClientSpecific() bool {
	return o.x.backend.attempt.private || o.x.backend.selection.PartIndex() != o.part
}

func (o *origin) AppendHeader(dst []byte) ([]byte, error) {
	// The backend matters only for WebDAV methods.
	return o.x.backend.translate.appendRequestHeader(dst, nil, o.x.downstream.Version())
}

func (o *origin) Fetch() (*filter.Response, error) {
	fw := &o.x.backend
	if fw.attempt.conn == nil {
		o.failure = fw.forward()
	} else {
		fw.closeBackend()
		if o.failure = fw.tryBackend(fw.attempt.backend); o.failure != nil {
			fw.closeBackend()
		}
	}
	if o.failure != nil {
		if o.failure.Class == ClassClient || o.failure.Status == 0 {
			return nil, source.ErrCanceled
		}
		return nil, errFetch
	}
	r := o.x.backendResponse()
	if fw.req.Request.Method == http1.GET && r.Status >= http.StatusOK && r.Status != http.StatusNotModified &&
		fw.response.Framing != http1.Length {
		r.Length = fw.in.BodySize()
	}
	return r, nil
}

func (o *origin) Body() (io.Reader, bool) { return o, o.x.backend.in.BodySize() >= 0 }

// Read reads the backend's response body, with the transfer framing removed.
func (o *origin) Read(p []byte) (int, error) {
	fw := &o.x.backend
	for len(o.unread) == 0 {
		if fw.in.Body.Done() {
			return 0, io.EOF
		}
		data, n, err := fw.in.Take(false)
		if err == nil && n == 0 && !fw.in.Body.Done() {
			err = fw.in.Fill(fw.attempt.conn)
		}
		if o.unread = data; err != nil {
			return 0, err
		}
	}
	n := copy(p, o.unread)
	o.unread = o.unread[n:]
	return n, nil
}

func (o *origin) Wait(done <-chan struct{}) bool {
	x := o.x
	if o.failure = x.claims.claimRequest(false); o.failure != nil { // waiting requests can accumulate
		return false
	}
	x.limitRequest(x.route.timeouts.Request)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	x.Dialing.Store(&cancel)
	defer x.Dialing.Store(nil)
	if x.arm(deadline.PhaseResponse, deadline.Never) {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	o.failure = x.backend.upload.interruption(context.Canceled)
	return o.failure == nil
}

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
	x.client.SendsCertificate = from.client.SendsCertificate
	x.readClient()
	x.ctx.Target, x.part = cloneTarget(from.ctx.Target), from.part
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
	x.backend.mirrored = 0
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
