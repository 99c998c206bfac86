package proxy

import "github.com/pyserve/pyserve/node/wire/http1"

// Buffer sizes in bytes.
const (
	// ClientBufferSize is the size of a buffer that holds a typical request head and the start of its body.
	ClientBufferSize = 32 << 10
	// backendBufferSize is the size of the buffer for backend responses, including http1.Headroom.
	backendBufferSize = 36 << 10
	// HeadBufferSize is the initial size of a buffer for outgoing heads.
	HeadBufferSize = 4 << 10
	// Sizes of the buffers for paths and hosts that need normalization.
	pathBufferSize, hostBufferSize = 4 << 10, 256
	// MaxPooledSize is the maximum size of a pooled buffer.
	MaxPooledSize = http1.MaxHead + ClientBufferSize
)
