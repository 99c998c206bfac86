package http2

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"runtime"
	"sync/atomic"
	"time"
)

// Stream and connection errors.
var (
	// ErrFull means that the connection cannot currently accept another request.
	ErrFull = errors.New("connection is at the server's stream limit")
	// ErrRetired means that the connection is closed or closing.
	ErrRetired = errors.New("connection no longer accepts streams")
	// ErrUnprocessed is wrapped by errors that guarantee the server did not process the request (RFC 9113
	// section 8.7).
	ErrUnprocessed = errors.New("server did not process the request")
	// ErrDeclined means that the server sent REFUSED_STREAM or a graceful GOAWAY, and may accept the request
	// later or on another connection. It wraps [ErrUnprocessed].
	ErrDeclined = fmt.Errorf("%w", ErrUnprocessed)
	// ErrNeedsHTTP1 means that the server sent HTTP_1_1_REQUIRED. It wraps [ErrUnprocessed].
	ErrNeedsHTTP1 = fmt.Errorf("server requires HTTP/1.1: %w", ErrUnprocessed)
	// ErrNotHTTP2 means that the server responded with another protocol.
	ErrNotHTTP2 = errors.New("server does not support HTTP/2")
	// ErrHeaderTooLarge means that the request was not sent because its headers exceed the server's limit.
	ErrHeaderTooLarge = errors.New("request headers exceed the server's limit")
	// ErrClosed means that Close was called.
	ErrClosed = errors.New("use of closed HTTP/2 stream")
)

// errUnused means that the connection was retired before the request was sent.
var errUnused = errors.Join(ErrRetired, ErrUnprocessed)

// ResetError means that the peer reset the stream.
type ResetError struct{ Code ErrorCode }

func (e *ResetError) Error() string { return "stream reset by peer: " + e.Code.String() }

// Unwrap returns [ErrDeclined] or [ErrNeedsHTTP1] if the server refused the stream.
func (e *ResetError) Unwrap() error { return refusal(e.Code) }

// refusal returns the error for a code that guarantees the request was not processed, or nil for any other
// code.
func refusal(code ErrorCode) error {
	switch code {
	case RefusedStream:
		return ErrDeclined
	case HTTP11Required:
		return ErrNeedsHTTP1
	}
	return nil
}

const (
	// initialStreams is the concurrency limit if the server announces none. It is the minimum recommended by
	// RFC 9113 section 6.5.2.
	initialStreams = 100
	// silenceTimeout is the minimum time without frames from the server after which a request timeout retires
	// the connection.
	silenceTimeout = time.Second
	// stallGrace is how long the connection's send window may stay exhausted before new requests use other
	// connections. A few uploads that the server is not reading can exhaust the window.
	stallGrace = 100 * time.Millisecond
	// refusalGrace is the grace period before replacing a connection on which the server refuses every stream.
	refusalGrace = time.Second
)

// RequestLimit estimates a server's limit on requests per connection, such as nginx's keepalive_requests. It is
// shared by all connections to the server. The estimate is set when a GOAWAY leaves requests unprocessed. It is
// cleared when a connection reaches the limit without a GOAWAY, since the earlier GOAWAY then only indicated a
// restart. The zero value means no limit.
type RequestLimit struct{ n atomic.Uint32 }

// Load returns the limit, or 0 if there is none.
func (l *RequestLimit) Load() int { return int(l.n.Load()) }

// ordinal returns the 1-based position of a client stream on its connection.
func ordinal(id uint32) uint32 { return (id + 1) / 2 }

// ParallelConns returns how many connections to a busy server keep all cores busy. The lock of one connection
// saturates at about eight cores, and latency rises before that.
func ParallelConns() int { return max(1, runtime.GOMAXPROCS(0)/4) }

// Client is a connection to a server.
type Client struct {
	endpoint
	secure  bool          // the connection uses TLS
	settled chan struct{} // closed when the server has sent its settings
	ended   chan struct{} // closed when the reader exits

	// Guarded by mu.
	limit        *RequestLimit
	requests     int // streams sent or reserved so far
	reserved     int // streams between Open and Close
	nextID       uint32
	maxStreams   uint32
	maxHeader    uint32 // the server's SETTINGS_MAX_HEADER_LIST_SIZE
	idleSince    time.Time
	silentSince  time.Time // first request since the server's last frame, or zero
	retired      bool      // Open rejects new streams
	unusable     error     // if non-nil, even reserved streams cannot be used
	refusedSince time.Time // first REFUSED_STREAM since the last response, or zero
}

// NewClient starts HTTP/2 on conn and takes ownership of it. secure indicates a TLS connection that
// negotiated "h2".
func NewClient(conn net.Conn, secure bool) *Client {
	c := &Client{
		secure: secure, settled: make(chan struct{}), ended: make(chan struct{}),
		nextID: 1, maxStreams: initialStreams, maxHeader: math.MaxUint32, idleSince: time.Now(), limit: new(RequestLimit),
	}
	c.begin(conn)
	c.workers = new(Workers)
	c.workers.Keep(true)
	c.client, c.writeTimeout, c.firstWindow, c.spareWindow = c, writeTimeout, minStreamWindow, math.MaxInt
	out := append(c.writer.out, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"...)
	out = appendFrameHeader(out, 3*6, frameSettings, 0, 0)
	out = appendSetting(out, settingEnablePush, 0)
	out = appendSetting(out, settingInitialWindowSize, minStreamWindow)
	out = appendSetting(out, settingMaxHeaderListSize, maxHeaderList)
	c.writer.out = appendWindowUpdate(out, 0, connectionWindow-defaultWindow)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flush()
	go c.read()
	return c
}

// ShareLimit makes the connection enforce and update the shared request limit l. Call it before Open.
func (c *Client) ShareLimit(l *RequestLimit) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = l
}

// Await waits for the server's SETTINGS, which confirm that it speaks HTTP/2 and carry its stream limit.
func (c *Client) Await(ctx context.Context) error {
	select {
	case <-c.settled:
		return nil
	case <-c.ended:
		c.mu.Lock()
		defer c.mu.Unlock()
		return cmp.Or(c.unusable, c.err)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Open reserves a stream for the request that conn will send. It fails with [ErrFull] or [ErrRetired]. The
// caller must close conn.
func (c *Client) Open(conn *Conn) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch limit := c.limit.Load(); {
	case c.retired || c.err != nil || c.nextID >= 1<<30:
		return cmp.Or(c.unusable, ErrRetired)
	case limit > 0 && c.requests >= limit:
		return ErrFull
	case c.reserved >= int(c.maxStreams), c.sendWindow == 0 && time.Since(c.stalledSince) >= stallGrace:
		return ErrFull
	}
	c.reserved++
	c.requests++
	conn.reset(c)
	return nil
}

// MaxStreams returns the server's concurrent stream limit. It is valid after Await.
func (c *Client) MaxStreams() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return int(c.maxStreams)
}

// Streams returns the number of open streams and, if there are none, when the connection became idle.
func (c *Client) Streams() (open int, idleSince time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reserved, c.idleSince
}

// Retire stops the connection from accepting new streams, and closes it after its last stream ends.
func (c *Client) Retire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.retire()
}

// retire implements Retire. The caller holds mu.
func (c *Client) retire() {
	c.retired = true
	if c.reserved == 0 {
		c.fail(ErrRetired)
	}
}

// Retired reports whether the connection has stopped accepting new streams.
func (c *Client) Retired() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.retired || c.err != nil
}

// Close closes the connection, failing all streams, and waits for its goroutines.
func (c *Client) Close() {
	c.mu.Lock()
	c.fail(ErrClosed)
	c.mu.Unlock()
	<-c.ended
	c.writes.Wait()
}

// Done returns a channel that is closed when the connection closes.
func (c *Client) Done() <-chan struct{} { return c.ended }

// read processes frames until the connection closes.
func (c *Client) read() {
	defer close(c.ended)
	defer c.workers.Keep(false)
	err := c.readFrames()
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fail(err)
}

// The functions below handle frames from the server. The caller holds mu.

// frameReceived records server activity.
func (c *Client) frameReceived() { c.silentSince = time.Time{} }

func (c *Client) receiveSettings(payload []byte) {
	for ; len(payload) > 0; payload = payload[6:] {
		value := binary.BigEndian.Uint32(payload[2:])
		switch binary.BigEndian.Uint16(payload) {
		case settingMaxConcurrentStreams:
			c.maxStreams = value
		case settingMaxHeaderListSize:
			c.maxHeader = value
		}
	}
	select {
	case <-c.settled:
	default:
		close(c.settled)
	}
}

// receiveResponse is called when response headers arrive. It clears the REFUSED_STREAM state, and clears the
// estimated request limit if the stream reached that limit without a GOAWAY.
func (c *Client) receiveResponse(id uint32) {
	c.refusedSince = time.Time{}
	if limit := c.limit.n.Load(); limit > 0 && ordinal(id) >= limit && c.unusable == nil {
		c.limit.n.CompareAndSwap(limit, 0)
	}
}

// receiveRefusal handles REFUSED_STREAM.
func (c *Client) receiveRefusal() {
	if c.refusedSince.IsZero() {
		c.refusedSince = time.Now()
	} else if time.Since(c.refusedSince) >= refusalGrace {
		c.retire()
	}
}

// receiveGoAway fails the streams that the server will not process. The others continue.
func (c *Client) receiveGoAway(last uint32, code ErrorCode) {
	reason := cmp.Or(refusal(code), ErrUnprocessed)
	if code == NoError {
		reason = ErrDeclined
		if last > 0 && int(ordinal(last)) < c.requests {
			c.limit.n.Store(ordinal(last))
		}
	}
	c.unusable = fmt.Errorf("GOAWAY (%v): %w: %w", code, ErrRetired, reason)
	for id, s := range c.streams {
		if id > last {
			delete(c.streams, id)
			s.fail(c.unusable)
		}
	}
	c.retire()
}
