package http1

import (
	"fmt"
	"strings"
	"testing"
)

// acceptedRequests are valid heads near the limits of the rules.
var acceptedRequests = []struct{ rule, head string }{
	{"small", smallGet},
	{"browser", browserGet},
	{"9112-2.2 one empty line before", "\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-2.2 two empty lines before", "\r\n\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-2.3 HTTP/1.0 without Host", "GET / HTTP/1.0\r\n\r\n"},
	{"9110-2.5 HTTP/1.2", "GET / HTTP/1.2\r\nHost: a\r\n\r\n"},
	{"9110-2.5 HTTP/1.9", "GET / HTTP/1.9\r\nHost: a\r\n\r\n"},
	{"9110-9.1 extension method", "M-SEARCH /a HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9110-9.1 lower case is another method", "get / HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3 longest method", strings.Repeat("A", MaxMethod) + " / HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3.2.1 empty query", "GET /? HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3.2.1 two marks", "GET /a?b?c=/../%2e HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3.2.1 two slashes", "GET //a//b HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3.2.1 what browsers send raw", "GET /a|b\"<>^`{}\\?c|d\"<>^`{}\\ HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3.2.1 above ASCII", "GET /\xc3\xa9?\xff HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3.2.2 absolute-form", "GET http://a.example:8080/b?c HTTP/1.1\r\nHost: a.example:8080\r\n\r\n"},
	{"9112-3.2.2 absolute-form without path", "GET http://a HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3.2.2 absolute-form with a query alone", "GET http://a?b HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3.2.2 scheme and host in any case", "GET HTTPS://A/ HTTP/1.1\r\nHost: a:443\r\n\r\n"},
	{"9112-3.2.2 absolute-form in HTTP/1.0", "GET http://a/ HTTP/1.0\r\n\r\n"},
	{"9112-3.2.2 empty port", "GET http://a:/ HTTP/1.1\r\nHost: a:80\r\n\r\n"},
	{"9112-3.2.3 CONNECT", "CONNECT a:443 HTTP/1.1\r\nHost: a:443\r\n\r\n"},
	{"9112-3.2.3 CONNECT, Host without port", "CONNECT a:443 HTTP/1.1\r\nHost: A\r\n\r\n"},
	{"9112-3.2.3 CONNECT to IPv6", "CONNECT [2001:db8::1]:443 HTTP/1.1\r\nHost: [2001:db8::1]:443\r\n\r\n"},
	{"9112-3.2.4 asterisk-form", "OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"9112-3.2 empty Host", "GET / HTTP/1.1\r\nHost:\r\n\r\n"},
	{"9112-3.2 Host with underscores and dots", "GET / HTTP/1.1\r\nHost: a_b.c-d.:65535\r\n\r\n"},
	{"9112-3.2 IPv4 Host", "GET / HTTP/1.1\r\nHost: 192.0.2.1:80\r\n\r\n"},
	{"9112-3.2 IPv6 Host", "GET / HTTP/1.1\r\nHost: [::ffff:192.0.2.1]:80\r\n\r\n"},
	{"9112-5.1 no space after the colon", "GET / HTTP/1.1\r\nHost:a\r\n\r\n"},
	{"9112-5.1 whitespace around the value", "GET / HTTP/1.1\r\nHost: \t a\t \r\nB:  c \t\r\n\r\n"},
	{"9110-5.5 empty value", get("A:", "B: ", "C: \t")},
	{"9110-5.5 tab within", get("A: b\tc")},
	{"9110-5.5 obs-text", get("A: \x80\xff\xc3\xa9")},
	{"9110-5.1 all of tchar", get("!#$%&'*+-.^_`|~09azAZ: a")},
	{"9112-6.1 chunked in capitals", get("Transfer-Encoding: CHUNKED")},
	{"9112-6.1 chunked with whitespace around", get("Transfer-Encoding:\tchunked \t")},
	{"9110-8.6 CL", get("Content-Length: 5")},
	{"9110-8.6 CL 0", get("Content-Length: 0")},
	{"9110-8.6 CL with zeros", get("Content-Length: 0005")},
	{"9110-8.6 CL 2^63-1", get("Content-Length: 9223372036854775807")},
	{"9110-8.6 two equal CL", get("Content-Length: 5", "content-length:  5")},
	{"9110-7.6.1 empty elements", get("Connection: , close,,\t keep-alive ,")},
	{"9110-7.6.1 most options", get("Connection: " + strings.Repeat("a,", MaxOptions))},
	{"9110-7.8 WebSocket", get("Connection: keep-alive, Upgrade",
		"Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==")},
	{"9110-7.8 two protocols", get("Connection: upgrade", "Upgrade: HTTP/3.0, foo/1.2", "Upgrade: websocket")},
	{"9110-10.1.1 Expect", get("Expect: 100-Continue", "Content-Length: 5")},
	{"9110-10.1.4 TE", get("TE: deflate;q=0.5, trailers", "Connection: TE")},
	{"named options", get("Connection: X-A, x_b, Via", "X-a: 1", "X_B: 2", "Via: 3", "X-C: 4")},
	{"most fields", get(strings.Repeat("A:\r\n", MaxFields-1)[:4*(MaxFields-1)-2])},
	{"longest target", "GET /" + strings.Repeat("a", MaxTarget-1) + " HTTP/1.1\r\nHost: a\r\n\r\n"},
	{"longest head", longestHead()},
}

func longestHead() string {
	empty := get("A: ")
	return get("A: " + strings.Repeat("b", MaxHead-len(empty)))
}

func TestAcceptedRequests(t *testing.T) {
	for _, c := range acceptedRequests {
		t.Run(c.rule, func(t *testing.T) {
			want := describeRequest(request(t, c.head))
			for _, next := range []string{"", "GET /next HTTP/1.1\r\n", "\r\n", "\n\r \x00:"} {
				var r Request
				r.Reset()
				n, err := r.Parse([]byte(c.head + next))
				if err != nil || n != len(c.head) || describeRequest(&r) != want {
					t.Errorf("with %q behind it: %d of %d bytes, %v, %s", next, n, len(c.head), err, describeRequest(&r))
				}
			}
		})
	}
}

// Each prefix of a valid head is incomplete rather than invalid, and each split gives the same result.
func TestAcceptedRequestsInParts(t *testing.T) {
	var r Request
	for _, c := range acceptedRequests {
		head := []byte(c.head)
		want := describeRequest(request(t, c.head))
		step := 1 + len(head)/300
		for at := 0; at < len(head); at += step {
			r.Reset()
			if n, err := r.Parse(head[:at]); n != 0 || err != nil {
				t.Fatalf("%s: prefix of %d bytes: %d, %v", c.rule, at, n, err)
			}
			if n, err := r.Parse(head); n != len(head) || err != nil || describeRequest(&r) != want {
				t.Fatalf("%s: split at %d: %d, %v, %s", c.rule, at, n, err, describeRequest(&r))
			}
		}
		if len(head) > 4<<10 {
			continue
		}
		r.Reset()
		if n, err := dripped(r.Parse, head); n != len(head) || err != nil || describeRequest(&r) != want {
			t.Errorf("%s: dripped: %d, %v, %s", c.rule, n, err, describeRequest(&r))
		}
	}
}

func TestRequestTargets(t *testing.T) {
	for _, c := range []struct {
		line      string
		form      Form
		path      string
		query     string
		present   bool
		authority string
	}{
		{"GET /a/b?c=d", OriginForm, "/a/b", "c=d", true, "h:1"},
		{"GET /", OriginForm, "/", "", false, "h:1"},
		{"GET /?", OriginForm, "/", "", true, "h:1"},
		{"GET //x/y??", OriginForm, "//x/y", "?", true, "h:1"},
		{"GET http://H:01/a?b", AbsoluteForm, "/a", "b", true, "H:01"},
		{"GET hTTp://h:1", AbsoluteForm, "", "", false, "h:1"},
		{"GET http://h:1?", AbsoluteForm, "", "", true, "h:1"},
		{"GET http://h:1?/a", AbsoluteForm, "", "/a", true, "h:1"},
		{"CONNECT h:1", AuthorityForm, "", "", false, "h:1"},
		{"OPTIONS *", AsteriskForm, "*", "", false, "h:1"},
		{"OPTIONS http://h:1", AbsoluteForm, "", "", false, "h:1"},
	} {
		r := request(t, c.line+" HTTP/1.1\r\nHost: h:1\r\n\r\n")
		query, present := r.Query()
		got := fmt.Sprint(r.Form, string(r.Path()), string(query), present, string(r.Authority()))
		if want := fmt.Sprint(c.form, c.path, c.query, c.present, c.authority); got != want {
			t.Errorf("%s: %s, want %s", c.line, got, want)
		}
		if _, target, _ := strings.Cut(c.line, " "); string(r.RawTarget()) != target {
			t.Errorf("%s: target %q", c.line, r.RawTarget())
		}
	}
	if r := request(t, "GET https://a/ HTTP/1.0\r\n\r\n"); !r.HTTPS || string(r.Authority()) != "a" {
		t.Error("https is not seen")
	}
	if r := request(t, "GET / HTTP/1.0\r\n\r\n"); len(r.Authority()) != 0 {
		t.Errorf("unexpected authority %q", r.Authority())
	}
}

func TestMethods(t *testing.T) {
	for name, want := range map[string]Method{
		"GET": GET, "HEAD": HEAD, "POST": POST, "PUT": PUT, "DELETE": DELETE, "OPTIONS": OPTIONS, "TRACE": TRACE, "PATCH": PATCH,
		"get": OtherMethod, "PROPFIND": OtherMethod, "G": OtherMethod, "PRI": OtherMethod,
	} {
		if r := request(t, name+" / HTTP/1.1\r\nHost: a\r\n\r\n"); r.Method != want || string(r.MethodName()) != name {
			t.Errorf("%s: %d, %q", name, r.Method, r.MethodName())
		}
	}
}

func TestRequestFraming(t *testing.T) {
	for _, c := range []struct {
		head    string
		framing Framing
		length  int64
	}{
		{get(), None, -1},
		{get("Content-Length: 0"), None, 0},
		{get("Content-Length: 7"), Length, 7},
		{get("Content-Length: 7", "Content-Length: 7"), Length, 7},
		{get("Content-Length: 9223372036854775807"), Length, 1<<63 - 1},
		{get("Transfer-Encoding: Chunked"), Chunked, -1},
		{"POST / HTTP/1.0\r\n\r\n", None, -1},
		{"POST / HTTP/1.0\r\nContent-Length: 3\r\n\r\n", Length, 3},
		{"HEAD / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\n", Length, 3},
		// Headers that only resemble framing headers.
		{get("Content_Length: 7", "Transfer_Encoding: chunked", "X-Content-Length: 7", "Content-Lengt: 7", "Content-Lengthy: 7"), None, -1},
	} {
		if r := request(t, c.head); r.Framing != c.framing || r.ContentLength != c.length {
			t.Errorf("%q: %d of %d, want %d of %d", c.head, r.Framing, r.ContentLength, c.framing, c.length)
		}
	}
}

func TestKeepAlive(t *testing.T) {
	for head, want := range map[string]bool{
		get():                                                     true,
		get("Connection: close"):                                  false,
		get("Connection: Close"):                                  false,
		get("Connection: keep-alive, CLOSE"):                      false,
		get("Connection: foo", "Connection: close"):               false,
		get("Connection: closed"):                                 true,
		get("Proxy-Connection: close"):                            true,
		"GET / HTTP/1.0\r\n\r\n":                                  false,
		"GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n":        true,
		"GET / HTTP/1.0\r\nConnection: keep-alive, close\r\n\r\n": false,
		"GET / HTTP/1.0\r\nProxy-Connection: keep-alive\r\n\r\n":  false,
		"GET / HTTP/1.2\r\nHost: a\r\n\r\n":                       true,
	} {
		if r := request(t, head); r.KeepAlive != want {
			t.Errorf("%q: %t", head, r.KeepAlive)
		}
	}
}

func TestUpgrade(t *testing.T) {
	for _, c := range []struct {
		head               string
		upgrade, webSocket bool
	}{
		{get("Connection: Upgrade", "Upgrade: WebSocket"), true, true},
		{get("Upgrade: a/1", "Connection: x", "Connection: keep-alive,UPGRADE", "Upgrade: b, websocket"), true, true},
		{get("Connection: Upgrade", "Upgrade: h2c"), true, false},
		{get("Connection: Upgrade", "Upgrade: websocket/13"), true, false},
		{get("Connection: Upgrade"), false, false},
		{get("Connection: Upgrade", "Upgrade:"), false, false},
		{get("Upgrade: websocket"), false, false},
		{"GET / HTTP/1.0\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n", false, false},
	} {
		if r := request(t, c.head); r.Upgrade != c.upgrade || r.WebSocket != c.webSocket {
			t.Errorf("%q: %t, %t", c.head, r.Upgrade, r.WebSocket)
		}
	}
}

func TestExpectAndTE(t *testing.T) {
	for head, want := range map[string][2]bool{
		get("Expect: 100-CONTINUE"):                       {true, false},
		"POST / HTTP/1.0\r\nExpect: 100-continue\r\n\r\n": {false, false},
		get("TE: trailers"):                               {false, true},
		get("TE: gzip , Trailers"):                        {false, true},
		get("TE: xtrailers", "TE: trailers;q=0.5"):        {false, false}, // trailers has no parameters
		"GET / HTTP/1.0\r\nTE: trailers\r\n\r\n":          {false, false},
		get("TE: gzip", "te: trailers"):                   {false, true},
	} {
		if r := request(t, head); r.ExpectContinue != want[0] || r.TakesTrailers != want[1] {
			t.Errorf("%q: %t, %t", head, r.ExpectContinue, r.TakesTrailers)
		}
	}
}

// hops returns the names of the hop-by-hop headers.
func hops(f *Fields) string {
	var names []string
	for i, l := range f.List() {
		if l.Hop {
			names = append(names, string(f.Name(i)))
		}
	}
	return strings.Join(names, " ")
}

func TestHopByHopHeaders(t *testing.T) {
	for _, c := range []struct{ head, want string }{
		{get("Connection: keep-alive", "Keep-Alive: 5", "Proxy-Connection: x",
			"TE: trailers", "Upgrade: a", "HTTP2-Settings: b", "Trailer: c", "Via: d"),
			"Connection Keep-Alive Proxy-Connection TE Upgrade HTTP2-Settings"},
		{get("transfer-encoding: chunked", "proxy-authorization: a",
			"PROXY-AUTHENTICATE: b", "Proxy-Authentication-Info: c", "Authorization: d"),
			"transfer-encoding proxy-authorization PROXY-AUTHENTICATE Proxy-Authentication-Info"},
		{
			get("X-Before: 1", "Connection: x-BEFORE, X-After", "X-After: 2", "x-after: 3", "X-Afte: 4", "X-After-: 5"),
			"X-Before Connection X-After x-after",
		},
		{
			get("Connection: X-Forwarded-For, Cookie", "X-Forwarded-For: a", "Cookie: b", "X-Forwarded-Foo: c"),
			"Connection X-Forwarded-For Cookie",
		},
		{
			get("Connection: X-Forwarded-Foo", "X-Forwarded-For: a", "X-Forwarded-Foo: b", "X-Forwarded-Bar: c"),
			"Connection X-Forwarded-Foo",
		},
		{get("Connection: X_Forwarded_For", "X-Forwarded-For: a", "X_Forwarded_For: b", "X_Real_IP: c"), "Connection X_Forwarded_For"},
		{get("Content_Length: 5", "transfer_encoding: chunked", "HOST_: a", "Host_: b", "Proxy_Connection: c", "X_Forwarded_For: d"),
			"Content_Length transfer_encoding Proxy_Connection"},
		// Callers regenerate these headers, so naming them has no effect.
		{get("Connection: Host, Content-Length", "Content-Length: 3"), "Connection"},
		{get("Connection: Host, Content-Length, X-A", "Content-Length: 3", "X-A: 1"), "Connection X-A"},
		{get("Connection: close, trailer", "Trailer: a", "Close: b"), "Connection Trailer"},
	} {
		if got := hops(&request(t, c.head).Fields); got != c.want {
			t.Errorf("%q: %s, want %s", c.head, got, c.want)
		}
	}
}

func TestReusedRequest(t *testing.T) {
	var r Request
	for range 2 {
		for _, c := range acceptedRequests {
			r.Reset()
			if _, err := r.Parse([]byte(c.head)); err != nil {
				t.Fatalf("%s: %v", c.rule, err)
			}
			if got, want := describeRequest(&r), describeRequest(request(t, c.head)); got != want {
				t.Errorf("%s: a reused request reports\n%s, a new one\n%s", c.rule, got, want)
			}
		}
		for _, c := range refusedRequests {
			r.Reset()
			if _, err := r.Parse([]byte(c.head)); reasonOf(t, err) != c.reason {
				t.Errorf("%s: %v in a reused request", c.rule, err)
			}
		}
	}
}

func TestZeroRequest(t *testing.T) {
	var r Request
	if n, err := r.Parse([]byte(get("Content-Length: 3"))); n == 0 || err != nil || r.ContentLength != 3 {
		t.Error(n, err, r.ContentLength)
	}
	var s Response
	if n, err := s.Parse([]byte(ok()), GET); n == 0 || err != nil || s.ContentLength != -1 {
		t.Error(n, err, s.ContentLength)
	}
}

func TestLargeFieldListIsNotKept(t *testing.T) {
	r := request(t, get(strings.Repeat("A:\r\n", MaxFields-1)[:4*(MaxFields-1)-2]))
	if r.Len() != MaxFields {
		t.Fatal(r.Len())
	}
	r.Reset()
	if cap(r.list) > maxPooledFields {
		t.Errorf("%d fields are kept", cap(r.list))
	}
}
