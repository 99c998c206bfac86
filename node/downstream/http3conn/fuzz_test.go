package http3conn

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/pyserve/pyserve/node/downstream/requesthead"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// readRequest reads a request from in as serveStream does, without its stream.
func readRequest(in io.Reader) (head []byte, body int64, err error) {
	s := &stream{conn: &conn{}, r: newReader(), declared: requesthead.Unknown}
	s.r.frames.in.Reset(in)
	if err := s.readHead(); err != nil {
		return nil, 0, err
	}
	piece := make([]byte, 100)
	for err == nil {
		_, err = s.readFrames(piece)
	}
	if err != io.EOF {
		return nil, 0, err
	}
	length := s.received
	if s.r.trailer.Count() > 0 {
		length = requesthead.Unknown
	}
	head, err = s.r.head.Finish(nil, length)
	return http1.AppendHeadEnd(head), s.received, err
}

// FuzzRequest parses arbitrary bytes as a request, both at once and byte by byte. Accepted input must yield
// at most one HTTP/1.1 request.
func FuzzRequest(f *testing.F) {
	get := "\x01\x0c\x00\x00\xd1\xd7\xc1\x50\x01x\x21a\x01b"
	for _, valid := range []string{get, get + "\x00\x03abc\x21\x00\x01\x06\x00\x00\x21a\x01b"} {
		if _, _, err := readRequest(strings.NewReader(valid)); err != nil {
			f.Fatal(err)
		}
		f.Add([]byte(valid))
	}
	f.Add([]byte("\x40\x01\x40\x02\x00\x00"))
	f.Fuzz(func(t *testing.T, input []byte) {
		head, body, err := readRequest(bytes.NewReader(input))
		slowHead, slowBody, slowErr := readRequest(iotest.OneByteReader(bufio.NewReader(bytes.NewReader(input))))
		if !bytes.Equal(head, slowHead) || body != slowBody || (err == nil) != (slowErr == nil) {
			t.Fatalf("at once: %q %d %v; byte by byte: %q %d %v", head, body, err, slowHead, slowBody, slowErr)
		}
		if body > int64(len(input)) {
			t.Fatalf("a body of %d bytes in %d", body, len(input))
		}
		if err != nil {
			return
		}
		var r http1.Request
		n, err := r.Parse(head)
		if reason := http1.Reason(0); err != nil && !errors.As(err, &reason) || err == nil && n != len(head) {
			t.Fatalf("%q: %d of %d bytes, %v", head, n, len(head), err)
		}
	})
}
