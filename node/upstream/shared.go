package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/wire/http2"
)

// sharedConns holds a backend's multiplexed HTTP/2 connections.
type sharedConns struct {
	// Requests on existing connections take no lock of the pool, or they would hold it while they wait for a
	// connection's lock.
	list          atomic.Pointer[[]*sharedConn] // oldest first; replaced with mu held; nil for most backends
	current       atomic.Int64                  // where nextFit starts in list, modulo its length
	maxStreams    atomic.Int64                  // stream limit of the last connection, or 0
	nextExtraDial atomic.Int64                  // on the registry's clock; see dialIfBusy
	spare         sync.Pool                     // holds *Conn values; see spareStream
	limit         http2.RequestLimit

	mu      sync.Mutex                // guards the fields below; a leaf lock within this package
	dialing map[sharedKey]*sharedDial // latest pending dial per key
	http1   bool                      // the backend chose HTTP/1.1 when last offered both
	ended   bool                      // the backend was released; connections close when idle
}

// conns returns the current connections. The caller must not modify the slice.
func (s *sharedConns) conns() []*sharedConn {
	if list := s.list.Load(); list != nil {
		return *list
	}
	return nil
}

// updateList removes closed connections and appends new ones. The caller holds mu.
func (s *sharedConns) updateList(added ...*sharedConn) {
	list := slices.DeleteFunc(slices.Concat(s.conns(), added), (*sharedConn).isDone)
	s.list.Store(&list)
}

// sharedKey is an [Identity] in comparable form: requests for different server names do not share a connection.
type sharedKey struct{ name, accepted, proxyHeader string }

func (k *sharedKey) matches(as Identity) bool {
	return k.name == string(as.Name) && k.accepted == as.Accepted && k.proxyHeader == as.ProxyHeader
}

type sharedConn struct {
	*http2.Client
	key       sharedKey
	keepAlive atomic.Int64 // idle timeout from the last request; 0 for the registry's
	offer     offer

	// streams and unusable follow the Client's state with a delay, and can be read without its lock.
	streams  atomic.Int64
	unusable atomic.Bool
}

// sharedDial is a pending dial, shared by as many requests as the connection is expected to carry.
type sharedDial struct {
	offer    offer
	requests int // guarded by sharedConns.mu
	done     chan struct{}
	err      error // valid after done; nil on success or if the dialing request was canceled
}

// TakeStream returns a stream on an existing HTTP/2 connection, or nil if none has capacity. The caller reads
// and writes HTTP/1.1 messages on it. Connections idle for longer than maxIdle are closed; zero means
// Options.IdleTimeout, and a negative value disables reuse of idle connections.
func (b *Backend) TakeStream(maxIdle time.Duration, as Identity) *Conn {
	c := b.shared.reserve(b, as, maxIdle)
	if c != nil {
		b.conns.countReused()
		b.conns.dialStarted()
		b.dialIfBusy(c, as, maxIdle)
	}
	return c
}

// OpenStream is like TakeStream but dials if necessary. Cleartext connections use HTTP/2 with prior knowledge
// (RFC 9113 section 3.3). It returns the same errors as Open.
func (b *Backend) OpenStream(ctx context.Context, as Identity) (*Conn, error) {
	as.offer = offerHTTP2
	return b.openShared(ctx, as)
}

// OpenNegotiated behaves like OpenStream if the backend selects HTTP/2 via ALPN, and like OpenAs otherwise.
func (b *Backend) OpenNegotiated(ctx context.Context, as Identity) (*Conn, error) {
	if b.tls == nil {
		return b.OpenAs(ctx, as)
	}
	as.offer = offerBoth
	return b.openShared(ctx, as)
}

func (b *Backend) openShared(ctx context.Context, as Identity) (c *Conn, err error) {
	b.conns.dialStarted()
	defer func() {
		if err != nil {
			b.conns.dialFailed()
		}
	}()
	for {
		c, dial, first := b.shared.join(b, as)
		switch {
		case c != nil:
			b.conns.countReused()
			b.dialIfBusy(c, as, time.Duration(c.on.keepAlive.Load()))
			return c, nil
		case first:
			c, err := b.dialShared(ctx, as)
			if !ended(ctx) {
				dial.err = err
			}
			b.shared.dialEnded(as, dial)
			return c, err
		}
		select {
		case <-dial.done:
			if dial.err != nil && dial.offer == as.offer {
				return nil, dial.err
			}
		case <-ctx.Done():
			return nil, &DialError{Address: b.Endpoint(), Err: ctx.Err()}
		}
	}
}

// join returns either a stream on an existing connection or a pending dial to wait for. If first is true, the
// caller must perform the dial.
func (s *sharedConns) join(b *Backend, as Identity) (c *Conn, dial *sharedDial, first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.reserve(b, as, 0); c != nil {
		return c, nil, false
	}
	key, own := sharedKey{string(as.Name), as.Accepted, as.ProxyHeader}, s.http1 && as.offer == offerBoth
	dial = s.dialing[key]
	if dial == nil || s.isFull(dial) || own {
		dial, first = &sharedDial{offer: as.offer, done: make(chan struct{})}, true
		if s.dialing == nil {
			s.dialing = map[sharedKey]*sharedDial{}
		}
		if !own { // HTTP/1.1 connections cannot be shared
			s.dialing[key] = dial
		}
	}
	dial.requests++
	return nil, dial, first
}

// isFull reports whether enough requests are waiting for dial to reach the new connection's expected stream
// limit. The caller holds mu.
func (s *sharedConns) isFull(dial *sharedDial) bool {
	limit := s.limit.Load()
	streams := int(s.maxStreams.Load())
	return streams > 0 && dial.requests >= streams || limit > 0 && dial.requests >= limit
}

// dialEnded wakes the requests waiting for dial.
func (s *sharedConns) dialEnded(as Identity, dial *sharedDial) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if key := (sharedKey{string(as.Name), as.Accepted, as.ProxyHeader}); s.dialing[key] == dial {
		delete(s.dialing, key)
	}
	close(dial.done)
}

// reserve returns a stream on an existing connection, or nil.
func (s *sharedConns) reserve(b *Backend, as Identity, maxIdle time.Duration) *Conn {
	if len(s.conns()) == 0 {
		return nil
	}

	stream := b.spareStream()
	if b.spreads(as) {
		if c, _ := b.preferredConn(as); c != nil && c.tryOpen(stream, maxIdle) {
			return stream
		}
	}
	if s.nextFit(stream, as, maxIdle) {
		return stream
	}
	s.spare.Put(stream)
	return nil
}

// nextFit opens stream on any connection with capacity, and reports whether it did. It starts at the connection that
// last had capacity, since starting at the first would lock every full connection for each request.
func (s *sharedConns) nextFit(stream *Conn, as Identity, maxIdle time.Duration) bool {
	list := s.conns()
	start := int(s.current.Load())
	for i := range list {
		at := (start + i) % len(list)
		if c := list[at]; !c.key.matches(as) || !c.tryOpen(stream, maxIdle) {
			continue
		}
		if at != start {
			s.current.Store(int64(at))
		}
		return true
	}
	return false
}

// tryOpen opens stream on c, and reports whether it did.
func (c *sharedConn) tryOpen(stream *Conn, maxIdle time.Duration) bool {
	err := http2.ErrRetired
	if !c.retireIfIdle(maxIdle) {
		err = c.Open(stream.stream)
	}
	if err == nil {
		stream.attach(c, true)
	} else if !errors.Is(err, http2.ErrFull) {
		c.unusable.Store(true)
	}
	return err == nil
}

// retireIfIdle retires the connection if it has been idle for longer than a non-zero maxIdle, and reports
// whether it did.
func (c *sharedConn) retireIfIdle(maxIdle time.Duration) bool {
	if maxIdle == 0 {
		return false
	}
	open, since := c.Streams()
	if open > 0 || time.Since(since) <= maxIdle {
		return false
	}
	c.Retire()
	return true
}

// ended reports whether ctx is canceled or past its deadline. A dial may notice the deadline before ctx does.
func ended(ctx context.Context) bool {
	deadline, limited := ctx.Deadline()
	return ctx.Err() != nil || limited && !time.Now().Before(deadline)
}

// dialShared opens a connection and reserves its first stream. If ALPN selects HTTP/1.1, it returns an
// exclusive connection instead.
func (b *Backend) dialShared(ctx context.Context, as Identity) (*Conn, error) {
	conn, err := b.dialWithin(ctx, as)
	if err != nil {
		b.openFailed(ctx, err)
		return nil, err
	}
	s := &b.shared
	if as.offer == offerBoth {
		selected := conn.(*tls.Conn).ConnectionState().NegotiatedProtocol
		s.mu.Lock()
		s.http1 = selected != protocolHTTP2
		s.mu.Unlock()
		if selected != protocolHTTP2 {
			return b.own(conn, as), nil
		}
	}
	b.conns.add()
	c := &sharedConn{
		Client: http2.NewClient(&countedConn{Conn: conn, backend: b}, b.tls != nil),
		key:    sharedKey{string(as.Name), as.Accepted, as.ProxyHeader},
		offer:  as.offer,
	}
	c.ShareLimit(&s.limit)
	stream := b.spareStream()
	if err = c.Await(ctx); err == nil {
		err = c.Open(stream.stream)
	}
	s.mu.Lock()
	if err == nil {
		s.maxStreams.Store(int64(c.MaxStreams()))
	}
	c.unusable.Store(err != nil)
	s.updateList(c)
	retire := s.ended || err != nil
	s.mu.Unlock()
	if retire {
		c.Retire()
	}
	if err != nil {
		err = &DialError{Address: b.Endpoint(), Err: fmt.Errorf("HTTP/2 handshake: %w", err)}
		if !errors.Is(err, http2.ErrDeclined) {
			b.openFailed(ctx, err)
		}
		return nil, err
	}
	stream.attach(c, false)
	return stream, nil
}

// countedConn releases a shared connection's slot on Close.
type countedConn struct {
	net.Conn
	backend *Backend
	closed  atomic.Bool
}

func (c *countedConn) Close() error {
	if !c.closed.Swap(true) {
		c.backend.conns.removeShared()
		c.backend.connClosed()
	}
	return c.Conn.Close()
}

// expireShared retires connections that became idle before limit or that have exceeded their route's idle
// timeout, and reports whether it retired any. limit is a time on the registry's clock.
func (b *Backend) expireShared(limit int64) (idle bool) {
	s := &b.shared
	if len(s.conns()) == 0 {
		return false
	}
	since := b.conns.clock.begin.Add(time.Duration(limit))
	for _, c := range s.conns() {
		keepAlive := time.Duration(c.keepAlive.Load())
		open, began := c.Streams()
		expired := open == 0 && (began.Before(since) || keepAlive != 0 && time.Since(began) >= keepAlive)
		if c.Retired() {
			c.unusable.Store(true)
		} else if expired {
			c.Retire()
			idle = true
		}
	}

	if slices.ContainsFunc(s.conns(), (*sharedConn).isDone) {
		s.mu.Lock()
		s.updateList()
		s.mu.Unlock()
	}
	return idle
}

func (c *sharedConn) isDone() bool {
	select {
	case <-c.Done():
		return true
	default:
		return false
	}
}

// idle returns the number of connections without streams.
func (s *sharedConns) idle() (n int) {
	for _, c := range s.conns() {
		if open, _ := c.Streams(); open == 0 && !c.Retired() {
			n++
		}
	}
	return n
}

// end retires all connections.
func (s *sharedConns) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	for _, c := range s.conns() {
		c.Retire()
	}
}

// close closes all connections and waits for their goroutines.
func (s *sharedConns) close() {
	for _, c := range s.conns() {
		c.Close()
	}
}
