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
	"sync/atomic"
	"time"
)

// Errors of streams and connections.
var (
	// ErrFull means that the server accepts no further request on this connection now.
	ErrFull = errors.New("the connection has all the requests that the server allows")
	// ErrRetired means that the connection takes no new streams, because it has ended or will end.
	ErrRetired = errors.New("the connection takes no new streams")
	// ErrUnprocessed is in the chain of an error if the server has certainly not processed the request (RFC 9113 section 8.7).
	ErrUnprocessed = errors.New("the server did not process the request")
	// ErrDeclined means that the server may accept the same request later or on another connection: it has sent
	// REFUSED_STREAM, or GOAWAY without an error. [ErrUnprocessed] is in its chain.
	ErrDeclined = fmt.Errorf("%w", ErrUnprocessed)
	// ErrNeedsHTTP1 means that the server has refused a request because it serves it only over HTTP/1.1. [ErrUnprocessed] is in its chain.
	ErrNeedsHTTP1 = fmt.Errorf("the server requires HTTP/1.1: %w", ErrUnprocessed)
	// ErrNotHTTP2 means that the server has sent something else than HTTP/2.
	ErrNotHTTP2 = errors.New("the server does not speak HTTP/2")
	// ErrHeaderTooLarge means that the request's header was not sent, because the server would reject it.
	ErrHeaderTooLarge = errors.New("the header of the request is larger than the server accepts")
	// ErrClosed means that Close was called.
	ErrClosed = errors.New("use of closed HTTP/2 stream")
)

// errUnused means that a request came too late for its connection.
var errUnused = errors.Join(ErrRetired, ErrUnprocessed)

// ResetError means that the peer has ended a stream.
type ResetError struct{ Code ErrorCode }

func (e *ResetError) Error() string { return "the peer has reset the stream: " + e.Code.String() }

// Unwrap returns [ErrDeclined] or [ErrNeedsHTTP1] if the server has refused the stream.
func (e *ResetError) Unwrap() error { return refusal(e.Code) }

// refusal returns why a server that sends this code has not processed a request; nil: it may have processed it.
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
	// initialStreams is how many streams are opened if the server announces no limit: the least that it should allow (RFC 9113 section 6.5.2).
	initialStreams = 100
	// longSilence is how long the server may send nothing while responses are awaited. Then a request that times out ends the use of the connection.
	longSilence = time.Second
	// longStall is how long the server may accept no data on all streams together. Then new requests need another connection: it may be waiting for the
	// reader of a few uploads.
	longStall = 100 * time.Millisecond
	// longRefusal is how long the server may refuse every stream before the connection is replaced.
	longRefusal = time.Second
)

// RequestLimit estimates how many requests a server accepts per connection, such as nginx's keepalive_requests. The
// connections to the server share it. A GOAWAY that leaves requests unprocessed sets it. A connection that reaches it
// without a GOAWAY clears it, since the server was only restarting. The zero value means no limit.
type RequestLimit struct{ n atomic.Uint32 }

// Load returns the limit, or 0 if there is none.
func (l *RequestLimit) Load() int { return int(l.n.Load()) }

// ordinal returns the position of a client's stream on its connection, from 1.
func ordinal(id uint32) uint32 { return (id + 1) / 2 }

// Client is a connection to a server.
type Client struct {
	endpoint
	secure  bool          // the connection has TLS
	settled chan struct{} // closed when the server has sent its settings
	ended   chan struct{} // closed when the reader has returned

	// Guarded by mu.
	limit        *RequestLimit
	requests     int // streams that were sent or are reserved
	reserved     int // streams between Open and Close
	nextID       uint32
	maxStreams   uint32
	maxHeader    uint32 // size of a request's header section that the server accepts
	idleSince    time.Time
	silentSince  time.Time // when a request was sent after the last frame of the server; zero: none was
	retired      bool      // Open reserves no more streams
	unusable     error     // why reserved streams cannot be used either; nil if they can
	refusedSince time.Time // the first REFUSED_STREAM since the last response; zero if there was none
}

// NewClient begins HTTP/2 on a connection, which it closes at the end. secure is whether it has TLS. Then the server has selected "h2".
func NewClient(conn net.Conn, secure bool) *Client {
	c := &Client{
		secure: secure, settled: make(chan struct{}), ended: make(chan struct{}),
		nextID: 1, maxStreams: initialStreams, maxHeader: math.MaxUint32, idleSince: time.Now(), limit: new(RequestLimit),
	}
	c.begin(conn)
	c.client, c.writeTimeout, c.firstWindow, c.spareWindow = c, writeTimeout, leastWindow, math.MaxInt
	out := append(c.writer.out, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"...)
	out = appendFrameHeader(out, 3*6, frameSettings, 0, 0)
	out = appendSetting(out, settingEnablePush, 0)
	out = appendSetting(out, settingInitialWindowSize, leastWindow)
	out = appendSetting(out, settingMaxHeaderListSize, maxHeaderList)
	c.writer.out = appendWindowUpdate(out, 0, connectionWindow-defaultWindow)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.flush()
	go c.read()
	return c
}

// ShareLimit makes the connection observe and update l. Call it before Open.
func (c *Client) ShareLimit(l *RequestLimit) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = l
}

// Await waits for the settings of the server. Only they show that it speaks HTTP/2, and how many streams it allows.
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

// Open reserves a stream for the request that conn will send. It fails with [ErrFull] or [ErrRetired]. The caller must close conn.
func (c *Client) Open(conn *Conn) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch limit := c.limit.Load(); {
	case c.retired || c.err != nil || c.nextID >= 1<<30:
		return cmp.Or(c.unusable, ErrRetired)
	case limit > 0 && c.requests >= limit:
		return ErrFull
	case c.reserved >= int(c.maxStreams), c.sendWindow == 0 && time.Since(c.stalledSince) >= longStall:
		return ErrFull
	}
	c.reserved++
	c.requests++
	conn.reset(c)
	return nil
}

// MaxStreams returns how many streams the server allows, after Await.
func (c *Client) MaxStreams() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return int(c.maxStreams)
}

// Streams returns how many streams are open, and since when the connection is idle if there are none.
func (c *Client) Streams() (open int, idleSince time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reserved, c.idleSince
}

// Retire makes the connection take no new streams. It ends when the last stream does.
func (c *Client) Retire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.retire()
}

// retire is called with mu held.
func (c *Client) retire() {
	c.retired = true
	if c.reserved == 0 {
		c.fail(ErrRetired)
	}
}

// Retired reports whether the connection takes no new streams.
func (c *Client) Retired() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.retired || c.err != nil
}

// Close ends the connection with all streams, and waits for its goroutines.
func (c *Client) Close() {
	c.mu.Lock()
	c.fail(ErrClosed)
	c.mu.Unlock()
	<-c.ended
	c.writes.Wait()
}

// Done is closed when the connection has ended.
func (c *Client) Done() <-chan struct{} { return c.ended }

// read reads frames until the connection ends.
func (c *Client) read() {
	defer close(c.ended)
	err := c.readFrames()
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fail(err)
}

// The functions below handle what the server sends. The caller holds mu.

// heard is called with each frame.
func (c *Client) heard() { c.silentSince = time.Time{} }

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

// receiveResponse is called with each response header.
func (c *Client) receiveResponse(id uint32) {
	c.refusedSince = time.Time{}
	if limit := c.limit.n.Load(); limit > 0 && ordinal(id) >= limit && c.unusable == nil {
		c.limit.n.CompareAndSwap(limit, 0)
	}
}

// receiveRefusal is called with each REFUSED_STREAM.
func (c *Client) receiveRefusal() {
	if c.refusedSince.IsZero() {
		c.refusedSince = time.Now()
	} else if time.Since(c.refusedSince) >= longRefusal {
		c.retire()
	}
}

// receiveGoAway ends the streams that the server will not process. The others continue.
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
