package proxy_test

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/filter"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// files is a source that streams body for /sized and /unsized, fails for /broken, and falls through for other paths.
type files struct {
	body   string
	closed chan struct{}
}

type file struct {
	io.Reader
	closed chan struct{}
}

func (f file) Close() error {
	f.closed <- struct{}{}
	return nil
}

func (s files) Serve(c *filter.Context) *filter.Response {
	f, length := file{strings.NewReader(s.body), s.closed}, int64(len(s.body))
	switch string(c.Target.Path) {
	case "/sized":
	case "/unsized":
		length = -1
	case "/broken":
		length++
	default:
		return nil
	}
	r := c.Stream(http.StatusOK, f, length)
	r.Header.AddContentType("application/json")
	return r
}

func TestSourceStreamsOrFallsThrough(t *testing.T) {
	source := files{lines(10_000), make(chan struct{}, 1)}
	site := compressing(RootSite(CannedBackend(t, Sized("backend")).Port()))
	site.Route.SecurityHeaders = true
	one := Start(t, site)
	two, client2, url2 := StartHTTP2(t, site)
	one.OnlyRoute().AddSource(source)
	two.OnlyRoute().AddSource(source)
	for url, c := range map[string]*http.Client{one.URL(""): client(t, nil), url2: client2} {
		for _, path := range []string{"/sized", "/unsized"} {
			for _, coding := range []string{"", "gzip"} {
				response, body := Get(t, c, url+path, "Accept-Encoding", coding)
				Wait(t, "the body is closed", source.closed)
				if got := response.Header.Get("Content-Encoding"); got != coding {
					t.Fatalf("%s: Content-Encoding = %q, want %q", url+path, got, coding)
				}
				if got := decode(t, coding, body); got != source.body {
					t.Errorf("%s %s: got %d bytes, want %d", url+path, coding, len(got), len(source.body))
				}
				if response.Header.Get("X-Frame-Options") == "" {
					t.Errorf("%s: got %v, want security headers", url+path, response.Header)
				}
			}
		}
		if _, body := Get(t, c, url+"/other"); body != "backend" {
			t.Errorf("%s/other: got %q, want the backend's response", url, body)
		}
	}

	w := Connect(t, one)
	w.Send("HEAD /sized HTTP/1.1\r\nHost: x\r\n\r\n" + RawGet("/broken"))
	if got := w.Want("HEAD", 200, "").ContentLength; got != int64(len(source.body)) {
		t.Errorf("HEAD: Content-Length = %d, want %d", got, len(source.body))
	}
	<-source.closed
	if _, _, err := w.ReadResponse("GET"); err == nil {
		t.Error("a truncated body looks complete")
	}
}
