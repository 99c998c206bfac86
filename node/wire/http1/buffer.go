package http1

import (
	"io"
	"slices"
)

const (
	// Headroom is the space reserved before the data of a ResponseBuffer, so that a rewritten head can be longer
	// than the original and still be sent in one write with the first body bytes.
	Headroom = 1 << 10
	// chunkRoom is reserved after the data for a chunk's trailing CRLF.
	chunkRoom = len("\r\n")
)

// A ResponseBuffer buffers unconsumed response bytes.
type ResponseBuffer struct {
	// Body decodes the buffered bytes after the head.
	Body Body

	buf        []byte
	start, end int  // buf[start:end] is unconsumed
	taken      int  // start of the bytes that Take last returned
	received   bool // data has arrived since Reset
}

// NewResponseBuffer returns a buffer of size bytes, including Headroom. It grows for a long head or trailer.
func NewResponseBuffer(size int) ResponseBuffer {
	return ResponseBuffer{buf: make([]byte, size), start: Headroom, end: Headroom}
}

// Reset discards the buffered bytes.
func (b *ResponseBuffer) Reset() { b.start, b.end, b.received = Headroom, Headroom, false }

// Size returns the buffer's capacity in bytes.
func (b *ResponseBuffer) Size() int { return len(b.buf) }

// Empty reports whether all buffered bytes are consumed.
func (b *ResponseBuffer) Empty() bool { return b.start == b.end }

// Received reports whether any bytes have arrived since Reset.
func (b *ResponseBuffer) Received() bool { return b.received }

// Unread returns the unconsumed bytes.
func (b *ResponseBuffer) Unread() []byte { return b.buf[b.start:b.end] }

// Free returns the space after the buffered bytes. Call Commit after reading into it.
func (b *ResponseBuffer) Free() []byte { return b.buf[b.end:] }

// Commit appends the first n bytes of Free to the buffered data.
func (b *ResponseBuffer) Commit(n int) { b.end, b.received = b.end+n, b.received || n > 0 }

// Write appends p, and grows the buffer if necessary.
func (b *ResponseBuffer) Write(p []byte) (int, error) {
	if missing := len(p) + chunkRoom - len(b.Free()); missing > 0 {
		b.buf = slices.Grow(b.buf, missing)
		b.buf = b.buf[:cap(b.buf)]
	}
	b.Commit(copy(b.Free(), p))
	return len(p), nil
}

// grow enlarges the buffer when a head or trailer section fills it. The head and trailer size limits bound the
// growth.
func (b *ResponseBuffer) grow() {
	larger := make([]byte, Headroom+MaxHead+(b.end-b.start)/2)
	b.end = Headroom + copy(larger[Headroom:], b.Unread())
	b.buf, b.start = larger, Headroom
}

// ReadHead parses the next head into head, reading from r as needed, and prepares Body. The head points into
// the buffer.
func (b *ResponseBuffer) ReadHead(r io.Reader, head *Response, method Method) error {
	head.Reset()
	for {
		n, err := head.Parse(b.Unread(), method)
		if err != nil {
			return err
		}
		if n > 0 {
			b.start += n
			b.Body.Reset(&head.Head)
			return nil
		}
		if b.end == len(b.buf) {
			b.grow()
		}
		n, err = r.Read(b.Free())
		if b.Commit(n); n == 0 {
			if err == nil || err == io.EOF {
				err = io.ErrUnexpectedEOF
			}
			return err
		}
	}
}

// Expect prepares Body for a non-chunked body of the given length, or -1 if unknown, and returns its framing.
func (b *ResponseBuffer) Expect(length int64) Framing {
	head := Head{Framing: Length, ContentLength: length}
	if length < 0 {
		head.Framing = UntilClose
	}
	b.Body.Reset(&head)
	return head.Framing
}

// Fill reads more of the body from r. It overwrites consumed bytes, including the head.
func (b *ResponseBuffer) Fill(r io.Reader) error {
	b.start, b.end = Headroom, Headroom+copy(b.buf[Headroom:], b.Unread())
	if len(b.Free()) <= chunkRoom {
		b.grow()
	}
	n, err := r.Read(b.buf[b.end : len(b.buf)-chunkRoom])
	if b.Commit(n); n > 0 {
		return nil
	}
	if err == io.EOF {
		return b.Body.EOF()
	}
	return err
}

// Take consumes buffered input and returns the body data and the number of bytes consumed. If raw is set, the
// data includes the chunk framing.
func (b *ResponseBuffer) Take(raw bool) (wire []byte, n int, err error) {
	b.taken = b.start
	if raw {
		wire, n, err = b.Body.NextRaw(b.Unread())
	} else {
		wire, n, err = b.Body.Next(b.Unread())
	}
	b.start += n
	return wire, n, err
}

// Discard consumes the buffered part of the body, and returns its size.
func (b *ResponseBuffer) Discard() (size int, err error) {
	for n := -1; n != 0 && err == nil && !b.Body.Done(); size += n {
		_, n, err = b.Take(false)
	}
	return size, err
}

// BodySize returns the size of a completely buffered body, or -1. It consumes nothing.
func (b *ResponseBuffer) BodySize() (size int64) {
	body, rest := b.Body, b.Unread()
	for !body.Done() {
		data, n, err := body.Next(rest)
		if n == 0 || err != nil {
			return -1
		}
		size, rest = size+int64(len(data)), rest[n:]
	}
	return size
}

// Prepend copies head in front of the bytes that Take last returned, and returns both as one slice. It returns nil if
// that is not possible.
func (b *ResponseBuffer) Prepend(head, wire []byte) []byte {
	if len(wire) == 0 || b.taken < len(head) || &wire[0] != &b.buf[b.taken] {
		return nil
	}
	begin := b.taken - len(head)
	copy(b.buf[begin:], head)
	return b.buf[begin : b.taken+len(wire)]
}

// Chunk adds chunk framing, in place, around the unframed data that Take last returned.
func (b *ResponseBuffer) Chunk(data []byte) []byte {
	begin := PutChunkHeader(b.buf[:b.taken], int64(len(data)))
	end := b.taken + len(data)
	return b.buf[begin : end+copy(b.buf[end:], "\r\n")]
}
