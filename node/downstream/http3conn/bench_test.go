package http3conn_test

import (
	"bufio"
	"io"
	"log/slog"
	"net"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
)

// BenchmarkHTTP3SmallGet is the counterpart of http2conn's BenchmarkHTTP2SmallGet: sequential requests over
// one connection, with a minimal client and backend. The result includes the client's QUIC stack.
func BenchmarkHTTP3SmallGet(b *testing.B) {
	response := []byte(Sized("hello"))
	backend := nodetest.NewRawBackend(b, func(c net.Conn) {
		in := bufio.NewReader(c)
		for {
			line, err := in.ReadSlice('\n')
			if err != nil {
				return
			}
			if len(line) == 2 {
				if _, err := c.Write(response); err != nil {
					return
				}
			}
		}
	})
	c := startWith(b, Settings{Options: proxy.Options{Logger: slog.New(slog.DiscardHandler)}}, RootSite(backend.Port())).connect(b)
	request := ordinary("GET", "/index.html", "accept", "*/*", "accept-encoding", "gzip", "user-agent", "bench/1")
	b.ReportAllocs()
	for b.Loop() {
		s, err := c.OpenStreamSync(b.Context())
		if err != nil {
			b.Fatal(err)
		}
		s.Write(request)
		s.Close()
		if n, err := io.Copy(io.Discard, s); n < 10 || err != nil {
			b.Fatal(n, err)
		}
	}
}
