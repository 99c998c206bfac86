package compression

import (
	"fmt"
	"io"
	"sync"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// codec is the interface common to the compression libraries' encoders.
type codec interface {
	io.Writer
	// Flush writes out pending data, so that the client can decode it.
	Flush() error
	Close() error
	Reset(io.Writer)
}

// Encoders pools idle encoders. The zero value is ready for concurrent use.
type Encoders struct {
	idle [numCodings]sync.Pool
}

// Encoder compresses a body.
type Encoder struct {
	codec
	pool *sync.Pool
}

// Start returns an encoder that writes to w.
func (e *Encoders) Start(c Coding, w io.Writer) Encoder {
	pool := &e.idle[c]
	idle, ok := pool.Get().(codec)
	if !ok {
		idle = newCodec(c)
	}
	idle.Reset(w)
	return Encoder{idle, pool}
}

// Release returns the encoder to its pool, even if the body is incomplete. The encoder must not be used
// afterwards.
func (e Encoder) Release() {
	e.Reset(io.Discard) // drop the reference to the writer
	e.pool.Put(e.codec)
}

// windowBits is the base-2 logarithm of the zstd and Brotli window size in bytes, which determines their memory use.
const windowBits = 17

// Memory returns the memory usage in bytes of an encoder for the content coding c.
func Memory(c Coding) int {
	if c == resourcev1.Coding_CODING_ZSTD {
		return 1 << 20
	}
	return 832 << 10
}

// newCodec returns an encoder with the fastest settings. Higher levels take two to four times as long for
// about 10% smaller output.
func newCodec(c Coding) codec {
	switch c {
	case resourcev1.Coding_CODING_GZIP:
		w, err := gzip.NewWriterLevel(nil, gzip.BestSpeed)
		return checked(w, err)
	case resourcev1.Coding_CODING_ZSTD:
		w, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
			zstd.WithWindowSize(1<<windowBits),
			zstd.WithLowerEncoderMem(true), zstd.WithEncoderCRC(false))
		return checked(w, err)
	case resourcev1.Coding_CODING_BR:
		return brotli.NewWriterOptions(nil, brotli.WriterOptions{Quality: 1, LGWin: windowBits})
	}
	panic(fmt.Sprintf("no encoder for %v", c))
}

func checked(c codec, err error) codec {
	if err != nil {
		panic(err) // the settings are constants
	}
	return c
}
