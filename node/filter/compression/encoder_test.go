package compression

import (
	"bytes"
	"io"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

var decoders = map[Coding]func(io.Reader) (io.Reader, error){
	gzipCoding: func(r io.Reader) (io.Reader, error) { return gzip.NewReader(r) },
	br:         func(r io.Reader) (io.Reader, error) { return brotli.NewReader(r), nil },
	zstdCoding: func(r io.Reader) (io.Reader, error) { return zstd.NewReader(r, zstd.WithDecoderConcurrency(1)) },
}

// text returns n bytes that compress to about a quarter of their size.
func text(n int) string {
	random, words := rand.New(rand.NewPCG(1, 2)), strings.Fields("alpha beta gamma delta epsilon zeta eta theta iota kappa lambda mu")
	var out strings.Builder
	for out.Len() < n {
		out.WriteString(words[random.IntN(len(words))] + " ")
	}
	return out.String()[:n]
}

func TestFlushedDataIsDecodable(t *testing.T) {
	for coding, decode := range decoders {
		var encoders Encoders
		abandoned := encoders.Start(coding, io.Discard)
		io.WriteString(abandoned, text(300_000))
		abandoned.Release()

		var sent bytes.Buffer
		e := encoders.Start(coding, &sent)
		whole, written := text(200_000), 0
		for _, piece := range []string{whole[:1], whole[1:70_000], whole[70_000:70_010], whole[70_010:]} {
			io.WriteString(e, piece)
			if err := e.Flush(); err != nil {
				t.Fatal(err)
			}
			written += len(piece)
			decoder, err := decode(bytes.NewReader(sent.Bytes()))
			if err == nil {
				_, err = io.ReadFull(decoder, make([]byte, written))
			}
			if err != nil {
				t.Fatalf("%s: after a piece of %d bytes: %v", Name(coding), len(piece), err)
			}
		}
		if err := e.Close(); err != nil {
			t.Fatal(err)
		}
		decoder, err := decode(&sent)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(decoder); err != nil || string(got) != whole {
			t.Errorf("%s: %d bytes, %v", Name(coding), len(got), err)
		}
		e.Release()
	}
}

// maxMemory is the per-response compression memory stated in docs/reference/responses.md, excluding connection buffers.
const maxMemory = 1 << 20

func TestEncoderMemory(t *testing.T) {
	body := text(4 << 20)
	for coding := range decoders {
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		e := new(Encoders).Start(coding, io.Discard)
		for i := 0; i < len(body); i += 32 << 10 { // in pieces, as from a backend
			io.WriteString(e, body[i:i+32<<10])
		}
		runtime.GC()
		runtime.ReadMemStats(&after)
		if got := int64(after.HeapAlloc) - int64(before.HeapAlloc); got > maxMemory {
			t.Errorf("%s: %d KiB", Name(coding), got>>10)
		}
		runtime.KeepAlive(e)
	}
}

func BenchmarkJSON(b *testing.B) {
	body := []byte(text(16 << 10))
	for coding := range decoders {
		b.Run(Name(coding), func(b *testing.B) {
			var encoders Encoders
			var out bytes.Buffer
			b.ReportAllocs()
			for b.Loop() {
				out.Reset()
				e := encoders.Start(coding, &out)
				e.Write(body)
				e.Close()
				e.Release()
			}
			b.ReportMetric(float64(out.Len()), "bytes")
		})
	}
}
