package http2

import (
	"errors"
	"fmt"
	"sync"
)

// connectionError ends a connection with a code that the peer gets.
type connectionError struct {
	code   ErrorCode
	reason string
}

func (e *connectionError) Error() string { return e.code.String() + ": " + e.reason }

func protocolError(reason string) error { return &connectionError{ProtocolError, reason} }

func codeOf(err error) ErrorCode {
	if e, ok := errors.AsType[*connectionError](err); ok {
		return e.code
	}
	return NoError
}

// readFrames handles what the peer sends until the connection ends.
func (c *endpoint) readFrames() error {
	defer c.wakeReaders() // a response may be complete before the frame that ends the connection
	in := &c.in
	for first := true; ; first = false {
		if err := c.await(frameHeaderSize); err != nil {
			return err
		}
		h := parseFrameHeader(in.buf[in.start:])
		if first && (h.kind != frameSettings || h.has(flagAck) || h.stream != 0) { // RFC 9113 section 3.4
			if c.server != nil {
				return protocolError("the client did not begin with SETTINGS")
			}
			return fmt.Errorf("%w: it sent %q", ErrNotHTTP2, in.buf[in.start:min(in.end, 64)])
		}
		if h.length > maxFrameSize {
			return &connectionError{FrameSizeError, "a frame is larger than allowed"}
		}
		if err := c.await(frameHeaderSize + h.length); err != nil {
			return err
		}
		payload := in.buf[in.start+frameHeaderSize : in.start+frameHeaderSize+h.length]
		in.start += frameHeaderSize + h.length
		if err := c.handle(h, payload); err != nil {
			return err
		}
	}
}

// await reads until n bytes are in the buffer.
func (c *endpoint) await(n int) error {
	for c.in.end-c.in.start < n {
		c.wakeReaders()
		room := c.in.room(n, c.isQuiet)
		read, err := c.conn.Read(room)
		if c.in.end += read; read == 0 && err != nil { // a read may also return nothing without an error
			return err
		}
	}
	return nil
}

// arrived wakes the reader of a stream once all frames that have come together are handled. It is called by the reader of the connection.
func (c *endpoint) arrived(s *Stream) {
	if n := len(c.waking); n == 0 || c.waking[n-1] != s.readable {
		c.waking = append(c.waking, s.readable)
	}
}

// wakeReaders is called when all frames that have come are handled. It also starts the new requests.
func (c *endpoint) wakeReaders() {
	if c.server != nil {
		c.server.startRequests()
	}
	for i, readable := range c.waking {
		wake(readable)
		c.waking[i] = nil
	}
	c.waking = c.waking[:0]
}

// isQuiet reports whether there are no streams.
func (c *endpoint) isQuiet() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.streams) == 0
}

// input has what was read and not handled yet: buf[start:end].
type input struct {
	buf        []byte
	start, end int
}

const (
	// quietBuffer is the size of the buffer of a connection without streams. It holds the header of a usual request, and TLS has what does not fit.
	quietBuffer = 512
	// usualBuffer is the size when more comes.
	usualBuffer = 4 << 10
	// readBuffer holds a frame of maxFrameSize, and most of the next.
	readBuffer = 2 * maxFrameSize
)

// Connections with a few requests at a time change the size of their buffer often.
var (
	usualBuffers = sync.Pool{New: func() any { return new([usualBuffer]byte) }}
	readBuffers  = sync.Pool{New: func() any { return new([readBuffer]byte) }}
)

func newBuffer(size int) []byte {
	switch size {
	case usualBuffer:
		return usualBuffers.Get().(*[usualBuffer]byte)[:]
	case readBuffer:
		return readBuffers.Get().(*[readBuffer]byte)[:]
	}
	return make([]byte, size)
}

// recycle returns the memory of a buffer that is no longer used.
func recycle(buf []byte) {
	switch len(buf) {
	case usualBuffer:
		usualBuffers.Put((*[usualBuffer]byte)(buf))
	case readBuffer:
		readBuffers.Put((*[readBuffer]byte)(buf))
	}
}

// room returns where to read more, behind what is there. The buffer grows when n bytes do not fit or a read has filled it, and shrinks when quiet
// reports that the connection is not used.
func (in *input) room(n int, quiet func() bool) []byte {
	rest, size := in.buf[in.start:in.end], len(in.buf)
	small := n > size || in.end == size
	switch {
	case size == 0:
		size = quietBuffer
	case small && size < usualBuffer && n <= usualBuffer:
		size = usualBuffer
	case small:
		size = readBuffer
	case size > quietBuffer && len(rest) == 0 && quiet():
		size = quietBuffer
	}
	if size != len(in.buf) {
		defer recycle(in.buf)
		in.buf = newBuffer(size)
	}
	in.start, in.end = 0, copy(in.buf, rest)
	return in.buf[in.end:]
}

// section is a header section that is being received.
type section struct {
	block   []byte
	stream  uint32 // 0: none
	end     bool
	selfish bool // the stream depends on itself
	fields  *Fields
}

// handle handles a frame.
func (c *endpoint) handle(h frameHeader, payload []byte) error {
	if s := &c.section; s.stream != 0 && (h.kind != frameContinuation || h.stream != s.stream) {
		return protocolError("another frame interrupts a header section")
	}
	switch h.kind {
	case frameHeaders, frameContinuation:
		return c.handleHeaders(h, payload)
	case framePushPromise:
		return protocolError("PUSH_PROMISE, which is disabled")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client != nil {
		c.client.heard()
	}
	switch h.kind {
	case frameData:
		return c.handleData(h, payload)
	case framePriority:
		return c.handlePriority(h, payload)
	case frameReset:
		return c.handleReset(h, payload)
	case frameSettings:
		return c.handleSettings(h, payload)
	case framePing:
		return c.handlePing(h, payload)
	case frameGoAway:
		return c.handleGoAway(h, payload)
	case frameWindowUpdate:
		return c.handleWindowUpdate(h, payload)
	}
	return nil // unknown frames are ignored (RFC 9113 section 4.1)
}

// handleHeaders collects and decodes a header section.
func (c *endpoint) handleHeaders(h frameHeader, payload []byte) error {
	s := &c.section
	if h.kind == frameHeaders {
		var ok bool
		if payload, ok = withoutPadding(h, payload); !ok {
			return protocolError("invalid padding")
		}
		s.selfish = false
		if h.has(flagPriority) {
			if len(payload) < prioritySize {
				return &connectionError{FrameSizeError, "HEADERS is too short"}
			}
			s.selfish = dependency(payload) == h.stream
			payload = payload[prioritySize:]
		}
		if h.stream%2 == 0 {
			return protocolError("HEADERS on a stream that a client cannot open")
		}
		s.stream, s.end, s.block = h.stream, h.has(flagEndStream), s.block[:0]
	} else if s.stream == 0 {
		return protocolError("CONTINUATION without HEADERS")
	}
	if s.block = append(s.block, payload...); len(s.block) > 2*maxHeaderList {
		return &connectionError{EnhanceYourCalm, "a header section is too large"}
	}
	if !h.has(flagEndHeaders) {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.flood.add(1)
	}
	s.fields.Reset()
	err := c.decoder.decode(s.block, s.fields)
	if cap(s.block) > maxFrameSize {
		s.block = nil
	}
	if err != nil {
		return &connectionError{CompressionError, err.Error()}
	}
	id := s.stream
	s.stream = 0
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.server != nil {
		return c.server.receive(id, s)
	}
	c.client.heard()
	stream, err := c.stream(id)
	if stream != nil {
		stream.receiveSection(s)
	}
	return err
}

// stream returns an open stream, or nil if it has ended. It fails if the stream has never existed. The caller holds mu.
func (c *endpoint) stream(id uint32) (*Stream, error) {
	if id%2 == 0 || c.client != nil && id >= c.client.nextID || c.server != nil && c.server.isIdle(id) {
		return nil, protocolError("a frame for a stream that does not exist")
	}
	return c.streams[id], nil
}
