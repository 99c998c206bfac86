package compression

import (
	"io"
	"math/rand/v2"
	"runtime"
	"testing"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// The budget relies on Memory, and a new version of a library may change the size of its encoder.
func TestMemoryMatchesEncoderSize(t *testing.T) {
	piece := make([]byte, 36<<10)
	for i := range piece {
		piece[i] = 'a' + byte(rand.N(16))
	}
	heap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	for _, c := range []Coding{resourcev1.Coding_CODING_GZIP, resourcev1.Coding_CODING_ZSTD, resourcev1.Coding_CODING_BR} {
		var encoders [4]codec
		before := heap()
		for i := range encoders {
			encoders[i] = newCodec(c)
			encoders[i].Reset(io.Discard)
			for range 10 {
				encoders[i].Write(piece)
			}
		}
		if got, want := (heap()-before)/len(encoders), Memory(c); got > want || got < want/2 {
			t.Errorf("%v: an encoder has %d KiB, want at most %d KiB and at least half of that", c, got>>10, want>>10)
		}
		runtime.KeepAlive(encoders)
	}
}
