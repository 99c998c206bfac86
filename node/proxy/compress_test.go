package proxy_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// compressing returns s with compression enabled.
func compressing(s Site) Site {
	s.Route.Compression = &resourcev1.Compression{MinBytes: 100, Algorithms: []resourcev1.Coding{
		resourcev1.Coding_CODING_ZSTD, resourcev1.Coding_CODING_BR, resourcev1.Coding_CODING_GZIP,
	}}
	return s
}

func decode(t testing.TB, coding, body string) string {
	t.Helper()
	var r io.Reader = strings.NewReader(body)
	var err error
	switch coding {
	case "gzip":
		r, err = gzip.NewReader(r)
	case "br":
		r = brotli.NewReader(r)
	case "zstd":
		var d *zstd.Decoder
		if d, err = zstd.NewReader(r, zstd.WithDecoderConcurrency(1)); err == nil {
			defer d.Close()
			r = d
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	plain, err := io.ReadAll(r)
	if err != nil {
		t.Fatalf("%s: %v after %d bytes", coding, err, len(plain))
	}
	return string(plain)
}

func lines(n int) string {
	var out strings.Builder
	for i := range n {
		fmt.Fprintf(&out, "{\"line\": %d, \"square\": %d}\n", i, i*i)
	}
	return out.String()
}

const typeJSON = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n"

func TestCompressedBodiesOfAllFramings(t *testing.T) {
	for size, body := range map[string]string{"small": lines(20), "large": lines(5_000)} {
		for framing, answer := range map[string]string{
			"length":  fmt.Sprintf("Content-Length: %d\r\nAccept-Ranges: bytes\r\n\r\n%s", len(body), body),
			"chunked": "Transfer-Encoding: chunked\r\n\r\n" + Chunk(body[:100]) + Chunk(body[100:]) + "0\r\n\r\n",
			"close":   "\r\n" + body,
		} {
			serve := Serve(typeJSON + answer)
			if framing == "close" {
				serve = func(w *Wire) {
					w.Request()
					io.WriteString(w, typeJSON+answer)
				}
			}
			b, connections := Scripted(t, serve)
			p := Start(t, compressing(RootSite(b.Port())))
			_, http2, url := StartHTTP2(t, compressing(RootSite(b.Port())))
			for _, coding := range []string{"zstd", "br", "gzip"} {
				name := size + " " + framing + " " + coding
				check := func(res *http.Response, got string) {
					t.Helper()
					if h := res.Header; h.Get("Content-Encoding") != coding ||
						h.Get("Vary") != "Accept-Encoding" || h.Get("Accept-Ranges") != "" {
						t.Errorf("%s: %v", name, h)
					}
					if len(got) > len(body)/2 || decode(t, coding, got) != body {
						t.Errorf("%s: the body differs: %d bytes for %d", name, len(got), len(body))
					}
				}
				w := Connect(t, p)
				for range 2 { // the connection can be used again
					w.Send("GET / HTTP/1.1\r\nHost: x\r\nAccept-Encoding: " + coding + "\r\n\r\n")
					res, got, err := w.ReadResponse("GET")
					if err != nil {
						t.Fatalf("%s: %v", name, err)
					}
					check(res, got)
				}
				old := Connect(t, p)
				old.Send("GET / HTTP/1.0\r\nHost: x\r\nAccept-Encoding: " + coding + "\r\n\r\n")
				res, got, err := old.ReadResponse("GET")
				if err != nil {
					t.Fatalf("%s: %v", name, err)
				}
				check(res, got)
				check(Get(t, http2, url, "Accept-Encoding", coding))
			}
			// out of 24 requests: a request may arrive before the connection is back in the pool
			if framing != "close" && connections() > 12 {
				t.Errorf("%s %s: %d connections to the backend", size, framing, connections())
			}
		}
	}
}

func TestStreamsAreCompressedAndSentAtOnce(t *testing.T) {
	next := make(chan string)
	b, _ := Scripted(t, func(w *Wire) {
		w.Request()
		io.WriteString(w, typeJSON+"Transfer-Encoding: chunked\r\nTrailer: X-T\r\n\r\n")
		for piece := range next {
			io.WriteString(w, Chunk(piece))
		}
		io.WriteString(w, "0\r\nX-T: end\r\n\r\n")
	})
	p := Start(t, compressing(RootSite(b.Port())))
	w := Connect(t, p)
	w.Send("GET / HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n")
	res, err := http.ReadResponse(w.In, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	next <- "first"
	plain, err := gzip.NewReader(res.Body)
	for _, piece := range []string{"first", "second"} {
		got := make([]byte, len(piece))
		if err == nil {
			_, err = io.ReadFull(plain, got)
		}
		if err != nil || string(got) != piece {
			t.Fatalf("%q %v, want %s", got, err, piece)
		}
		if piece == "first" {
			next <- "second"
		}
	}
	close(next)
	if rest, err := io.ReadAll(plain); err != nil || len(rest) > 0 {
		t.Errorf("%q %v", rest, err)
	}
	if io.Copy(io.Discard, res.Body); res.Trailer.Get("X-T") != "end" {
		t.Errorf("trailers: %v", res.Trailer)
	}
}

func TestResponsesThatAreNotCompressed(t *testing.T) {
	body := lines(100)
	json := fmt.Sprintf("%sContent-Length: %d\r\n", typeJSON, len(body))
	for name, c := range map[string]struct{ method, fields, head, vary string }{
		"no coding": {"GET", "", json, "Accept-Encoding"},
		"encoded":   {"GET", "", json + "Content-Encoding: br\r\n", ""},
		"HEAD":      {"HEAD", "Cache-Control: no-transform\r\n", json, "Accept-Encoding"},
		"partial": {
			"GET", "Range: bytes=0-\r\n",
			strings.Replace(json, "200 OK", "206 Partial Content", 1) + "Content-Range: bytes 0-9/10\r\n",
			"Accept-Encoding",
		},
		"image":      {"GET", "", strings.Replace(json, "application/json", "image/png", 1), ""},
		"varies":     {"GET", "Accept-Encoding: identity\r\n", json + "Vary: Cookie, accept-encoding\r\n", "Cookie, accept-encoding"},
		"cross-site": {"GET", "Cookie: a=b\r\nSec-Fetch-Site: cross-site\r\n", json, "Accept-Encoding"},
	} {
		b, _ := Scripted(t, func(w *Wire) {
			for {
				r, _, ok := w.Request()
				if !ok {
					return
				}
				io.WriteString(w, c.head+"\r\n")
				if r.Method != "HEAD" {
					io.WriteString(w, body)
				}
			}
		})
		w := Connect(t, Start(t, compressing(RootSite(b.Port()))))
		accept := "Accept-Encoding: gzip\r\n"
		if name == "no coding" || name == "varies" {
			accept = ""
		}
		w.Send(c.method + " / HTTP/1.1\r\nHost: x\r\n" + accept + c.fields + "\r\n")
		res, got, err := w.ReadResponse(c.method)
		if err != nil || c.method != "HEAD" && got != body || res.ContentLength != int64(len(body)) {
			t.Errorf("%s: %v, %d bytes, %v", name, res, len(got), err)
		} else if vary := strings.Join(res.Header.Values("Vary"), "|"); vary != c.vary {
			t.Errorf("%s: Vary is %q", name, vary)
		}
	}
}

func TestConditionalRequestsForCompressedBodies(t *testing.T) {
	body := lines(100)
	b, _ := Scripted(t, func(w *Wire) {
		for {
			r, _, ok := w.Request()
			if !ok {
				return
			}
			if r.Header.Get("If-None-Match") == `"v1"` { // string comparison, as in simple backends
				io.WriteString(w, "HTTP/1.1 304 Not Modified\r\nETag: \"v1\"\r\n\r\n")
				continue
			}
			fmt.Fprintf(w, "%sETag: \"v1\"\r\nContent-Length: %d\r\n\r\n%s", typeJSON, len(body), body)
		}
	})
	w := Connect(t, Start(t, compressing(RootSite(b.Port()))))
	w.Send("GET / HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n")
	res, _, err := w.ReadResponse("GET")
	if err != nil {
		t.Fatal(err)
	}
	tag := res.Header.Get("ETag")
	if !strings.HasPrefix(tag, `W/"v1`) {
		t.Errorf("the entity tag is %s, as if the body were the backend's", tag)
	}
	w.Send("GET / HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\nIf-None-Match: " + tag + "\r\n\r\n")
	if got := w.Want("GET", 304, "").Header; got.Get("ETag") != tag || got.Get("Vary") != "Accept-Encoding" {
		t.Errorf("%v, want the entity tag %s", got, tag)
	}
}

func TestBrokenBodyDoesNotLookComplete(t *testing.T) {
	b, _ := Scripted(t, func(w *Wire) {
		w.Request()
		io.WriteString(w, typeJSON+"Content-Length: 1000000\r\n\r\n"+lines(5000))
	})
	w := Connect(t, Start(t, compressing(RootSite(b.Port()))))
	w.Send("GET / HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n")
	if _, got, err := w.ReadResponse("GET"); err == nil {
		t.Errorf("%d bytes and no error", len(got))
	}
}

// Multi-megabyte bodies use buffers no larger than other responses do.
func TestLargeCompressedBodiesAreStreamed(t *testing.T) {
	const size = 64 << 20
	server := Backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain")
		io.Copy(w, &Zeros{Left: size})
	})
	w := Connect(t, Start(t, compressing(RootSite(PortOf(server)))))
	w.Send("GET / HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n")
	res, body, err := w.ReadResponse("GET")
	if err != nil {
		t.Fatal(err)
	}
	plain, err := gzip.NewReader(bytes.NewReader([]byte(body)))
	if err != nil {
		t.Fatal(res, err)
	}
	if n, err := io.Copy(io.Discard, plain); n != size || err != nil {
		t.Errorf("%d bytes, %v", n, err)
	}
}

func TestHEADDescribesTheCompressedResponse(t *testing.T) {
	b := nodetest.NewRecorder(t, typeJSON+"ETag: \"v1\"\r\nAccept-Ranges: bytes\r\nContent-Length: 5000\r\n\r\n")
	got := rawRequest(t, Start(t, compressing(RootSite(b.Port()))), "HEAD /", "Accept-Encoding: gzip")
	wantHeader(t, got, "Content-Encoding", "gzip")
	wantHeader(t, got, "ETag", `W/"v1~z"`)
	wantHeader(t, got, "Vary", "Accept-Encoding")
	wantHeader(t, got, "Content-Length")
	wantHeader(t, got, "Accept-Ranges")
}
