package proxy_test

import (
	"fmt"
	"io"
	"testing"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

func echoBodies(w *Wire) {
	for _, body, ok := w.Request(); ok; _, body, ok = w.Request() {
		io.WriteString(w, Sized(body))
	}
}

func sizedRequest(method, body string) string {
	return fmt.Sprintf("%s / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", method, len(body), body)
}

// The sizes surround the limit from which a body is written separately from its head.
func TestBufferedBodiesArriveWhole(t *testing.T) {
	b, conns := Scripted(t, echoBodies)
	w := Connect(t, Start(t, RootSite(b.Port())))
	for i, size := range []int{40 << 10, 24<<10 - 1, 24 << 10, 1, 64 << 10} {
		body := Incompressible(byte(i), size)
		w.Send(sizedRequest("POST", body) + RawGet("/"))
		w.Want("POST", 200, body)
		w.Want("GET", 200, "")
	}
	if n := conns(); n != 1 {
		t.Errorf("%d backend connections, want 1", n)
	}
}

func TestLargeBufferedBodyIsResentAfterStaleConnection(t *testing.T) {
	b, conns := Scripted(t, onceThenSilent, echoBodies)
	w := Connect(t, Start(t, RootSite(b.Port())))
	w.Send(RawGet("/"))
	w.Want("GET", 200, "first")
	body := Incompressible(1, 28<<10) // arrives with the head, in one segment and one buffer
	w.Send(sizedRequest("PUT", body))
	w.Want("PUT", 200, body)
	if n := conns(); n != 2 {
		t.Errorf("%d backend connections, want 2", n)
	}
}
