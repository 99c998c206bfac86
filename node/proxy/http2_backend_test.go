package proxy_test

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/pyserve/pyserve/node/downstream/connserver"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// backendStream is a request at a scripted HTTP/2 backend.
type backendStream struct {
	*http2.Framer
	conn       net.Conn
	id         uint32
	connection int // 1-based
}

func (s backendStream) headers(end bool, pairs ...string) {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for i := 0; i < len(pairs); i += 2 {
		encoder.WriteField(hpack.HeaderField{Name: pairs[i], Value: pairs[i+1]})
	}
	s.WriteHeaders(http2.HeadersFrameParam{StreamID: s.id, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: end})
}

func (s backendStream) data(text string) {
	for len(text) > 0 {
		n := min(len(text), MaxFrame)
		s.WriteData(s.id, false, []byte(text[:n]))
		text = text[n:]
	}
}

// serveStreams calls handle for the header of each request, one at a time.
func serveStreams(conn net.Conn, connection int, handle func(backendStream)) {
	defer conn.Close()
	if _, err := io.ReadFull(conn, make([]byte, len(http2.ClientPreface))); err != nil {
		return
	}
	framer, ids := http2.NewFramer(conn, conn), make(chan uint32, 1000)
	go func() { // pipes have no buffer, so reading must not wait for handle
		defer close(ids)
		for {
			frame, err := framer.ReadFrame()
			if err != nil {
				return
			}
			if frame.Header().Type == http2.FrameHeaders {
				ids <- frame.Header().StreamID
			}
		}
	}()
	framer.WriteSettings()
	for id := range ids {
		handle(backendStream{framer, conn, id, connection})
	}
}

// http2Front returns a proxy for a bubble. Its route has a scripted HTTP/2 backend.
func http2Front(t *testing.T, route *resourcev1.Route, handle func(backendStream)) *connserver.Server {
	site := RootSite(1)
	route.Path, route.Match = site.Route.Path, site.Route.Match
	site.Route, site.Backends[0].HTTP2 = route, resourcev1.Http2_HTTP2_TRUE
	var (
		mu          sync.Mutex
		connections int
		serving     sync.WaitGroup
	)
	t.Cleanup(serving.Wait)
	return NewDialingFront(t, func() net.Conn {
		mu.Lock()
		defer mu.Unlock()
		connections++
		n := connections
		ours, theirs := net.Pipe()
		serving.Go(func() { serveStreams(theirs, n, handle) })
		return ours
	}, site)
}

// pipeTo returns a client connection to front.
func pipeTo(t *testing.T, front *connserver.Server) net.Conn {
	ours, theirs := net.Pipe()
	var serving sync.WaitGroup
	serving.Go(func() { front.Serve(theirs, nil, netip.Addr{}, nil) })
	t.Cleanup(func() {
		ours.Close()
		serving.Wait()
	})
	return ours
}
