package proxy

import "github.com/pyserve/pyserve/node/wire/http1"

// Sizes of buffers, in bytes.
const (
	// ClientBufferSize holds a typical request head and the start of its body.
	ClientBufferSize = 32 << 10
	// backendBufferSize includes http1.Headroom.
	backendBufferSize = 36 << 10
	// HeadBufferSize is for the heads that we write. It grows as needed.
	HeadBufferSize = 4 << 10
	// Paths and hosts in normal form are used as they were sent; others are written to these buffers.
	pathBufferSize, hostBufferSize = 4 << 10, 256
	// MaxPooledSize: larger buffers are not returned to the pool.
	MaxPooledSize = http1.MaxHead + ClientBufferSize
)
