package main

import (
	"bufio"
	"errors"
	"net"
	"net/http"
	"strings"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// callPath is the path of a gRPC echo method.
const callPath = "/bench.Echo/Unary"

// call returns a gRPC exchange with a message of size bytes in each direction.
func call(size int) exchange {
	framed := append([]byte{0, 0, 0, byte(size >> 8), byte(size)}, pattern(size)...) // compression flag and length
	return exchange{method: http.MethodPost, path: callPath, body: framed, want: framed,
		header: []field{{"content-type", "application/grpc"}, {"te", "trailers"}, {"user-agent", "grpc-go/1.75.0"}}}
}

// startsHTTP2 reports whether the client speaks HTTP/2 with prior knowledge.
func startsHTTP2(r *bufio.Reader) bool {
	start, err := r.Peek(len("PRI"))
	return err == nil && string(start) == "PRI"
}

// http2Server is the backend's side of an HTTP/2 connection. It echoes each request's body. For a request to
// seenPath, it echoes the request headers instead.
type http2Server struct {
	framer *http2.Framer
	header []byte            // encoded headers of every response
	status []byte            // encoded trailers
	bodies map[uint32][]byte // bodies of incomplete requests
	free   [][]byte
}

func serveHTTP2(conn net.Conn, r *bufio.Reader) error {
	if _, err := r.Discard(len(http2.ClientPreface)); err != nil {
		return err
	}
	out := bufio.NewWriterSize(conn, 16<<10)
	s := &http2Server{framer: http2.NewFramer(out, r), bodies: map[uint32][]byte{}}
	s.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	s.framer.SetReuseFrames()
	s.header = encode(hpack.HeaderField{Name: ":status", Value: "200"},
		hpack.HeaderField{Name: "content-type", Value: "application/grpc", Sensitive: true})
	s.status = encode(hpack.HeaderField{Name: "grpc-status", Value: "0", Sensitive: true})
	const window = 1 << 30 // more than any measurement transfers
	err := errors.Join(s.framer.WriteSettings(http2.Setting{ID: http2.SettingMaxConcurrentStreams, Val: 1000}),
		s.framer.WriteWindowUpdate(0, window))
	for err == nil {
		if r.Buffered() == 0 { // all received frames have been handled
			if err := out.Flush(); err != nil {
				return err
			}
		}
		var f http2.Frame
		if f, err = s.framer.ReadFrame(); err == nil {
			err = s.handle(f)
		}
	}
	return err
}

// encode encodes a header block without changing the dynamic table, so that it can be reused.
func encode(fields ...hpack.HeaderField) []byte {
	var block strings.Builder
	encoder := hpack.NewEncoder(&block)
	for _, f := range fields {
		encoder.WriteField(f) // writes to a strings.Builder cannot fail
	}
	return []byte(block.String())
}

func (s *http2Server) handle(f http2.Frame) error {
	id := f.Header().StreamID
	switch f := f.(type) {
	case *http2.MetaHeadersFrame:
		var body []byte
		if n := len(s.free); n > 0 {
			body, s.free = s.free[n-1][:0], s.free[:n-1]
		}
		if f.PseudoValue("path") == seenPath {
			for _, field := range f.RegularFields() {
				body = append(append(append(append(body, "\r\n"...), field.Name...), ": "...), field.Value...)
			}
			body = append(body, "\r\n"...)
		}
		s.bodies[id] = body
		if f.StreamEnded() {
			return s.respond(id)
		}
	case *http2.DataFrame:
		s.bodies[id] = append(s.bodies[id], f.Data()...)
		if f.StreamEnded() {
			return s.respond(id)
		}
	case *http2.RSTStreamFrame:
		delete(s.bodies, id)
	case *http2.SettingsFrame:
		if !f.IsAck() {
			return s.framer.WriteSettingsAck()
		}
	case *http2.PingFrame:
		if !f.IsAck() {
			return s.framer.WritePing(true, f.Data)
		}
	}
	return nil
}

func (s *http2Server) respond(id uint32) error {
	body := s.bodies[id]
	delete(s.bodies, id)
	s.free = append(s.free, body)
	return errors.Join(
		s.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: s.header, EndHeaders: true}),
		s.framer.WriteData(id, false, body),
		s.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: s.status, EndHeaders: true, EndStream: true}),
	)
}
