package http1conn_test

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/filter/mirror"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

func TestPipelinedResponsesAreInRequestOrder(t *testing.T) {
	p := Start(t, RootSite(Mirror(t).Port()))
	for _, c := range []struct {
		name     string
		count    int
		filling  string
		atRandom bool
	}{
		{"three", 3, "", false},
		{"a hundred in one write", 100, "", false},
		{"a hundred that fill several buffers", 100, "X-Filling: " + strings.Repeat("x", 2000) + "\r\n", false},
		{"a hundred in pieces", 100, "X-Filling: " + strings.Repeat("x", 300) + "\r\n", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			var all strings.Builder
			for i := range c.count {
				fmt.Fprintf(&all, "GET /%d HTTP/1.1\r\nHost: x\r\n%s\r\n", i, c.filling)
			}
			w := Connect(t, p)
			done := make(chan struct{})
			go func() {
				defer close(done)
				SendPieces(w, all.String(), c.atRandom)
			}()
			for i := range c.count {
				w.Want("GET", 200, fmt.Sprintf("GET /%d", i))
			}
			<-done
		})
	}
}

func TestPipelinedBodyIsNotParsedAsRequest(t *testing.T) {
	p := Start(t, RootSite(Mirror(t).Port()))
	const smuggled = "GET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
	for _, atRandom := range []bool{false, true} {
		w := Connect(t, p)
		go SendPieces(w, RawGet("/1")+
			fmt.Sprintf("POST /2 HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(smuggled), smuggled)+
			RawGet("/3")+
			fmt.Sprintf("POST /4 HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\nTrailer: X-T\r\n\r\n%x\r\n%s\r\n0\r\nX-T: end\r\n\r\n", len(smuggled), smuggled)+
			RawGet("/5"), atRandom)
		w.Want("GET", 200, "GET /1")
		w.Want("POST", 200, strings.TrimSpace("POST /2 "+smuggled))
		w.Want("GET", 200, "GET /3")
		w.Want("POST", 200, "POST /4 "+smuggled+" end")
		w.Want("GET", 200, "GET /5")
	}
}

// Mirroring is abandoned partway through a long buffered body. The rest must not be parsed as a request.
func TestBodyTooLongForMirrorIsNotParsedAsRequest(t *testing.T) {
	copied, _ := Scripted(t, Serve(Sized("copied")))
	echo, site := Mirror(t).Port(), To("/copied", copied.Port())
	site.MirrorPort = echo
	p := Start(t, RootSite(echo), site)
	// The buffer grows to 72 KiB for the first request and receives the start of the second, whose head then
	// ends in the same read as its whole body.
	first := strings.Repeat("a", 64<<10)
	const smuggled = "GET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
	chunk := strings.Repeat("b", mirror.MaxBody-len("fff8\r\n\r\n"))
	requests := fmt.Sprintf("POST / HTTP/1.1\r\nHost: x\r\nX-A: %s\r\nContent-Length: %d\r\n\r\n%s", first[:2000], len(first), first) +
		fmt.Sprintf("POST /copied HTTP/1.1\r\nHost: x\r\nX-A: %s\r\nTransfer-Encoding: chunked\r\n\r\n%s%x;extension\r\n%s\r\n0\r\n\r\n", first[:6500], Chunk(chunk), len(smuggled), smuggled) +
		RawGet("/next")
	ours, theirs := net.Pipe() // reads are as long as the buffer
	served := make(chan struct{})
	go func() {
		defer close(served)
		p.Server.Serve(theirs, nil, netip.Addr{}, nil)
	}()
	go io.WriteString(ours, requests)
	w := NewWire(t, ours)
	w.Want("POST", 200, "POST / "+first)
	w.Want("POST", 200, "copied")
	w.Want("GET", 200, "GET /next")
	ours.Close()
	Wait(t, "the connection ends", served)
}

func TestInvalidPipelinedRequestClosesConnection(t *testing.T) {
	p := Start(t, To("/x", Mirror(t).Port()))
	for _, bad := range []struct {
		request string
		status  int
	}{
		{"nonsense\r\n\r\n", 400},
		{"GET /x HTTP/1.1\r\nHost: x\r\nHost: y\r\n\r\n", 400},
		{"GET /x/../.. HTTP/1.1\r\nHost: x\r\n\r\n", 400},
		{"POST /x HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", 400},
		{"CONNECT x:1 HTTP/1.1\r\nHost: x:1\r\n\r\n", 501},
	} {
		w := Connect(t, p)
		w.Send(RawGet("/x/1") + bad.request + RawGet("/x/never"))
		w.Want("GET", 200, "GET /1")
		res, body, err := w.ReadResponse("GET")
		if err != nil || res.StatusCode != bad.status || !res.Close {
			t.Errorf("%q: %v %q %v", bad.request, res, body, err)
		}
		w.Ended()
	}
}

func TestNotFoundKeepsConnectionOpen(t *testing.T) {
	p := Start(t, To("/x", Mirror(t).Port()))
	w := Connect(t, p)
	w.Send(RawGet("/none") + "POST /none HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc" +
		"POST /none HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n" + RawGet("/x/after"))
	for _, method := range []string{"GET", "POST", "POST"} {
		if res, _, err := w.ReadResponse(method); err != nil || res.StatusCode != 404 || res.Close {
			t.Fatal(res, err)
		}
	}
	w.Want("GET", 200, "GET /after")
}
