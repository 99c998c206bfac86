package main

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"strconv"
)

// head holds the parts of a start line and header section that the backend and the load generator need. It is
// valid until the next readHead on the same reader. The parser supports only the benchmark's own messages.
type head struct {
	first  []byte // the first line, without CRLF
	length int64  // Content-Length, or -1
	close  bool   // Connection: close
	key    []byte // Sec-WebSocket-Key
	accept []byte // Sec-WebSocket-Accept
	text   []byte // the whole head
}

// errFraming is returned for a body without Content-Length, which the benchmark never sends.
var errFraming = errors.New("unsupported body framing: Transfer-Encoding or missing Content-Length")

// readHead reads the start line and headers of a message, which must fit in r's buffer.
func readHead(r *bufio.Reader) (head, error) {
	h := head{length: -1}
	size, err := peekHead(r)
	if err != nil {
		return h, err
	}
	h.text, _ = r.Peek(size) // cannot fail: peekHead has buffered it
	first, rest, _ := bytes.Cut(h.text, []byte("\r\n"))
	h.first = first
	for len(rest) > 2 {
		var line []byte
		line, rest, _ = bytes.Cut(rest, []byte("\r\n"))
		name, value, _ := bytes.Cut(line, []byte(":"))
		if err := h.field(name, bytes.TrimSpace(value)); err != nil {
			return h, err
		}
	}
	_, err = r.Discard(size)
	return h, err
}

func (h *head) field(name, value []byte) (err error) {
	switch len(name) { // skips most headers without a comparison
	case len("Connection"):
		if bytes.EqualFold(name, []byte("Connection")) {
			h.close = bytes.EqualFold(value, []byte("close"))
		}
	case len("Content-Length"):
		if bytes.EqualFold(name, []byte("Content-Length")) {
			h.length, err = strconv.ParseInt(string(value), 10, 62)
		}
	case len("Transfer-Encoding"): // Sec-WebSocket-Key has the same length
		if bytes.EqualFold(name, []byte("Transfer-Encoding")) {
			err = errFraming
		} else if bytes.EqualFold(name, []byte("Sec-WebSocket-Key")) {
			h.key = value
		}
	case len("Sec-WebSocket-Accept"):
		if bytes.EqualFold(name, []byte("Sec-WebSocket-Accept")) {
			h.accept = value
		}
	}
	return err
}

// peekHead buffers a message's start line and headers and returns their size. It returns io.EOF if the peer
// closed the connection between two messages.
func peekHead(r *bufio.Reader) (int, error) {
	for searched := 0; ; {
		have, err := r.Peek(max(searched+1, r.Buffered()))
		if i := bytes.Index(have[max(0, searched-3):], []byte("\r\n\r\n")); i >= 0 {
			return max(0, searched-3) + i + len("\r\n\r\n"), nil
		}
		searched = len(have)
		switch {
		case err == io.EOF && searched > 0:
			return 0, io.ErrUnexpectedEOF
		case err != nil:
			return 0, err
		}
	}
}
