package proxy_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// buffered returns a site whose route buffers bodies.
func buffered(most uint64, port uint32) proxytest.Site {
	s := proxytest.RootSite(port)
	s.Route.Buffering = &resourcev1.Buffering{MaxBytes: most}
	return s
}

// A client that sends slowly must not occupy the backend.
func TestBufferedBodyIsCompleteBeforeTheBackendIsUsed(t *testing.T) {
	backend, connections := proxytest.Scripted(t, func(w *proxytest.Wire) {
		for {
			r, body, ok := w.Request()
			if !ok {
				return
			}
			fmt.Fprint(w, proxytest.Sized(fmt.Sprintf("%d %s %v", r.ContentLength, body, r.TransferEncoding)))
		}
	})
	p := proxytest.Start(t, buffered(1<<20, backend.Port()))
	c := proxytest.Connect(t, p)
	for i, request := range []struct{ head, first, rest string }{
		{"Content-Length: 6", "abc", "def"},
		{"Transfer-Encoding: chunked", proxytest.Chunk("abc"), proxytest.Chunk("def") + "0\r\n\r\n"},
		{"Expect: 100-continue\r\nContent-Length: 6", "", "abcdef"},
	} {
		c.Send("POST / HTTP/1.1\r\nHost: x\r\n" + request.head + "\r\n\r\n" + request.first)
		if strings.HasPrefix(request.head, "Expect") {
			c.Head("HTTP/1.1 100 ")
		}
		if n := connections(); i == 0 && n != 0 {
			t.Errorf("%s: the backend has a connection before the body is complete", request.head)
		}
		c.Send(request.rest)
		c.Want("POST", 200, "6 abcdef []")
	}
}

func TestLongBufferedBodies(t *testing.T) {
	p := proxytest.Start(t, buffered(proxytest.LargeSize, proxytest.Mirror(t).Port()))
	large := proxytest.Incompressible(1, proxytest.LargeSize)
	c := proxytest.Connect(t, p)
	for range 2 {
		sent := make(chan error, 1)
		go func() {
			_, err := fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(large), large)
			sent <- err
		}()
		c.Want("POST", 200, strings.TrimSpace("POST / "+large))
		if err := <-sent; err != nil {
			t.Error(err)
		}
	}
	for _, request := range []string{
		fmt.Sprintf("Content-Length: %d\r\n\r\n", proxytest.LargeSize+1),
		"Transfer-Encoding: chunked\r\n\r\n" + proxytest.Chunk(large) + proxytest.Chunk("x"),
	} {
		c := proxytest.Connect(t, p)
		go c.Write([]byte("POST / HTTP/1.1\r\nHost: x\r\n" + request)) // the proxy may stop reading
		res, body, err := c.ReadResponse("POST")
		if err != nil || res.StatusCode != 413 {
			t.Errorf("%.30q: %v %q %v", request, res, body, err)
		}
	}
	proxytest.AwaitReleased(t, p)
}

// A retry does not need to read the body from the client again.
func TestLongBufferedBodyIsRetried(t *testing.T) {
	broken, _ := proxytest.Scripted(t, func(w *proxytest.Wire) { w.Request() })
	site := buffered(proxytest.LargeSize, broken.Port())
	site.Backends = append(site.Backends, proxytest.RootSite(proxytest.Mirror(t).Port()).Backends...)
	p := proxytest.Start(t, site)
	body := strings.Repeat("x", 200_000)
	for range 2 { // each backend is the first once
		c := proxytest.Connect(t, p)
		go fmt.Fprintf(c, "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		c.Want("PUT", 200, "PUT / "+body)
	}
}
