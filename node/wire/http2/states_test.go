package http2

import (
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
)

// FuzzStreamStates sends frames for a few streams in arbitrary order and compares the server's behavior with
// a model of RFC 9113 section 5.1. Each frame consumes three bytes of input; see take.
func FuzzStreamStates(f *testing.F) {
	const headers, data, reset, update, priority, respond = 0, 1, 2, 3, 4, 5
	f.Add([]byte{headers, 1, 0, data, 1, 2, data, 1, 3, respond, 1, 0, data, 1, 0})    // a body that ends, and data after the response
	f.Add([]byte{headers, 1, 0, respond, 1, 0, headers, 1, 9, headers, 1, 9})          // an early response, and trailers, twice
	f.Add([]byte{headers, 3, 4, data, 3, 4, data, 3, 0, headers, 3, 0, headers, 1, 0}) // more than Content-Length, and a skipped stream
	f.Add([]byte{headers, 5, 1, reset, 5, 0, data, 5, 0, update, 5, 0, priority, 5, 1, reset, 7, 0})
	f.Add([]byte{headers, 1, 0, data, 1, 6, data, 1, 6, data, 1, 6, data, 1, 6, data, 1, 2, data, 1, 6}) // more than the window
	for seed := range uint64(8) {
		r := rand.New(rand.NewPCG(seed, 0))
		random := make([]byte, 3*60)
		for i := range random {
			random[i] = byte(r.Uint32())
		}
		f.Add(random)
	}
	f.Fuzz(func(t *testing.T, frames []byte) {
		m := newStateTest(t)
		for i := 0; len(frames) >= 3 && i < 300; i++ {
			streams := [...]uint32{0, 1, 2, 3, 1, 5, 3, 7}
			frame, want := m.take(frames[0], streams[frames[1]%8], frames[2])
			frames = frames[3:]
			if got := exchangeFrames(t, m.conn, frame); got != want {
				t.Fatalf("frame %d, %x: %+v, want %+v", i+1, frame[:min(len(frame), 30)], got, want)
			}
			if want.ended {
				break
			}
		}
		m.checkReceived()
	})
}

// reaction is the server's response to a frame: nothing, a stream reset or a connection error.
type reaction struct {
	reset, ended bool
	code         ErrorCode
}

// modelStream models a client-initiated stream according to RFC 9113.
type modelStream struct {
	ended     bool // the client has ended the stream
	responded bool // the server has sent the end of the response
	reset     bool // the server has reset the stream and ignores frames in transit
	closed    bool
	left      int // remaining Content-Length, or -1
	received  int
}

// stateTest holds the model and a server whose handlers read nothing until the connection closes.
type stateTest struct {
	*testing.T
	conn     net.Conn
	opened   chan *Stream
	end      func() // lets the handlers read
	received chan result

	last     uint32 // highest stream ID opened
	streams  map[uint32]*modelStream
	handlers map[uint32]*Stream
}

// result holds the data that a stream's handler received.
type result struct {
	id    uint32
	size  int
	whole bool
}

func newStateTest(t *testing.T) *stateTest {
	const most = 4 // streams
	m := &stateTest{
		T: t, opened: make(chan *Stream, most), received: make(chan result, most),
		streams: map[uint32]*modelStream{}, handlers: map[uint32]*Stream{},
	}
	ended := make(chan struct{})
	m.end = sync.OnceFunc(func() { close(ended) })
	_, m.conn = serve(t, func(s *Stream) {
		defer s.Close()
		id := s.id
		m.opened <- s
		<-ended
		got := result{id: id}
		for buf := make([]byte, 1<<10); ; {
			n, err := s.Receive(buf, false)
			if got.size += n; n == 0 {
				got.whole = err == io.EOF
				m.received <- got
				return
			}
		}
	})
	t.Cleanup(m.end)
	exchangeFrames(t, m.conn, appendFrameHeader([]byte(preface), 0, frameSettings, 0, 0))
	return m
}

// exchangeFrames sends frames and a PING, and returns the peer's reactions up to the acknowledgment.
func exchangeFrames(t *testing.T, conn net.Conn, frames []byte) (did reaction) {
	t.Helper()
	if _, err := conn.Write(append(appendFrameHeader(frames, 8, framePing, 0, 0), make([]byte, 8)...)); err != nil {
		t.Fatal(err)
	}
	for {
		var head [frameHeaderSize]byte
		if _, err := io.ReadFull(conn, head[:]); err != nil {
			t.Fatal(err)
		}
		h := parseFrameHeader(head[:])
		payload := make([]byte, h.length)
		if _, err := io.ReadFull(conn, payload); err != nil {
			t.Fatal(err)
		}
		switch h.kind {
		case framePing:
			return did
		case frameReset:
			did = reaction{reset: true, code: ErrorCode(payload[3])}
		case frameGoAway:
			return reaction{ended: true, code: ErrorCode(payload[7])}
		}
	}
}

// take decodes three input bytes into a frame and the server's expected reaction.
func (m *stateTest) take(kind byte, id uint32, option byte) (frame []byte, want reaction) {
	switch kind % 6 {
	case 0:
		section, length, isTrailer := AppendField([]byte{noTable}, []byte("x"), []byte("y")), -1, option&8 != 0
		if !isTrailer {
			section = AppendField([]byte{noTable}, []byte(":method"), []byte("POST"))
		}
		if option&4 != 0 && !isTrailer {
			section, length = AppendField(section, []byte("content-length"), []byte("3")), 3
		}
		end := option&1 != 0
		return appendSection(nil, section, id, end), m.headers(id, end, length, isTrailer)
	case 1:
		size, end := [...]int{0, 3, 5, maxFrameSize}[option>>1&3], option&1 != 0
		flags := uint8(0)
		if end {
			flags = flagEndStream
		}
		return append(appendFrameHeader(nil, size, frameData, flags, id), make([]byte, size)...), m.data(id, size, end)
	case 2:
		return appendReset(nil, id, Cancel), m.resetByClient(id)
	case 3:
		increment := [...]uint32{0, 1, 1, maxWindow}[option&3]
		return appendWindowUpdate(nil, id, increment), m.update(id, increment)
	case 4:
		on := uint32(option & 7)
		return append(appendFrameHeader(nil, prioritySize, framePriority, 0, id), 0, 0, 0, byte(on), 0), m.priority(id, on)
	}
	m.respond(id)
	return nil, reaction{}
}

func end(code ErrorCode) reaction { return reaction{ended: true, code: code} }

// abort models a reset by the server.
func (s *modelStream) abort(code ErrorCode) reaction {
	s.reset, s.closed = true, true
	return reaction{reset: true, code: code}
}

func (s *modelStream) end() {
	s.ended = true
	s.closed = s.responded
}

func (m *stateTest) headers(id uint32, last bool, length int, isTrailer bool) reaction {
	s := m.streams[id]
	switch {
	case id%2 == 0:
		return end(ProtocolError)
	case id > m.last:
		m.last = id
		m.streams[id] = &modelStream{ended: last, left: length}
		return reaction{}
	case s == nil || s.closed && !s.reset:
		return end(StreamClosed)
	case s.reset:
		return reaction{}
	case s.ended:
		return s.abort(StreamClosed)
	case !last || s.left > 0 || !isTrailer:
		return s.abort(ProtocolError)
	}
	s.end()
	return reaction{}
}

func (m *stateTest) data(id uint32, size int, last bool) reaction {
	s := m.streams[id]
	switch {
	case id%2 == 0 || id > m.last:
		return end(ProtocolError)
	case s == nil || s.closed && !s.reset:
		return reaction{reset: true, code: StreamClosed}
	case s.reset:
		return reaction{}
	case s.ended:
		return s.abort(StreamClosed)
	case s.received+size > firstWindow:
		return s.abort(FlowControlError)
	case s.left >= 0 && (size > s.left || last && size < s.left):
		return s.abort(ProtocolError)
	}
	if s.received += size; s.left >= 0 {
		s.left -= size
	}
	if last {
		s.end()
	}
	return reaction{}
}

func (m *stateTest) resetByClient(id uint32) reaction {
	if id%2 == 0 || id > m.last {
		return end(ProtocolError)
	}
	if s := m.streams[id]; s != nil {
		s.closed = true
	}
	return reaction{}
}

func (m *stateTest) update(id, increment uint32) reaction {
	s := m.streams[id]
	switch {
	case id == 0 && increment > 1:
		return end(FlowControlError)
	case id == 0 && increment == 1:
		return reaction{}
	case id%2 == 0 || id > m.last:
		return end(ProtocolError)
	case s != nil && !s.closed && increment == 0:
		return s.abort(ProtocolError)
	case increment == 0:
		return reaction{reset: true, code: ProtocolError}
	case s != nil && !s.closed && increment > 1:
		return s.abort(FlowControlError)
	}
	return reaction{}
}

func (m *stateTest) priority(id, on uint32) reaction {
	s := m.streams[id]
	switch {
	case id == 0:
		return end(ProtocolError)
	case id != on:
		return reaction{}
	case s != nil && !s.closed:
		return s.abort(ProtocolError)
	}
	return reaction{reset: true, code: ProtocolError}
}

// respond makes a stream's handler send a response.
func (m *stateTest) respond(id uint32) {
	s := m.streams[id]
	if s == nil || s.closed || s.responded {
		return
	}
	for m.handlers[id] == nil {
		opened := <-m.opened
		m.handlers[opened.id] = opened
	}
	if err := m.handlers[id].Respond(AppendStatus(nil, 200), true); err != nil {
		m.Fatalf("respond to %d: %v", id, err)
	}
	s.responded, s.closed = true, s.ended
}

// checkReceived closes the connection and checks what the handlers received.
func (m *stateTest) checkReceived() {
	m.conn.Close()
	m.end()
	for range m.streams {
		got := <-m.received
		if s := m.streams[got.id]; got.size != s.received || got.whole != (s.ended && s.left <= 0) {
			m.Errorf("stream %d: received %+v, want %+v", got.id, got, *s)
		}
	}
}
