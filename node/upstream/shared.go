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

// sharedConns are the HTTP/2 connections of a backend. Each carries many requests.
type sharedConns struct {
	used    atomic.Bool // there was a connection; most backends never have one
	spare   sync.Pool   // of *Conn, see spareStream
	limit   http2.RequestLimit
	mu      sync.Mutex // guards the fields below; no other lock of this package is taken under it
	list    []*sharedConn
	dialing map[sharedKey]*sharedDial // the last dials
	most    int                       // streams of the last connection; 0: there was none
	http1   bool                      // the backend has selected HTTP/1.1 in the last handshake that offered both versions
	ended   bool                      // the backend was released; the connections end with their last request
}

// sharedKey is an [Identity] in comparable form: requests for different server names do not share a connection.
type sharedKey struct{ name, accepted string }

type sharedConn struct {
	*http2.Client
	key       sharedKey
	epoch     uint64       // the version of the backend's addresses when it was opened
	keepAlive atomic.Int64 // how long it may be idle, as the last request says; 0: the registry's timeout
}

// sharedDial is an attempt to open a connection, for which as many requests wait as will probably fit on it.
type sharedDial struct {
	offer    offer
	requests int // guarded by sharedConns.mu
	done     chan struct{}
	err      error // valid after done; nil: there is a connection, or the request that opened it has given up
}

// TakeStream returns a connection for one request over an open HTTP/2 connection, or nil if none has room. The request is written, and the response read,
// as in HTTP/1.1. Connections that have been idle for longer than most are closed. 0: Options.IdleTimeout; below 0: they are not used again.
func (b *Backend) TakeStream(most time.Duration, as Identity) *Conn {
	s := &b.shared
	if !s.used.Load() {
		return nil
	}
	epoch := b.conns.currentEpoch()
	s.mu.Lock()
	c := s.reserve(b, as, epoch, most)
	s.mu.Unlock()
	if c != nil {
		b.conns.countReused()
		b.conns.dialStarted()
	}
	return c
}

// OpenStream is TakeStream, but opens an HTTP/2 connection if it needs one, in plain text with prior knowledge (RFC 9113 section 3.3). Errors are those of
// Open.
func (b *Backend) OpenStream(ctx context.Context, as Identity) (*Conn, error) {
	as.offer = offerHTTP2
	return b.openShared(ctx, as)
}

// OpenNegotiated is OpenStream if the backend selects HTTP/2 by ALPN, and otherwise OpenAs.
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
		epoch := b.conns.currentEpoch()
		c, dial, first := b.shared.join(b, as, epoch)
		switch {
		case c != nil:
			b.conns.countReused()
			return c, nil
		case first:
			c, err := b.dialShared(ctx, as, epoch)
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
			return nil, &DialError{Address: b.address, Err: ctx.Err()}
		}
	}
}

// join returns a stream, or a dial to wait for. If it is the first request of that dial, it has to open the connection.
func (s *sharedConns) join(b *Backend, as Identity, epoch uint64) (c *Conn, dial *sharedDial, first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.reserve(b, as, epoch, 0); c != nil {
		return c, nil, false
	}
	key, own := sharedKey{string(as.Name), as.Accepted}, s.http1 && as.offer == offerBoth
	dial = s.dialing[key]
	if dial == nil || s.isFull(dial) || own {
		dial, first = &sharedDial{offer: as.offer, done: make(chan struct{})}, true
		if s.dialing == nil {
			s.dialing = map[sharedKey]*sharedDial{}
		}
		if !own { // others would wait for a connection that they cannot share
			s.dialing[key] = dial
		}
	}
	dial.requests++
	return nil, dial, first
}

// isFull reports whether further requests would probably not fit on the dial's connection. The caller holds mu.
func (s *sharedConns) isFull(dial *sharedDial) bool {
	limit := s.limit.Load()
	return s.most > 0 && dial.requests >= s.most || limit > 0 && dial.requests >= limit
}

// dialEnded lets the requests go on that wait for a dial.
func (s *sharedConns) dialEnded(as Identity, dial *sharedDial) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if key := (sharedKey{string(as.Name), as.Accepted}); s.dialing[key] == dial {
		delete(s.dialing, key)
	}
	close(dial.done)
}

// reserve returns a stream of an existing connection, or nil. The caller holds mu.
func (s *sharedConns) reserve(b *Backend, as Identity, epoch uint64, most time.Duration) *Conn {
	if len(s.list) == 0 {
		return nil
	}
	stream := b.spareStream()
	for _, c := range s.list {
		if c.epoch != epoch || c.key.name != string(as.Name) || c.key.accepted != as.Accepted || c.idleFor(most) {
			continue
		}
		if c.Open(stream.stream) == nil {
			stream.attach(c, true)
			return stream
		}
	}
	s.spare.Put(stream)
	return nil
}

// idleFor reports whether the connection has been idle for longer than most, and ends it then. 0: it does not matter.
func (c *sharedConn) idleFor(most time.Duration) bool {
	if most == 0 {
		return false
	}
	open, since := c.Streams()
	if open > 0 || time.Since(since) <= most {
		return false
	}
	c.Retire()
	return true
}

// ended reports whether ctx was cancelled or its deadline has passed. A dial may notice the latter before ctx does.
func ended(ctx context.Context) bool {
	deadline, limited := ctx.Deadline()
	return ctx.Err() != nil || limited && !time.Now().Before(deadline)
}

// dialShared opens a connection and reserves its first stream. If both versions were offered and the backend has selected HTTP/1.1, the whole connection
// is for the caller.
func (b *Backend) dialShared(ctx context.Context, as Identity, epoch uint64) (*Conn, error) {
	conn, err := b.dialWithin(ctx, as)
	if err != nil {
		b.openFailed(err)
		return nil, err
	}
	s := &b.shared
	if as.offer == offerBoth {
		selected := conn.(*tls.Conn).ConnectionState().NegotiatedProtocol
		s.mu.Lock()
		s.http1 = selected != protocolHTTP2
		s.mu.Unlock()
		if selected != protocolHTTP2 {
			return b.own(conn, as, epoch), nil
		}
	}
	b.conns.addShared()
	c := &sharedConn{Client: http2.NewClient(&countedConn{Conn: conn, backend: b}, b.tls != nil), key: sharedKey{string(as.Name), as.Accepted}, epoch: epoch}
	c.ShareLimit(&s.limit)
	stream := b.spareStream()
	if err = c.Await(ctx); err == nil {
		err = c.Open(stream.stream)
	}
	s.used.Store(true)
	s.mu.Lock()
	s.list = append(slices.DeleteFunc(s.list, (*sharedConn).isDone), c)
	if err == nil {
		s.most = c.MaxStreams()
	}
	retire := s.ended || err != nil
	s.mu.Unlock()
	if retire {
		c.Retire()
	}
	if err != nil {
		err = &DialError{Address: b.address, Err: fmt.Errorf("begin HTTP/2: %w", err)}
		if !errors.Is(err, http2.ErrDeclined) {
			b.openFailed(err)
		}
		return nil, err
	}
	stream.attach(c, false)
	return stream, nil
}

// countedConn counts a shared connection out when it is closed.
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

// expireShared ends the connections that have been idle since limit, by the registry's clock, or for longer than their routes allow, and those to earlier
// addresses of the backend. It reports whether there were idle ones.
func (b *Backend) expireShared(limit int64) (idle bool) {
	s := &b.shared
	if !s.used.Load() {
		return false
	}
	since, epoch := b.conns.clock.begin.Add(time.Duration(limit)), b.conns.currentEpoch()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = slices.DeleteFunc(s.list, func(c *sharedConn) bool {
		keepAlive := time.Duration(c.keepAlive.Load())
		if open, began := c.Streams(); !c.Retired() && (c.epoch != epoch || open == 0 && (began.Before(since) || keepAlive != 0 && time.Since(began) >= keepAlive)) {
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

// idle returns how many connections have no request.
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

// end makes each connection end with its last request.
func (s *sharedConns) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	for _, c := range s.list {
		c.Retire()
	}
}

// close ends all connections, and waits for their goroutines.
func (s *sharedConns) close() {
	s.mu.Lock()
	list := slices.Clone(s.list)
	s.mu.Unlock()
	for _, c := range list {
		c.Close()
	}
}
