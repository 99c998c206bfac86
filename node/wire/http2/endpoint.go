package http2

import (
	"fmt"
	"net"
	"sync"
	"time"
)

// endpoint is the connection state common to Client and Server. Exactly one of client and server is set.
type endpoint struct {
	client *Client
	server *Server

	conn         net.Conn
	writeTimeout time.Duration // per-write timeout; 0 if conn enforces its own
	write        func()        // writeQueued, bound once to avoid allocations
	writes       sync.WaitGroup
	workers      *Workers // runs write, and a server's handlers

	// Used only by the reader.
	in      input
	section section
	decoder decoder
	waking  []chan struct{} // see arrived

	mu      sync.Mutex // guards the fields below and all stream state
	writer  writer
	streams map[uint32]*Stream
	// sendWindow is the connection's send window, and initialWindow the send window of a new stream.
	sendWindow, initialWindow int64
	stalledSince              time.Time // when sendWindow became 0
	smallTable                bool      // the peer lowered the dynamic table size
	// firstWindow is the receive window of a new stream. spareWindow is the number of bytes by which all stream
	// receive windows together may still grow.
	firstWindow, spareWindow int
	received                 int64 // data bytes received since the last WINDOW_UPDATE
	opened                   time.Time
	roundTrip                time.Duration // measured from the SETTINGS ack; 0 until then
	err                      error         // non-nil once the connection has failed or closed
	flood                    flood
}

const (
	// connectionWindow is the connection's receive window. It is effectively unlimited, so that one slow reader
	// cannot block the other streams. The stream windows already bound memory use.
	connectionWindow = 1<<31 - 1
	// maxHeaderList is the maximum size of a received header or trailer section.
	maxHeaderList = 64 << 10
)

// begin initializes the endpoint.
func (c *endpoint) begin(conn net.Conn) {
	c.conn, c.write, c.opened = conn, c.writeQueued, time.Now()
	c.flood.since = c.opened
	c.section.fields, c.decoder.limit = newFields(), maxHeaderList
	c.streams, c.sendWindow, c.initialWindow = map[uint32]*Stream{}, defaultWindow, defaultWindow
}

// sendSection queues an encoded header section. The caller holds mu.
func (c *endpoint) sendSection(section []byte, stream uint32, end bool) {
	if c.smallTable {
		section = append([]byte{noTable}, section...)
	}
	c.writer.out = appendSection(c.writer.out, section, stream, end)
}

// fail closes the connection and fails all streams. The caller holds mu.
func (c *endpoint) fail(err error) {
	if c.err != nil {
		return
	}
	c.err = err
	c.writes.Go(func() { c.end(codeOf(err)) })
	c.failStreams(err)
}

func (c *endpoint) failStreams(err error) {
	for id, s := range c.streams {
		delete(c.streams, id)
		s.fail(fmt.Errorf("HTTP/2 connection closed: %w", err))
	}
}

// end closes the connection. Unless code is NoError, it first sends GOAWAY with that code. Both the write and a
// TLS close may block briefly.
func (c *endpoint) end(code ErrorCode) {
	if code != NoError && c.conn.SetWriteDeadline(time.Now().Add(time.Second)) == nil {
		c.conn.Write(appendGoAway(nil, 0, code)) // best effort
	}
	c.conn.Close()
}
