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
	used       atomic.Bool // set by the first connection; most backends never have one
	spare      sync.Pool   // holds *Conn values; see spareStream
	limit      http2.RequestLimit
	mu         sync.Mutex // guards the fields below; a leaf lock within this package
	list       []*sharedConn
	current    int                       // where reserve starts in list, modulo its length
	dialing    map[sharedKey]*sharedDial // latest pending dial per key
	maxStreams int                       // stream limit of the last connection, or 0
	http1      bool                      // the backend chose HTTP/1.1 when last offered both
	ended      bool                      // the backend was released; connections close when idle
}

// sharedKey is an [Identity] in comparable form: requests for different server names do not share a connection.
type sharedKey struct{ name, accepted, proxyHeader string }

type sharedConn struct {
	*http2.Client
	key       sharedKey
	keepAlive atomic.Int64 // idle timeout from the last request; 0 for the registry's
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
	s := &b.shared
	if !s.used.Load() {
		return nil
	}
	s.mu.Lock()
	c := s.reserve(b, as, maxIdle)
	s.mu.Unlock()
	if c != nil {
		b.conns.countReused()
		b.conns.dialStarted()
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
	return s.maxStreams > 0 && dial.requests >= s.maxStreams || limit > 0 && dial.requests >= limit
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

// reserve returns a stream on an existing connection, or nil. It starts at the connection that last had capacity, since
// starting at the first would lock every full connection for each request. The caller holds mu.
func (s *sharedConns) reserve(b *Backend, as Identity, maxIdle time.Duration) *Conn {
	if len(s.list) == 0 {
		return nil
	}
	stream := b.spareStream()
	for i := range s.list {
		at := (s.current + i) % len(s.list)
		c := s.list[at]
		if c.key.name != string(as.Name) || c.key.accepted != as.Accepted || c.key.proxyHeader != as.ProxyHeader ||
			c.retireIfIdle(maxIdle) {
			continue
		}
		if c.Open(stream.stream) == nil {
			s.current = at
			stream.attach(c, true)
			return stream
		}
	}
	s.spare.Put(stream)
	return nil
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
	}
	c.ShareLimit(&s.limit)
	stream := b.spareStream()
	if err = c.Await(ctx); err == nil {
		err = c.Open(stream.stream)
	}
	s.used.Store(true)
	s.mu.Lock()
	s.list = append(slices.DeleteFunc(s.list, (*sharedConn).isDone), c)
	if err == nil {
		s.maxStreams = c.MaxStreams()
	}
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
	if !s.used.Load() {
		return false
	}
	since := b.conns.clock.begin.Add(time.Duration(limit))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = slices.DeleteFunc(s.list, func(c *sharedConn) bool {
		keepAlive := time.Duration(c.keepAlive.Load())
		open, began := c.Streams()
		expired := open == 0 && (began.Before(since) || keepAlive != 0 && time.Since(began) >= keepAlive)
		if !c.Retired() && expired {
			c.Retire()
			idle = idle || open == 0
		}
		return c.isDone()
	})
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
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.list {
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
	for _, c := range s.list {
		c.Retire()
	}
}

// close closes all connections and waits for their goroutines.
func (s *sharedConns) close() {
	s.mu.Lock()
	list := slices.Clone(s.list)
	s.mu.Unlock()
	for _, c := range list {
		c.Close()
	}
}
