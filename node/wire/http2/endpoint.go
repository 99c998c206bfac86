package http2

import (
	"fmt"
	"net"
	"sync"
	"time"
)

// endpoint is one side of a connection: what a Client and a Server have in common. One of the two pointers is set.
type endpoint struct {
	client *Client
	server *Server

	conn         net.Conn
	writeTimeout time.Duration // for each write; 0: conn limits its writes itself
	write        func()        // writeQueued
	writes       sync.WaitGroup

	// Used by the reader only.
	in      input
	section section
	decoder decoder
	waking  []chan struct{} // see arrived

	mu      sync.Mutex // guards the fields below, and those of the streams
	writer  writer
	streams map[uint32]*Stream
	// sendWindow is what the peer accepts for all streams together, and initialWindow for a new stream.
	sendWindow, initialWindow int64
	stalledSince              time.Time // when sendWindow became 0
	smallTable                bool      // the peer has allowed a smaller dynamic table than the default
	// firstWindow is what the peer may send on a new stream. All windows together may grow by spareWindow more.
	firstWindow, spareWindow int
	received                 int64 // bytes of data that no WINDOW_UPDATE has returned yet
	opened                   time.Time
	roundTrip                time.Duration // measured when the connection began; 0: not yet
	err                      error         // the reason why the connection has ended
	flood                    flood
}

const (
	// connectionWindow is what the peer may send on all streams together before an update. The limits of the streams bound the memory, so a slow reader of
	// one does not stop the others.
	connectionWindow = 1<<31 - 1
	// maxHeaderList is the maximum size of a header or trailer section that is received.
	maxHeaderList = 64 << 10
)

// begin prepares the endpoint before the first frame.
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

// fail ends the connection. The caller holds mu.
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
		s.fail(fmt.Errorf("the HTTP/2 connection ended: %w", err))
	}
}

// end closes the connection, after a GOAWAY if there was an error of the peer. It may wait for the peer a while, also with TLS.
func (c *endpoint) end(code ErrorCode) {
	if code != NoError && c.conn.SetWriteDeadline(time.Now().Add(time.Second)) == nil {
		c.conn.Write(appendGoAway(nil, 0, code)) // the connection ends in any case
	}
	c.conn.Close()
}
