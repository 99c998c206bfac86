package http3conn_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strings"
	"testing"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
)

func TestHTTP3Requests(t *testing.T) {
	b := Backend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Seen", fmt.Sprintf("%s %s %d %s %s %s", r.Method, r.URL, r.ContentLength,
			r.Header.Get("Via"), r.Header.Get("X-Forwarded-Proto"), r.Header.Get("X-Real-Ip")))
		w.Header().Set("Trailer", "X-Size")
		http.NewResponseController(w).EnableFullDuplex()
		n, _ := io.Copy(w, r.Body)
		w.Header().Set("X-Size", fmt.Sprint(n, r.Trailer.Get("X-Sum")))
	})
	f := start(t, RootSite(PortOf(b)))
	c, url := f.browse(t)
	long := strings.Repeat("0123456789abcdef", 1<<16)
	for _, body := range []string{"", "short", long} {
		for _, known := range []bool{true, false} {
			r, _ := http.NewRequest("POST", url+"/a?b=c", io.NopCloser(strings.NewReader(body)))
			if r.ContentLength = -1; known {
				r.ContentLength = int64(len(body))
			}
			sum := ""
			if !known && body != "" {
				r.Trailer, sum = http.Header{"X-Sum": {"+sum"}}, "+sum"
			}
			res, got := Do(t, c, r)
			length := len(body)
			// An empty body has a length only if its end arrives with the head.
			if !known && (body != "" || strings.Contains(res.Header.Get("X-Seen"), " -1 ")) {
				length = -1
			}
			if want := fmt.Sprintf("POST /a?b=c %d 3.0 pyserve https 127.0.0.1", length); res.Header.Get("X-Seen") != want || got != body {
				t.Errorf("%d bytes, known %v: the backend saw %q, want %q; the client got %d bytes",
					len(body), known, res.Header.Get("X-Seen"), want, len(got))
			}
			if want := fmt.Sprint(len(body), sum); res.Trailer.Get("X-Size") != want {
				t.Errorf("trailer %q, want %q", res.Trailer.Get("X-Size"), want)
			}
		}
	}
	if res, body := Get(t, c, url+"/x"); res.Header.Get("X-Seen") != "GET /x 0 3.0 pyserve https 127.0.0.1" ||
		body != "" || res.ProtoMajor != 3 {
		t.Errorf("%v %q", res, body)
	}
}

func TestHTTP3InterimResponses(t *testing.T) {
	b := Backend(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Link", "</a.css>; rel=preload")
		w.WriteHeader(http.StatusEarlyHints)
		io.Copy(w, r.Body) // sends 100
	})
	c, url := start(t, RootSite(PortOf(b))).browse(t)
	r, _ := http.NewRequest("POST", url, strings.NewReader("body"))
	r.Header.Set("Expect", "100-continue")
	var got []string
	trace := &httptrace.ClientTrace{Got1xxResponse: func(code int, h textproto.MIMEHeader) error {
		got = append(got, fmt.Sprint(code, h.Get("Link")))
		return nil
	}}
	if _, body := Do(t, c, r.WithContext(httptrace.WithClientTrace(t.Context(), trace))); body != "body" ||
		fmt.Sprint(got) != "[103</a.css>; rel=preload 100]" {
		t.Errorf("%q after %q", body, got)
	}
}

// Proxy-generated responses, and responses without a body.
func TestHTTP3ResponsesWithoutBackend(t *testing.T) {
	b := Backend(t, func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(http.StatusNoContent) })
	c := start(t, To("/a", PortOf(b)), To("/closed", ClosedPort(t))).connect(t)
	for path, want := range map[string]string{"/a": "204", "/none": "404", "/closed": "502"} {
		if o := c.send(ordinary("GET", path)); len(o.statuses) != 1 ||
			o.statuses[0] != want || (o.body == "") != (want == "204") || o.err != "" {
			t.Errorf("%s: %v", path, o)
		}
	}
	if o := c.send(ordinary("HEAD", "/none")); o.fields[":status"] != "404" || o.fields["content-length"] == "0" || o.body != "" {
		t.Errorf("HEAD: %v %v", o, o.fields)
	}
}

// A backend may respond before the request's body ends. The rest of the body is delivered.
func TestHTTP3EarlyResponse(t *testing.T) {
	received := make(chan int64, 1)
	b, _ := Scripted(t, func(w *Wire) {
		r, err := http.ReadRequest(w.In)
		if err != nil {
			return
		}
		w.Send("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nearly")
		n, _ := io.Copy(io.Discard, r.Body)
		received <- n
	})
	c := start(t, RootSite(b.Port())).connect(t)
	s, err := c.OpenStreamSync(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	s.Write(append(ordinary("POST", "/", "content-length", "200000"), frame(0, strings.Repeat("a", 100000))...))
	if o := await(s); o.body != "early" || o.err != "" {
		t.Fatal(o)
	}
	s.Write(frame(0, strings.Repeat("b", 100000)))
	s.Close()
	if n := <-received; n != 200000 {
		t.Errorf("the backend got %d bytes", n)
	}
}

// panicking is a log handler that panics at warnings.
type panicking struct{ slog.Handler }

func (panicking) Enabled(context.Context, slog.Level) bool { return true }

func (panicking) Handle(_ context.Context, r slog.Record) error {
	if r.Level == slog.LevelWarn {
		panic("out of cheese")
	}
	return nil
}

// A panic aborts only its request.
func TestHTTP3Panic(t *testing.T) {
	s := Settings{Options: proxy.Options{Logger: slog.New(panicking{slog.DiscardHandler})}}
	c := startWith(t, s, To("/closed", ClosedPort(t)), To("/open", Mirror(t).Port())).connect(t)
	if o := c.send(ordinary("GET", "/closed")); o.err != "stream 0x102" {
		t.Errorf("a request with a panic: %v", o)
	}
	if o := c.send(ordinary("GET", "/open")); o.fields[":status"] != "200" {
		t.Errorf("the next request: %v", o)
	}
}

// A truncated response must not look complete.
func TestHTTP3BrokenResponse(t *testing.T) {
	b := CannedBackend(t, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc")
	if o := start(t, RootSite(b.Port())).connect(t).send(ordinary("GET", "/")); o.err != "stream 0x102" {
		t.Error(o)
	}
}
