package cache_test

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// BenchmarkHit includes the client's time.
func BenchmarkHit(b *testing.B) {
	for _, size := range []int{1 << 10, 128 << 10} {
		b.Run(fmt.Sprint(size>>10, "KiB"), func(b *testing.B) {
			site := RootSite(PortOf(Backend(b, func(w http.ResponseWriter, _ *http.Request) {
				addLines(w.Header(), []string{fresh, `ETag: "a"`, fmt.Sprint("Content-Length: ", size)})
				io.WriteString(w, strings.Repeat("x", size-1)+"\x00")
			})))
			site.Route.Cache = &resourcev1.Cache{MaxObjectBytes: 1 << 20}
			conn, err := net.Dial("tcp", Start(b, site).Address)
			if err != nil {
				b.Fatal(err)
			}
			defer conn.Close()
			request, buf := []byte(RawGet("/")), make([]byte, 2*size)
			b.ReportAllocs()
			for b.Loop() {
				_, err := conn.Write(request)
				for n := 0; err == nil && !bytes.HasSuffix(buf[:n], []byte{0}); {
					n, err = conn.Read(buf)
				}
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
