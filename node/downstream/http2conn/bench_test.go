package http2conn_test

import (
	"bufio"
	"log/slog"
	"net"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
)

// BenchmarkHTTP2SmallGet sends sequential requests over one connection. The client, the proxy and the backend share the machine;
// the client and the backend do as little work as possible.
func BenchmarkHTTP2SmallGet(b *testing.B) {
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
	p := StartWith(b, Settings{Options: proxy.Options{Logger: slog.New(slog.DiscardHandler)}}, RootSite(backend.Port()))
	c := ConnectFrames(b, p)
	c.Conn.SetDeadline(time.Time{})
	c.ReadMetaHeaders = nil
	c.SetReuseFrames()
	c.Sent(c.WriteWindowUpdate(0, 1<<30))
	block := c.Fields(Ordinary("GET", "/index.html", "accept", "*/*", "accept-encoding", "gzip", "user-agent", "bench/1")...)
	again := c.Fields(Ordinary("GET", "/index.html", "accept", "*/*", "accept-encoding", "gzip", "user-agent", "bench/1")...)
	stream := uint32(1)
	b.ReportAllocs()
	for b.Loop() {
		c.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block, EndStream: true, EndHeaders: true})
		for ended := false; !ended; {
			f, err := c.ReadFrame()
			if err != nil {
				b.Fatal(err)
			}
			h := f.Header()
			ended = h.StreamID == stream && h.Flags.Has(http2.FlagDataEndStream)
		}
		block = again
		stream += 2
	}
}
