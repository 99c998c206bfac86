package http2conn_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// attack holds a stream's headers, data and trailers.
type attack struct {
	name     string
	fields   []string
	data     []string // if nil, END_STREAM is set on HEADERS
	trailers []string // optional
}

// run sends the attack and then a harmless request. It returns the outcome of the attack and the requests
// that reached the backend before the harmless one.
func (a *attack) run(t *testing.T, p *Proxy, w *Witness) (Outcome, []*http.Request) {
	t.Helper()
	c := ConnectFrames(t, p)
	defer c.Conn.Close()
	c.Open(1, a.data == nil && a.trailers == nil, a.fields...)
	for i, piece := range a.data {
		c.WriteData(1, i == len(a.data)-1 && a.trailers == nil, []byte(piece)) // fails if the proxy has closed the connection
	}
	if a.trailers != nil {
		c.Open(1, true, a.trailers...)
	}
	return c.Await(1), w.Reached(t, p)
}

// Written as HTTP/1.1, each of these requests would be invalid, a different request or several requests. The
// client must get a 4xx response, a stream error or a connection error. The backend must not receive a
// request.
func TestHTTP2RequestSmuggling(t *testing.T) {
	for version, w := range Witnesses(t) {
		t.Run(version, func(t *testing.T) { smuggle(t, w, Start(t, w.Site())) })
	}
}

func smuggle(t *testing.T, w *Witness, p *Proxy) {
	smuggled := "\r\n\r\nGET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
	field := func(name, value string) []string { return Ordinary("GET", "/", name, value) }
	post := func(pairs ...string) []string { return Ordinary("POST", "/", pairs...) }
	for _, a := range []attack{
		// RFC 9113 section 8.2.1, field validity; section 10.3, intermediaries.
		{name: "8.2.1: CR LF in a value", fields: field("x-a", "1\r\nx-b: 2")},
		{name: "8.2.1: a request in a value (CVE-2021-33193)", fields: field("x-a", "1"+smuggled)},
		{name: "8.2.1: CR in a value", fields: field("x-a", "1\rx-b: 2")},
		{name: "8.2.1: LF in a value", fields: field("x-a", "1\nx-b: 2")},
		{name: "8.2.1: NUL in a value", fields: field("x-a", "1\x002")},
		{name: "10.3: another control character in a value", fields: field("x-a", "1\x012")},
		{name: "10.3: DEL in a value", fields: field("x-a", "1\x7f2")},
		{name: "8.2.1: a space before a value", fields: field("x-a", " 1")},
		{name: "8.2.1: a space after a value", fields: field("x-a", "1 ")},
		{name: "8.2.1: a tab after a value", fields: field("x-a", "1\t")},
		{name: "8.2.1: CR LF in a name", fields: field("x-a: 1\r\nx-b", "2")},
		{name: "8.2.1: a colon in a name (CVE-2020-11080 and others)", fields: field("transfer-encoding: chunked\r\nx", "1")},
		{name: "8.2.1: a colon at a name's end", fields: field("transfer-encoding:", "chunked")},
		{name: "8.2.1: a space at a name's end", fields: field("transfer-encoding ", "chunked")},
		{name: "8.2.1: a space before a name", fields: field(" x-a", "1")},
		{name: "8.2.1: upper case in a name", fields: field("X-A", "1")},
		{name: "8.2.1: a byte above 0x7f in a name", fields: field("x-\xff", "1")},
		{name: "8.2.1: an empty name", fields: field("", "1")},
		// Section 8.2.2, connection-specific fields.
		{name: "8.2.2: transfer-encoding (H2.TE)", fields: post("transfer-encoding", "chunked"), data: []string{"0" + smuggled}},
		{
			name:   "8.2.2: transfer-encoding beside content-length",
			fields: post("transfer-encoding", "chunked", "content-length", "5"),
			data:   []string{"abcde"},
		},
		{name: "8.2.2: connection", fields: field("connection", "x-forwarded-for")},
		{name: "8.2.2: connection: close", fields: field("connection", "close")},
		{name: "8.2.2: keep-alive", fields: field("keep-alive", "timeout=5")},
		{name: "8.2.2: proxy-connection", fields: field("proxy-connection", "keep-alive")},
		{name: "8.2.2: upgrade (like CVE-2021-21295)", fields: field("upgrade", "websocket")},
		{name: "8.2.2: upgrade: h2c (h2c smuggling)", fields: field("upgrade", "h2c")},
		{name: "8.2.2: te: gzip", fields: field("te", "gzip")},
		{name: "8.2.2: te: trailers, gzip", fields: field("te", "trailers, gzip")},
		{name: "8.2.2: te twice", fields: Ordinary("GET", "/", "te", "trailers", "te", "gzip")},
		// Section 8.1.1, content-length and the sum of the DATA frames (H2.CL).
		{name: "8.1.1: more data than declared (CVE-2021-21295)", fields: post("content-length", "3"), data: []string{"abc" + smuggled}},
		{name: "8.1.1: less data than declared", fields: post("content-length", "10"), data: []string{"abc"}},
		{name: "8.1.1: no data, but a declared length (CVE-2021-21409)", fields: post("content-length", "3")},
		{name: "8.1.1: an empty DATA frame, but a declared length", fields: post("content-length", "3"), data: []string{""}},
		{
			name:     "8.1.1: less data, then trailers",
			fields:   post("content-length", "10"),
			data:     []string{"abc"},
			trailers: []string{"x-t", "1"},
		},
		{
			name:   "8.1.1: two lengths that differ, the smaller one first",
			fields: post("content-length", "3", "content-length", "5"),
			data:   []string{"abc"},
		},
		{
			name:   "8.1.1: two lengths that differ, the larger one first",
			fields: post("content-length", "5", "content-length", "3"),
			data:   []string{"abc"},
		},
		{name: "8.1.1: a list of lengths", fields: post("content-length", "3, 3"), data: []string{"abc"}},
		{name: "8.1.1: a length with a sign", fields: post("content-length", "+3"), data: []string{"abc"}},
		{name: "8.1.1: a negative length", fields: post("content-length", "-3"), data: []string{"abc"}},
		{name: "8.1.1: an empty length", fields: post("content-length", ""), data: []string{"abc"}},
		{name: "8.1.1: a length that is too large", fields: post("content-length", "18446744073709551619"), data: []string{"abc"}},
		{name: "8.1.1: a length in hexadecimal", fields: post("content-length", "0x3"), data: []string{"abc"}},
		// Section 8.3.1, request pseudo-header fields.
		{name: "8.3.1: a space in the path", fields: Ordinary("GET", "/ HTTP/1.1\r\nx: y")},
		{name: "8.3.1: CR LF in the path", fields: Ordinary("GET", "/\r\nx: y")},
		{name: "8.3.1: a version in the path", fields: Ordinary("GET", "/ HTTP/1.1")},
		{name: "8.3.1: a tab in the path", fields: Ordinary("GET", "/\tx")},
		{name: "8.3.1: NUL in the path", fields: Ordinary("GET", "/\x00")},
		{name: "8.3.1: DEL in the path", fields: Ordinary("GET", "/\x7f")},
		{name: "8.3.1: a fragment in the path", fields: Ordinary("GET", "/a#b")},
		{name: "8.3.1: a space in the query", fields: Ordinary("GET", "/?a b")},
		{name: "8.3.1: an absolute URL as the path", fields: Ordinary("GET", "http://other/x")},
		{name: "8.3.1: an empty path", fields: Ordinary("GET", "")},
		{name: "8.3.1: a path that does not begin with a slash", fields: Ordinary("GET", "x")},
		{name: "8.3.1: a path like userinfo", fields: Ordinary("GET", "@other/")},
		{name: "8.3.1: an asterisk without OPTIONS", fields: Ordinary("GET", "*")},
		{name: "8.3.1: a path above the root", fields: Ordinary("GET", "/../x")},
		{name: "8.3.1: a space in the method", fields: Ordinary("GET / HTTP/1.1\r\nx:", "/")},
		{name: "8.3.1: a request in the method", fields: Ordinary("GET /smuggled HTTP/1.1\r\n\r\nGET", "/")},
		{name: "8.3.1: an empty method", fields: Ordinary("", "/")},
		{name: "8.3.1: no method", fields: []string{":scheme", "http", ":authority", "x", ":path", "/"}},
		{name: "8.3.1: no path", fields: []string{":method", "GET", ":scheme", "http", ":authority", "x"}},
		{name: "8.3.1: no scheme", fields: []string{":method", "GET", ":authority", "x", ":path", "/"}},
		{name: "8.3.1: another scheme", fields: []string{":method", "GET", ":scheme", "ftp", ":authority", "x", ":path", "/"}},
		{
			name:   "8.3.1: a URL in the scheme (like CVE-2021-39155)",
			fields: []string{":method", "GET", ":scheme", "http://other/?", ":authority", "x", ":path", "/"},
		},
		{name: "8.3.1: host differs from the authority", fields: field("host", "other")},
		{name: "8.3.1: host has another port than the authority", fields: field("host", "x:8080")},
		{name: "8.3.1: host has the default port of the other scheme", fields: field("host", "x:443")},
		{name: "8.3.1: two hosts", fields: Ordinary("GET", "/", "host", "x", "host", "x")},
		{
			name:   "8.3.1: userinfo in the authority",
			fields: []string{":method", "GET", ":scheme", "http", ":authority", "me@x", ":path", "/"},
		},
		{name: "8.3.1: a path in the authority", fields: []string{":method", "GET", ":scheme", "http", ":authority", "x/y", ":path", "/"}},
		{
			name:   "8.3.1: CR LF in the authority",
			fields: []string{":method", "GET", ":scheme", "http", ":authority", "x\r\nx: y", ":path", "/"},
		},
		{name: "8.3.1: a list as the authority", fields: []string{":method", "GET", ":scheme", "http", ":authority", "x, y", ":path", "/"}},
		{name: "8.3.1: neither authority nor host", fields: []string{":method", "GET", ":scheme", "http", ":path", "/"}},
		{
			name:   "8.3: a pseudo-header field after a regular field",
			fields: []string{":method", "GET", ":scheme", "http", ":authority", "x", "x-a", "1", ":path", "/"},
		},
		{name: "8.3: an unknown pseudo-header field", fields: field(":other", "1")},
		{
			name:   "8.3: a response pseudo-header field",
			fields: []string{":status", "200", ":method", "GET", ":scheme", "http", ":authority", "x", ":path", "/"},
		},
		{
			name:   "8.3: a pseudo-header field twice",
			fields: []string{":method", "GET", ":method", "POST", ":scheme", "http", ":authority", "x", ":path", "/"},
		},
		{name: "8.3: a path twice", fields: []string{":method", "GET", ":scheme", "http", ":authority", "x", ":path", "/", ":path", "/b"}},
		// Section 8.1, trailers; RFC 9110 section 6.5.1.
		{name: "8.1: a pseudo-header field in the trailers", fields: post(), data: []string{"abc"}, trailers: []string{":path", "/b"}},
		{name: "8.1: content-length in the trailers", fields: post(), data: []string{"abc"}, trailers: []string{"content-length", "5"}},
		{
			name:     "8.1: transfer-encoding in the trailers",
			fields:   post(),
			data:     []string{"abc"},
			trailers: []string{"transfer-encoding", "chunked"},
		},
		{name: "8.1: host in the trailers", fields: post(), data: []string{"abc"}, trailers: []string{"host", "other"}},
		{name: "8.1: connection in the trailers", fields: post(), data: []string{"abc"}, trailers: []string{"connection", "close"}},
		{name: "8.1: authorization in the trailers", fields: post(), data: []string{"abc"}, trailers: []string{"authorization", "x"}},
		{name: "8.1: CR LF in a trailer", fields: post(), data: []string{"abc"}, trailers: []string{"x-t", "1" + smuggled}},
		{name: "8.1: CR LF in a trailer's name", fields: post(), data: []string{"abc"}, trailers: []string{"x-t: 1\r\nx", "1"}},
		{name: "8.1: upper case in a trailer", fields: post(), data: []string{"abc"}, trailers: []string{"X-T", "1"}},
		// RFC 9110 section 10.1.1.
		{name: "an unknown expectation", fields: post("expect", "miracles", "content-length", "3"), data: []string{"abc"}},
		// Extended CONNECT (RFC 8441 section 4), and plain CONNECT, which is for forward proxies.
		{name: "CONNECT with a request in it", fields: []string{":method", "CONNECT", ":authority", "x HTTP/1.1\r\nx: y"}},
		{name: "CONNECT with a path", fields: []string{":method", "CONNECT", ":authority", "x", ":scheme", "http", ":path", "/"}},
		{name: "8441: a protocol without CONNECT", fields: Ordinary("GET", "/", ":protocol", "websocket")},
		{name: "8441: a request in the protocol", fields: []string{
			":method", "CONNECT", ":protocol", "websocket\r\nx: y", ":scheme", "http", ":authority", "x", ":path",
			"/",
		}},
		{name: "8441: a space in the path", fields: []string{
			":method", "CONNECT", ":protocol", "websocket", ":scheme", "http", ":authority", "x", ":path",
			"/ HTTP/1.1",
		}},
	} {
		t.Run(a.name, func(t *testing.T) {
			o, reached := a.run(t, p, w)
			if !o.Refused() {
				t.Errorf("the client got %v", o)
			}
			for _, r := range reached {
				t.Errorf("the backend got %s %s %v", r.Method, r.URL, r.Header)
			}
		})
	}
}

// These requests resemble attacks, but are valid. Each must reach the backend as exactly one request.
func TestHTTP2SuspiciousButValidRequests(t *testing.T) {
	w := NewWitness(t)
	p := Start(t, RootSite(w.Port()))
	for _, c := range []struct {
		attack
		seen func(*http.Request) string
		want string
	}{
		{attack{
			name:   "a body that is a request",
			fields: Ordinary("POST", "/"),
			data:   []string{"0\r\n\r\nGET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"},
		},
			func(r *http.Request) string { return fmt.Sprint(r.ContentLength == 40 || r.TransferEncoding != nil) }, "true"},
		{attack{
			name:   "a declared body that is a request",
			fields: Ordinary("POST", "/", "content-length", "7"),
			data:   []string{"GET /\r\n"},
		},
			func(r *http.Request) string { return fmt.Sprint(r.ContentLength, r.TransferEncoding) }, "7 []"},
		{attack{
			name:   "two equal lengths",
			fields: Ordinary("POST", "/", "content-length", "3", "content-length", "3"),
			data:   []string{"abc"},
		},
			func(r *http.Request) string { return fmt.Sprint(r.ContentLength, len(r.Header["Content-Length"])) }, "3 1"},
		{attack{name: "te: trailers", fields: Ordinary("GET", "/", "te", "trailers")},
			func(r *http.Request) string { return r.Header.Get("Te") }, "trailers"},
		{attack{name: "host without an authority", fields: []string{":method", "GET", ":scheme", "http", ":path", "/", "host", "other"}},
			func(r *http.Request) string { return r.Header.Get("X-Forwarded-Host") }, "other"},
		{attack{name: "host and the same authority", fields: Ordinary("GET", "/", "host", "x")},
			func(r *http.Request) string { return r.Header.Get("X-Forwarded-Host") }, "x"},
		{attack{name: "host in another letter case", fields: Ordinary("GET", "/", "host", "X")},
			func(r *http.Request) string { return r.Header.Get("X-Forwarded-Host") }, "x"},
		{attack{name: "host with the default port", fields: Ordinary("GET", "/", "host", "x:80")},
			func(r *http.Request) string { return r.Header.Get("X-Forwarded-Host") }, "x"},
		{attack{name: "host with an empty port", fields: Ordinary("GET", "/", "host", "x:")},
			func(r *http.Request) string { return r.Header.Get("X-Forwarded-Host") }, "x"},
		{attack{name: "an authority with the default port of https", fields: []string{":method", "GET", ":scheme", "https",
			":authority", "Shop.example:443", ":path", "/", "host", "shop.example"}},
			func(r *http.Request) string { return r.Header.Get("X-Forwarded-Host") }, "Shop.example:443"},
		{attack{name: "an encoded end of line in the path", fields: Ordinary("GET", "/%0d%0aX-A:%201")},
			func(r *http.Request) string { return r.RequestURI }, "/%0D%0AX-A:%201"},
		{attack{name: "two slashes", fields: Ordinary("GET", "//other/x")},
			func(r *http.Request) string { return r.RequestURI }, "//other/x"},
		{attack{name: "a value with a tab and bytes above 0x7f", fields: Ordinary("GET", "/", "x-a", "a\tb\xc3\xbc")},
			func(r *http.Request) string { return r.Header.Get("X-A") }, "a\tb\xc3\xbc"},
		{attack{
			name:   "fields with names that the proxy uses internally",
			fields: Ordinary("GET", "/", "pyserve-protocol", "websocket", "from", "000"),
		},
			func(r *http.Request) string { return fmt.Sprint(r.Header["Pyserve-Protocol"], r.Header["From"], r.URL) },
			"[websocket] [000] /"},
		{attack{name: "a trailer with a name that the proxy uses internally", fields: Ordinary("POST", "/"), data: []string{"abc"},
			trailers: []string{"pyserve-trailer", "host: other"}},
			func(r *http.Request) string { return fmt.Sprint(r.Host != "other", r.Trailer) }, "true map[Pyserve-Trailer:[host: other]]"},
		{attack{
			name:   "X-Forwarded-For of an untrusted client",
			fields: Ordinary("GET", "/", "x-forwarded-for", "1.2.3.4", "x_forwarded_for", "1.2.3.4"),
		},
			func(r *http.Request) string {
				return fmt.Sprint(r.Header["X-Forwarded-For"], r.Header["X_forwarded_for"])
			}, "[127.0.0.1] []"},
	} {
		t.Run(c.name, func(t *testing.T) {
			o, reached := c.run(t, p, w)
			if o.Status != "200" || len(reached) != 1 {
				t.Fatalf("%v, %d requests", o, len(reached))
			}
			if got := c.seen(reached[0]); got != c.want {
				t.Errorf("the backend got %q, want %q", got, c.want)
			}
		})
	}
}

// Backend responses that the proxy rejects for HTTP/1 clients are rejected for HTTP/2 clients as well.
func TestHTTP2InvalidBackendResponses(t *testing.T) {
	for name, response := range InvalidResponses {
		t.Run(name, func(t *testing.T) {
			p := Start(t, RootSite(CannedBackend(t, response).Port()))
			c := ConnectFrames(t, p)
			c.Open(1, true, Ordinary("GET", "/")...)
			o := c.Await(1)
			if broken := o.Status == "" && o.Reset != nil; o.Status != "502" && !broken || strings.HasPrefix(o.Body, "abc") {
				t.Error(o)
			}
		})
	}
}

// A malformed request is a stream error. It does not affect other streams, provided that no more frames
// follow on its stream.
func TestHTTP2MalformedRequestResetsOnlyItsStream(t *testing.T) {
	release := make(chan struct{})
	b := Backend(t, func(w http.ResponseWriter, r *http.Request) { <-release })
	p := Start(t, RootSite(PortOf(b)))
	c := ConnectFrames(t, p)
	c.Open(1, true, Ordinary("GET", "/")...)
	for i, bad := range [][]string{{"connection", "close"}, {"X-A", "1"}, {"x-a", "\r\n"}, {"te", "gzip"}} {
		stream := uint32(2*i + 3)
		c.Open(stream, true, Ordinary("GET", "/", bad...)...)
		if o := c.Await(stream); o.Reset == nil || slices.Contains(o.Interim, "100") {
			t.Errorf("%q: %v", bad, o)
		}
	}
	close(release)
	if o := c.Await(1); o.Status != "200" {
		t.Error(o)
	}
}
