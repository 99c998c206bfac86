package http2

import (
	"errors"
	"fmt"
	"sync"
)

// connectionError is a fatal error whose code is sent to the peer in GOAWAY.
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

// readFrames handles incoming frames until the connection closes.
func (c *endpoint) readFrames() error {
	defer c.wakeReaders() // a response may have completed just before the fatal frame
	in := &c.in
	for first := true; ; first = false {
		if err := c.await(frameHeaderSize); err != nil {
			return err
		}
		h := parseFrameHeader(in.buf[in.start:])
		if first && (h.kind != frameSettings || h.has(flagAck) || h.stream != 0) { // RFC 9113 section 3.4
			if c.server != nil {
				return protocolError("first client frame is not SETTINGS")
			}
			return fmt.Errorf("%w: received %q", ErrNotHTTP2, in.buf[in.start:min(in.end, 64)])
		}
		if h.length > maxFrameSize {
			return &connectionError{FrameSizeError, "frame too large"}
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

// await reads until at least n bytes are buffered.
func (c *endpoint) await(n int) error {
	for c.in.end-c.in.start < n {
		c.wakeReaders()
		room := c.in.room(n, c.isQuiet)
		read, err := c.conn.Read(room)
		if c.in.end += read; read == 0 && err != nil { // Read may return 0, nil
			return err
		}
	}
	return nil
}

// arrived arranges to wake a stream's reader after the current batch of frames. Only the connection's
// reader calls it.
func (c *endpoint) arrived(s *Stream) {
	if n := len(c.waking); n == 0 || c.waking[n-1] != s.readable {
		c.waking = append(c.waking, s.readable)
	}
}

// wakeReaders runs after a batch of frames. It starts any new requests and wakes the readers of the affected
// streams.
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

// input buffers unprocessed bytes in buf[start:end].
type input struct {
	buf        []byte
	start, end int
}

const (
	// idleBuffer is the read buffer size for a connection without streams. It fits a typical request head, and
	// the TLS layer buffers any excess.
	idleBuffer = 512
	// defaultBuffer is the read buffer size under moderate load.
	defaultBuffer = 4 << 10
	// readBuffer is the maximum read buffer size. It fits a frame of maxFrameSize and most of the next frame.
	readBuffer = 2 * maxFrameSize
)

// Read buffers are pooled because low-traffic connections resize them often.
var (
	usualBuffers = sync.Pool{New: func() any { return new([defaultBuffer]byte) }}
	readBuffers  = sync.Pool{New: func() any { return new([readBuffer]byte) }}
)

func newBuffer(size int) []byte {
	switch size {
	case defaultBuffer:
		return usualBuffers.Get().(*[defaultBuffer]byte)[:]
	case readBuffer:
		return readBuffers.Get().(*[readBuffer]byte)[:]
	}
	return make([]byte, size)
}

// recycle returns a buffer to its pool.
func recycle(buf []byte) {
	switch len(buf) {
	case defaultBuffer:
		usualBuffers.Put((*[defaultBuffer]byte)(buf))
	case readBuffer:
		readBuffers.Put((*[readBuffer]byte)(buf))
	}
}

// room returns the free space for the next read. The buffer grows if n bytes do not fit or the last read
// filled it, and shrinks if quiet reports an idle connection.
func (in *input) room(n int, quiet func() bool) []byte {
	rest, size := in.buf[in.start:in.end], len(in.buf)
	small := n > size || in.end == size
	switch {
	case size == 0:
		size = idleBuffer
	case small && size < defaultBuffer && n <= defaultBuffer:
		size = defaultBuffer
	case small:
		size = readBuffer
	case size > idleBuffer && len(rest) == 0 && quiet():
		size = idleBuffer
	}
	if size != len(in.buf) {
		defer recycle(in.buf)
		in.buf = newBuffer(size)
	}
	in.start, in.end = 0, copy(in.buf, rest)
	return in.buf[in.end:]
}

// section is a partially received header section.
type section struct {
	block         []byte
	stream        uint32 // 0 if no section is in progress
	end           bool
	selfDependent bool
	fields        *Fields
}

// handle dispatches a frame.
func (c *endpoint) handle(h frameHeader, payload []byte) error {
	if s := &c.section; s.stream != 0 && (h.kind != frameContinuation || h.stream != s.stream) {
		return protocolError("header section interrupted by another frame")
	}
	switch h.kind {
	case frameHeaders, frameContinuation:
		return c.handleHeaders(h, payload)
	case framePushPromise:
		return protocolError("PUSH_PROMISE received with push disabled")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client != nil {
		c.client.frameReceived()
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
		s.selfDependent = false
		if h.has(flagPriority) {
			if len(payload) < prioritySize {
				return &connectionError{FrameSizeError, "HEADERS too short"}
			}
			s.selfDependent = dependency(payload) == h.stream
			payload = payload[prioritySize:]
		}
		if h.stream%2 == 0 {
			return protocolError("HEADERS on an even-numbered stream")
		}
		s.stream, s.end, s.block = h.stream, h.has(flagEndStream), s.block[:0]
	} else if s.stream == 0 {
		return protocolError("CONTINUATION without HEADERS")
	}
	if s.block = append(s.block, payload...); len(s.block) > 2*maxHeaderList {
		return &connectionError{EnhanceYourCalm, "header section too large"}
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
	c.client.frameReceived()
	stream, err := c.stream(id)
	if stream != nil {
		stream.receiveSection(s)
	}
	return err
}

// stream returns an open stream, or nil if it is closed. It fails if the stream never existed. The caller
// holds mu.
func (c *endpoint) stream(id uint32) (*Stream, error) {
	if id%2 == 0 || c.client != nil && id >= c.client.nextID || c.server != nil && c.server.isIdle(id) {
		return nil, protocolError("frame on an idle stream")
	}
	return c.streams[id], nil
}
