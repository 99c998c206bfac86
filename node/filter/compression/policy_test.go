package compression

import (
	"strconv"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	zstdCoding = resourcev1.Coding_CODING_ZSTD
	br         = resourcev1.Coding_CODING_BR
	gzipCoding = resourcev1.Coding_CODING_GZIP
)

func request(t testing.TB, fields string) *http1.Request {
	t.Helper()
	r, head := &http1.Request{}, "GET / HTTP/1.1\r\nHost: x\r\n"+fields+"\r\n"
	if n, err := r.Parse([]byte(head)); err != nil || n != len(head) {
		t.Fatalf("%q: %d %v", head, n, err)
	}
	return r
}

func response(t testing.TB, head string) *filter.Response {
	t.Helper()
	a, head := &http1.Response{}, "HTTP/1.1 "+head+"\r\n\r\n"
	if n, err := a.Parse([]byte(head), http1.GET); err != nil || n != len(head) {
		t.Fatalf("%q: %d %v", head, n, err)
	}
	r := &filter.Response{Status: a.Status, Length: a.ContentLength}
	for i := range a.Len() {
		r.Header.Buf = a.AppendLine(r.Header.Buf, i)
	}
	return r
}

func policy(codings ...Coding) *Policy {
	return New(&resourcev1.Compression{Algorithms: codings, MinBytes: 100})
}

func TestSelectedCoding(t *testing.T) {
	p := policy(zstdCoding, br, gzipCoding)
	for accept, want := range map[string]string{
		"gzip, deflate, br, zstd": "zstd", "gzip, deflate, br": "br", "GZIP": "gzip", "x-gzip": "gzip", "deflate": "", "": "",
		"gzip;q=1, br;q=0.5": "gzip", "gzip;q=0": "", "gzip;q=0.000": "",
		"gzip ; Q=0.001": "gzip", "*": "zstd", "*;q=0": "", "*, zstd;q=0": "br",
		"identity;q=0": "", "identity;q=0, *": "zstd", "identity, gzip;q=0.5": "", "identity;q=0.5, gzip": "gzip", "identity, gzip": "gzip",
		"gzip;q=2": "", "gzip;q=nonsense": "", "gzip;q=": "", "gzip;level=9": "",
		"br;q=0.999, gzip;q=1.000": "gzip", "gzip;q=1.001": "", "gzip;q=10": "",
	} {
		if got := Name(p.Select(request(t, "Accept-Encoding: "+accept+"\r\n"))); got != want {
			t.Errorf("%q: %q, want %q", accept, got, want)
		}
	}
	if policy(gzipCoding, br).Select(request(t, "Accept-Encoding: br\r\nAccept-Encoding: gzip\r\n")) != gzipCoding {
		t.Error("the order of the policy does not decide between equals in several fields")
	}
	for _, fields := range []string{"", "Accept-Encoding: gzip\r\nCache-Control: no-cache, No-Transform\r\n"} {
		if got := p.Select(request(t, fields)); got != 0 {
			t.Errorf("%q: %v", fields, got)
		}
	}
}

// FuzzSelect checks that some element of Accept-Encoding allows the selected coding.
func FuzzSelect(f *testing.F) {
	f.Add("gzip;q=0.5, br;q=1.0, *;q=0")
	f.Fuzz(func(t *testing.T, accept string) {
		r, head := &http1.Request{}, "GET / HTTP/1.1\r\nHost: x\r\nAccept-Encoding: "+accept+"\r\n\r\n"
		if n, err := r.Parse([]byte(head)); err != nil || n != len(head) || strings.Contains(accept, "\n") {
			return
		}
		chosen := policy(zstdCoding, br, gzipCoding).Select(r)
		if chosen == 0 {
			return
		}
		for element := range strings.SplitSeq(accept, ",") {
			name, parameters, _ := strings.Cut(element, ";")
			_, value, hasQuality := strings.Cut(parameters, "=")
			quality, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			name = strings.ToLower(strings.TrimSpace(name))
			if (name == "*" || strings.TrimPrefix(name, "x-") == Name(chosen)) && (!hasQuality || err == nil && quality > 0) {
				return
			}
		}
		t.Errorf("%q does not accept %v", accept, chosen)
	})
}

func TestResponsesThatVary(t *testing.T) {
	p := policy(gzipCoding)
	for head, want := range map[string]bool{
		"200 OK\r\nContent-Type: application/json": true, "200 OK\r\nContent-Type: Text/HTML; charset=utf-8": true,
		"404 Not Found\r\nContent-Type: image/svg+xml": true, "200 OK\r\nContent-Type: application/problem+json": true,
		"304 Not Modified": true, "304 Not Modified\r\nContent-Type: image/png": false, "304 Not Modified\r\nContent-Length: 5": true,
		"206 Partial Content\r\nContent-Length: 5\r\nContent-Type: text/html": true,
		"200 OK": false, "200 OK\r\nContent-Type: image/png": false, "200 OK\r\nContent-Type: text/event-stream": false,
		"200 OK\r\nContent-Type: application/grpc-web+json": false, "200 OK\r\nContent-Type: application/grpc+json": false,
		"200 OK\r\nContent-Type: text/html\r\nContent-Length: 99": false, "200 OK\r\nContent-Type: text/html\r\nContent-Length: 100": true,
		"200 OK\r\nContent-Type: text/html\r\nContent-Encoding: br":                false,
		"200 OK\r\nContent-Type: text/html\r\nContent-Encoding: identity":          true,
		"200 OK\r\nContent-Type: text/html\r\nCache-Control: public, no-transform": false,
		"200 OK\r\nContent-Type: text/html\r\nRepr-Digest: sha-256=:AA==:":         false,
	} {
		if got := p.Varies(response(t, head)); got != want {
			t.Errorf("%q: %t", head, got)
		}
	}
}

func TestListedTypesReplaceTheDefault(t *testing.T) {
	p := New(&resourcev1.Compression{Types: []string{"text/*", "application/x-own"}})
	for kind, want := range map[string]bool{
		"text/event-stream": true, "application/x-own": true, "application/json": false, "textile/x": false,
	} {
		if got := p.Varies(response(t, "200 OK\r\nContent-Type: "+kind)); got != want {
			t.Errorf("%s: %t", kind, got)
		}
	}
}
