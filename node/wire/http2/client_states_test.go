package http2

import (
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"time"
)

// FuzzResponseStates sends frames for a few backend requests in arbitrary order and compares the client's
// behavior with a model of RFC 9113 section 5.1. Each step consumes three bytes of input; see take.
func FuzzResponseStates(f *testing.F) {
	const request, headers, data, reset, update, finish = 0, 1, 2, 3, 4, 5
	const whole, interim, length, trailer = 1, 2, 4, 6
	// data after a complete response
	f.Add([]byte{request, 0, whole, headers, 1, interim, headers, 1, length, data, 1, 3, data, 1, 0})
	// trailers, twice, before the request has ended
	f.Add([]byte{request, 0, 0, headers, 1, 0, headers, 1, trailer | whole, headers, 1, trailer | whole})
	f.Add([]byte{request, 0, 0, request, 0, whole, data, 3, 0, headers, 1, whole, finish, 1, 0, reset, 1, 0}) // data before the headers
	// a frame for a request that was not sent
	f.Add([]byte{request, 0, 0, headers, 1, whole, reset, 1, 0, finish, 1, 0, update, 1, 0, headers, 5, 0})
	for seed := range uint64(8) {
		r := rand.New(rand.NewPCG(seed, 1))
		random := make([]byte, 3*60)
		for i := range random {
			random[i] = byte(r.Uint32())
		}
		f.Add(random)
	}
	f.Fuzz(func(t *testing.T, steps []byte) {
		m := newResponseTest(t)
		for i := 0; len(steps) >= 3 && i < 300; i++ {
			streams := [...]uint32{0, 1, 2, 3, 1, 5, 3, 7}
			frame, want := m.take(steps[0], streams[steps[1]%8], steps[2])
			steps = steps[3:]
			if got := exchangeFrames(t, m.conn, frame); got != want {
				t.Fatalf("step %d, %x: %+v, want %+v", i+1, frame[:min(len(frame), 30)], got, want)
			}
			if want.ended {
				break
			}
		}
		m.checkReceived()
	})
}

// modelResponse models a client-initiated stream according to RFC 9113.
type modelResponse struct {
	stream   *Stream
	sent     bool // the whole request was sent
	heads    int  // header sections, excluding trailers
	final    bool // a non-1xx header section has arrived
	ended    bool // the response is complete
	closed   bool
	left     int // remaining Content-Length, or -1
	received int
}

func (s *modelResponse) abort(code ErrorCode) reaction {
	s.closed = true
	return reaction{reset: true, code: code}
}

func (s *modelResponse) end() {
	s.ended = true
	s.closed = s.sent
}

// responseTest holds the model and a client whose requests read nothing until the connection closes.
type responseTest struct {
	*testing.T
	client  *Client
	conn    net.Conn // the server's side
	streams map[uint32]*modelResponse
}

func newResponseTest(t *testing.T) *responseTest {
	ours, theirs := connected(t)
	theirs.SetDeadline(time.Now().Add(30 * time.Second))
	m := &responseTest{T: t, client: NewClient(ours, false), conn: theirs, streams: map[uint32]*modelResponse{}}
	t.Cleanup(func() {
		theirs.Close()
		m.client.Close()
	})
	if _, err := io.ReadFull(theirs, make([]byte, len(preface))); err != nil {
		t.Fatal(err)
	}
	exchangeFrames(t, theirs, appendFrameHeader(nil, 0, frameSettings, 0, 0))
	return m
}

// take interprets three input bytes. It starts or finishes a request, or returns a server frame and the
// client's expected reaction.
func (m *responseTest) take(kind byte, id uint32, option byte) (frame []byte, want reaction) {
	end := option&1 != 0
	switch kind % 6 {
	case 0:
		m.request(end)
		return nil, reaction{}
	case 1:
		var section []byte
		status, length := [...]int{200, 100, 200, 0}[option>>1&3], -1
		if status > 0 {
			section = AppendStatus(nil, status)
		} else {
			section = AppendField(nil, []byte("x"), []byte("y"))
		}
		if option>>1&3 == 2 {
			section, length = AppendField(section, []byte("content-length"), []byte("3")), 3
		}
		return appendSection(nil, section, id, end), m.headers(id, end, status, length)
	case 2:
		size, flags := [...]int{0, 3, 5, maxFrameSize}[option>>1&3], uint8(0)
		if end {
			flags = flagEndStream
		}
		return append(appendFrameHeader(nil, size, frameData, flags, id), make([]byte, size)...), m.data(id, size, end)
	case 3:
		return appendReset(nil, id, Cancel), m.resetByServer(id)
	case 4:
		increment := [...]uint32{0, 1, 1, maxWindow}[option&3]
		return appendWindowUpdate(nil, id, increment), m.update(id, increment)
	}
	m.finish(id)
	return nil, reaction{}
}

// request starts a request, with or without a body.
func (m *responseTest) request(whole bool) {
	if len(m.streams) == 4 {
		return
	}
	conn := NewConn()
	if err := m.client.Open(conn); err != nil {
		m.Fatal(err)
	}
	section := AppendField(nil, []byte(":method"), []byte("POST"))
	if err := conn.stream.SendHead(section, len(section), whole); err != nil {
		m.Fatal(err)
	}
	m.streams[conn.stream.id] = &modelResponse{stream: conn.stream, sent: whole, left: -1}
}

// finish completes a request that has a body.
func (m *responseTest) finish(id uint32) {
	s := m.streams[id]
	if s == nil || s.closed || s.sent {
		return
	}
	if err := s.stream.Send(nil, true); err != nil {
		m.Fatalf("end the request %d: %v", id, err)
	}
	s.sent, s.closed = true, s.ended
}

func (m *responseTest) headers(id uint32, last bool, status, length int) reaction {
	s := m.streams[id]
	switch {
	case s == nil:
		return end(ProtocolError)
	case s.closed:
		return reaction{}
	case s.final != (status == 0), status == 100 && last:
		return s.abort(ProtocolError)
	case s.heads == maxInterims:
		return s.abort(EnhanceYourCalm)
	case s.final && (!last || s.ended):
		return s.abort(ProtocolError)
	}
	if !s.final {
		s.heads++
		if s.final = status == 200; s.final {
			s.left = length
		}
	}
	if last {
		s.end()
	}
	return reaction{}
}

func (m *responseTest) data(id uint32, size int, last bool) reaction {
	s := m.streams[id]
	switch {
	case s == nil:
		return end(ProtocolError)
	case s.closed:
		return reaction{}
	case !s.final:
		return s.abort(ProtocolError)
	case s.ended:
		return s.abort(StreamClosed)
	case s.received+size > minStreamWindow:
		return s.abort(FlowControlError)
	case s.left >= 0 && size > s.left:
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

func (m *responseTest) resetByServer(id uint32) reaction {
	s := m.streams[id]
	if s == nil {
		return end(ProtocolError)
	}
	s.closed = true
	return reaction{}
}

func (m *responseTest) update(id, increment uint32) reaction {
	s := m.streams[id]
	switch {
	case id == 0 && increment > 1:
		return end(FlowControlError)
	case id == 0 && increment == 1:
		return reaction{}
	case s == nil:
		return end(ProtocolError)
	case increment == 0:
		return s.abort(ProtocolError)
	case increment > 1 && !s.closed:
		return s.abort(FlowControlError)
	}
	return reaction{}
}

// checkReceived closes the connection and checks what the requests can still read.
func (m *responseTest) checkReceived() {
	m.conn.Close()
	<-m.client.Done()
	for id, s := range m.streams {
		size, buf := 0, make([]byte, 1<<10)
		n, err := s.stream.Receive(buf, false)
		for ; n > 0; n, err = s.stream.Receive(buf, false) {
			size += n
		}
		whole, short := s.ended && s.left <= 0, s.ended && s.left > 0
		if size != s.received || (err == io.EOF) != whole || errors.Is(err, io.ErrUnexpectedEOF) != short {
			m.Errorf("stream %d: received %d bytes, %v, want %+v", id, size, err, *s)
		}
		s.stream.Close()
	}
}
