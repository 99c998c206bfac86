package proxy_test

import (
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
)

const expecting = "POST / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n"

func TestBodyIsSentAfterTheBackendsContinue(t *testing.T) {
	b, _ := Scripted(t, func(w *Wire) {
		for {
			head, err := nodetest.ReadHead(w.In)
			if err != nil {
				return
			}
			if !slices.Equal(Fields(head, "Expect"), []string{"100-continue"}) || w.In.Buffered() > 0 {
				t.Errorf("the backend received the head %q and %d bytes of the body, want Expect and no body yet", head, w.In.Buffered())
			}
			io.WriteString(w, "HTTP/1.1 100 Go On\r\nX-Own: 1\r\n\r\n")
			body := make([]byte, 3)
			io.ReadFull(w.In, body)
			io.WriteString(w, Sized(string(body)))
		}
	})
	p := Start(t, RootSite(b.Port()))
	w := Connect(t, p)
	for _, body := range []string{"abc", "def"} {
		w.Send(expecting)
		if head := w.Head("HTTP/1.1 100 Go On\r\n"); !slices.Equal(Fields(head, "X-Own"), []string{"1"}) {
			t.Errorf("interim response %q, want the backend's X-Own field", head)
		}
		w.Send(body)
		if res := w.Want("POST", 200, body); res.Close {
			t.Error("the response has Connection: close")
		}
	}
}

func TestBodySentWithoutWaitingForContinue(t *testing.T) {
	b, _ := Scripted(t, func(w *Wire) {
		w.Request()
		io.WriteString(w, "HTTP/1.1 100 Continue\r\n\r\n"+Sized("done"))
		w.Request()
	})
	p := Start(t, RootSite(b.Port()))
	w := Connect(t, p)
	w.Send(expecting + "abc")
	w.Head("HTTP/1.1 100 ")
	w.Want("POST", 200, "done")
}

func TestRejectedExpectationIsForwarded(t *testing.T) {
	for _, response := range []string{
		"HTTP/1.1 417 Not That\r\nContent-Length: 2\r\n\r\nno",
		"HTTP/1.1 401 Who\r\nContent-Length: 2\r\n\r\nno", "HTTP/1.1 413 Big\r\nContent-Length: 2\r\n\r\nno",
	} {
		rest := make(chan string, 1)
		b, _ := Scripted(t, func(w *Wire) {
			nodetest.ReadHead(w.In)
			io.WriteString(w, response)
			all, _ := io.ReadAll(w.In)
			rest <- string(all)
		})
		p := Start(t, RootSite(b.Port()))
		w := Connect(t, p)
		w.Send(expecting)
		head := w.Head(Lines(response)[0] + "\r\n")
		if !slices.Equal(Fields(head, "Connection"), []string{"close"}) {
			t.Errorf("%q has no Connection: close: a late body would be parsed as the next request", head)
		}
		if body := w.ReadString(2); body != "no" {
			t.Errorf("body %q, want \"no\"", body)
		}
		w.Ended()
		if got := <-rest; got != "" {
			t.Errorf("the backend received %q after the head", got)
		}
	}
}

func TestUnknownExpectationIs417(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	p := Start(t, RootSite(b.Port()))
	response := p.RoundTrip(t, "POST / HTTP/1.1\r\nHost: x\r\nExpect: miracles\r\nContent-Length: 3\r\n\r\n")
	if !strings.HasPrefix(response, "HTTP/1.1 417 ") || b.Requests() != 0 {
		t.Errorf("response %q, and the backend received %d requests", response, b.Requests())
	}
}

func TestExpectationWithoutABodyIsRemoved(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	p := Start(t, RootSite(b.Port()))
	p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nExpect: 100-continue\r\n\r\n")
	if head := b.Head(t); Fields(head, "Expect") != nil {
		t.Errorf("the backend received Expect without a body: %q", head)
	}
}

// RFC 9110 section 15.2 allows any number of interim responses. The limit prevents a backend from delaying the final response
// forever.
func TestInterimResponsesAreLimited(t *testing.T) {
	hints := "HTTP/1.1 103 Early Hints\r\nLink: <" + strings.Repeat("x", 1000) + ">\r\n\r\n"
	for _, c := range []struct{ count, status int }{{proxy.MaxInterims, 200}, {proxy.MaxInterims + 1, 502}} {
		b := CannedBackend(t, strings.Repeat(hints, c.count)+Sized("final"))
		p := Start(t, RootSite(b.Port()))
		w := Connect(t, p)
		w.Send(RawGet("/"))
		for range proxy.MaxInterims {
			w.Head("HTTP/1.1 103 ")
		}
		if res, body, err := w.ReadResponse("GET"); err != nil || res.StatusCode != c.status || (body == "final") != (c.status == 200) {
			t.Errorf("%d interim responses: final response %v with the body %q, want %d; error %v", c.count, res, body, c.status, err)
		}
	}
}

func TestHTTP10ClientGetsNoInterimResponse(t *testing.T) {
	b := CannedBackend(t, "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\n\r\n"+Sized("final"))
	p := Start(t, RootSite(b.Port()))
	response := p.RoundTrip(t, "POST / HTTP/1.0\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\nabc")
	if !strings.HasPrefix(response, "HTTP/1.1 200 ") || !strings.HasSuffix(response, "\r\n\r\nfinal") {
		t.Errorf("response %q, want only the final one", response)
	}
}
