package http3conn

import (
	"bufio"
	"io"

	"github.com/quic-go/quic-go/quicvarint"
)

// Frame types (RFC 9114 section 7.2).
const (
	frameData        = 0x00
	frameHeaders     = 0x01
	frameCancelPush  = 0x03
	frameSettings    = 0x04
	framePushPromise = 0x05
	frameGoAway      = 0x07
	frameMaxPushID   = 0x0d
)

// isReserved reports whether kind is an HTTP/2 frame type that is forbidden in HTTP/3 (section 7.2.8).
func isReserved(kind uint64) bool {
	return kind == 0x02 || kind == 0x06 || kind == 0x08 || kind == 0x09
}

// maxFrameHeader is the maximum frame header size in bytes.
const maxFrameHeader = 16

// appendFrameHeader appends a frame's type and length.
func appendFrameHeader(dst []byte, kind uint64, size int) []byte {
	return quicvarint.Append(quicvarint.Append(dst, kind), uint64(size))
}

// errPartialFrame is returned if a stream ends mid-frame.
var errPartialFrame = &connError{codeFrameError, "truncated frame"}

// frames reads a stream's frames. Reading can resume after a timeout.
type frames struct {
	in   *bufio.Reader
	kind uint64 // type of the current frame
	left uint64 // unread bytes of the current frame
}

// next advances to the next frame. The current frame must have been fully read. next returns io.EOF at the
// end of the stream.
func (f *frames) next() error {
	for want := 2; ; {
		head, readErr := f.in.Peek(want)
		if kind, size, n := parseFrameHeader(head); n > 0 {
			f.in.Discard(n) // cannot fail: the bytes are in the buffer
			f.kind, f.left = kind, size
			return nil
		}
		switch {
		case readErr == io.EOF && len(head) > 0:
			return errPartialFrame
		case readErr != nil:
			return readErr
		}
		want = len(head) + 1
	}
}

// parseFrameHeader parses a frame header. n is its length, or 0 if it is incomplete.
func parseFrameHeader(b []byte) (kind, size uint64, n int) {
	kind, first, err := quicvarint.Parse(b)
	if err != nil {
		return 0, 0, 0
	}
	size, second, err := quicvarint.Parse(b[first:])
	if err != nil {
		return 0, 0, 0
	}
	return kind, size, first + second
}

// Read reads from the current frame. It returns 0, nil at the end of the frame.
func (f *frames) Read(p []byte) (int, error) {
	if uint64(len(p)) > f.left {
		p = p[:f.left]
	}
	if len(p) == 0 {
		return 0, nil
	}
	n, err := f.in.Read(p)
	f.left -= uint64(n)
	switch {
	case n > 0:
		return n, nil // the next call returns the error again
	case err == io.EOF:
		return 0, errPartialFrame
	}
	return 0, err
}

// skip discards the rest of the current frame.
func (f *frames) skip() error {
	for f.left > 0 {
		n, err := f.in.Discard(int(min(f.left, 1<<20)))
		f.left -= uint64(n)
		switch {
		case err == io.EOF:
			return errPartialFrame
		case err != nil:
			return err
		}
	}
	return nil
}
