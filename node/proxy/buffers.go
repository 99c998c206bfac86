package proxy

import (
	"io"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Sizes of buffers, in bytes.
const (
	// ClientBufferSize holds a typical request head and the start of its body.
	ClientBufferSize = 32 << 10
	// backendBufferSize includes headroom.
	backendBufferSize = 36 << 10
	// headroom is reserved before the backend's data, so that our longer response head and the first body bytes go out in one write.
	headroom = 1 << 10
	// HeadBufferSize is for the heads that we write. It grows as needed.
	HeadBufferSize = 4 << 10
	// Paths and hosts in normal form are used as they were sent; others are written to these buffers.
	pathBufferSize, hostBufferSize = 4 << 10, 256
	// MaxPooledSize: larger buffers are not returned to the pool.
	MaxPooledSize = http1.MaxHead + ClientBufferSize
)

// BackendInput holds what was read from the backend and not passed on yet: buf[start:end].
type BackendInput struct {
	buf        []byte
	start, end int
	taken      int // where the bytes begin that take has returned
	Body       http1.Body
}

// reset is called before a request is sent.
func (in *BackendInput) reset() { in.start, in.end = headroom, headroom }

func (in *BackendInput) Empty() bool { return in.start == in.end }

func (in *BackendInput) unread() []byte { return in.buf[in.start:in.end] }

// grow makes room behind a head that fills the buffer. http1 limits heads, so this happens at most twice.
func (in *BackendInput) grow() {
	larger := make([]byte, headroom+http1.MaxHead+(in.end-in.start)/2)
	in.end = headroom + copy(larger[headroom:], in.unread())
	in.buf, in.start = larger, headroom
}

// compact moves the unread bytes to the beginning and returns the room behind them, but for the end of a chunk.
func (in *BackendInput) compact() (room []byte) {
	in.end = headroom + copy(in.buf[headroom:], in.unread())
	in.start = headroom
	return in.buf[in.end : len(in.buf)-chunkRoom]
}

// Take returns the next body bytes, and how many bytes of the input it consumed. raw is whether they keep the backend's chunk framing.
func (in *BackendInput) Take(raw bool) (wire []byte, n int, err error) {
	in.taken = in.start
	if raw {
		wire, n, err = in.Body.NextRaw(in.unread())
	} else {
		wire, n, err = in.Body.Next(in.unread())
	}
	in.start += n
	return wire, n, err
}

// discard drops what was read of the body.
func (in *BackendInput) discard() {
	for n := -1; n != 0 && !in.Body.Done(); {
		var err error
		if _, n, err = in.Take(false); err != nil {
			return
		}
	}
}

// Prepend writes head right before the bytes that take has returned, over the head of the backend, so that both go out in one write. It returns nil
// if that is not possible.
func (in *BackendInput) Prepend(head, wire []byte) []byte {
	if len(wire) == 0 || in.taken < len(head) || &wire[0] != &in.buf[in.taken] {
		return nil
	}
	begin := in.taken - len(head)
	copy(in.buf[begin:], head)
	return in.buf[begin : in.taken+len(wire)]
}

// chunkRoom is for the end of a chunk behind what was read.
const chunkRoom = 2

// Chunk adds the framing of a chunk around the bytes that take has returned, in place. They had none.
func (in *BackendInput) Chunk(data []byte) []byte {
	begin := http1.PutChunkHeader(in.buf[:in.taken], int64(len(data)))
	end := copy(in.buf[in.taken+len(data):], "\r\n")
	return in.buf[begin : in.taken+len(data)+end]
}

// fill reads more of the body from r.
func (in *BackendInput) fill(r io.Reader) error {
	room := in.compact()
	if len(room) == 0 { // trailers fill the buffer
		in.grow()
		room = in.compact()
	}
	n, err := r.Read(room)
	if in.end += n; n > 0 {
		return nil
	}
	if err == io.EOF {
		return in.Body.EOF()
	}
	return err
}
