package requesthead

import (
	"errors"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// convert returns the request head for the given name-value pairs, and any conversion or parse error.
func convert(body int64, pairs ...string) (string, error) {
	var b Builder
	for i := 0; i < len(pairs); i += 2 {
		Add(&b, pairs[i], pairs[i+1])
	}
	out, err := b.Finish(nil, body)
	if err != nil {
		return string(out), err
	}
	out = http1.AppendHeadEnd(out)
	var r http1.Request
	n, err := r.Parse(out)
	if err == nil && n != len(out) {
		err = errors.New("there is more than one head")
	}
	return string(out), err
}

func get(path string, more ...string) []string { return request("GET", path, more...) }

func request(method, path string, more ...string) []string {
	return append([]string{":method", method, ":scheme", "https", ":authority", "x", ":path", path}, more...)
}

// Written as HTTP/1.1, each of these requests would be invalid, a different request or several requests.
func TestSmugglingIsRejected(t *testing.T) {
	smuggled := "\r\n\r\nGET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"
	for name, pairs := range map[string][]string{
		"CR LF in a value":                   get("/", "x-a", "1\r\nx-b: 2"),
		"a request in a value":               get("/", "x-a", "1"+smuggled),
		"LF in a value":                      get("/", "x-a", "1\nx-b: 2"),
		"NUL in a value":                     get("/", "x-a", "1\x002"),
		"a space before a value":             get("/", "x-a", " 1"),
		"a tab after a cookie":               get("/", "cookie", "a=b\t"),
		"CR LF in a cookie":                  get("/", "cookie", "a=b", "cookie", "c\r\nx: y"),
		"CR LF in a name":                    get("/", "x-a: 1\r\nx-b", "2"),
		"a colon at a name's end":            get("/", "transfer-encoding:", "chunked"),
		"a space at a name's end":            get("/", "transfer-encoding ", "chunked"),
		"upper case in a name":               get("/", "X-A", "1"),
		"an empty name":                      get("/", "", "1"),
		"transfer-encoding":                  request("POST", "/", "transfer-encoding", "chunked"),
		"connection":                         get("/", "connection", "x-forwarded-for"),
		"upgrade":                            get("/", "upgrade", "h2c"),
		"te: gzip":                           get("/", "te", "gzip"),
		"two lengths that differ":            request("POST", "/", "content-length", "3", "content-length", "5"),
		"a list of lengths":                  request("POST", "/", "content-length", "3, 3"),
		"a length with a sign":               request("POST", "/", "content-length", "+3"),
		"an empty length":                    request("POST", "/", "content-length", ""),
		"a length that is too large":         request("POST", "/", "content-length", "18446744073709551619"),
		"a length with many zeros":           request("POST", "/", "content-length", strings.Repeat("0", 100)+"3"),
		"CR LF in the path":                  get("/\r\nx: y"),
		"a version in the path":              get("/ HTTP/1.1"),
		"a fragment in the path":             get("/a#b"),
		"an absolute URL as the path":        get("http://other/x"),
		"an empty path":                      get(""),
		"an asterisk without OPTIONS":        get("*"),
		"a request in the method":            request("GET /smuggled HTTP/1.1\r\n\r\nGET", "/"),
		"an empty method":                    request("", "/"),
		"no method":                          {":scheme", "https", ":authority", "x", ":path", "/"},
		"no path":                            {":method", "GET", ":scheme", "https", ":authority", "x"},
		"no scheme":                          {":method", "GET", ":authority", "x", ":path", "/"},
		"a URL in the scheme":                {":method", "GET", ":scheme", "https://other/?", ":authority", "x", ":path", "/"},
		"host differs from the authority":    get("/", "host", "other"),
		"host has the other scheme's port":   get("/", "host", "x:80"),
		"two hosts":                          get("/", "host", "x", "host", "x"),
		"userinfo in the authority":          {":method", "GET", ":scheme", "https", ":authority", "me@x", ":path", "/"},
		"CR LF in the authority":             {":method", "GET", ":scheme", "https", ":authority", "x\r\nx: y", ":path", "/"},
		"neither authority nor host":         {":method", "GET", ":scheme", "https", ":path", "/"},
		"a pseudo-header after a field":      {":method", "GET", ":scheme", "https", ":authority", "x", "x-a", "1", ":path", "/"},
		"an unknown pseudo-header":           get("/", ":other", "1"),
		"a pseudo-header twice":              {":method", "GET", ":method", "POST", ":scheme", "https", ":authority", "x", ":path", "/"},
		"an unknown expectation":             request("POST", "/", "expect", "miracles"),
		"CONNECT with a path":                {":method", "CONNECT", ":authority", "x", ":scheme", "https", ":path", "/"},
		"a protocol without CONNECT":         get("/", ":protocol", "websocket"),
		"a path too long":                    get("/" + strings.Repeat("x", http1.MaxTarget)),
		"a header section too long":          get("/", "x-a", strings.Repeat("x", MaxSize)),
		"too many fields":                    get("/", strings.Split(strings.Repeat("x-a,1,", http1.MaxFields)+"x-a,1", ",")...),
		"a body shorter than its length":     request("POST", "/", "content-length", "5"),
		"a length where there is no content": get("/", "content-length", "5"),
	} {
		if head, err := convert(3, pairs...); err == nil {
			t.Errorf("%s: %q", name, head)
		}
	}
}

func TestConvertedHeads(t *testing.T) {
	for name, c := range map[string]struct {
		body  int64
		pairs []string
		want  string
	}{
		"without a body": {0, get("/a?b", "accept", "*/*"), "GET /a?b HTTP/1.1|Host: x|Accept: */*"},
		"an unknown body": {
			Unknown, request("POST", "/", "trailer", "a", "trailer", "b"),
			"POST / HTTP/1.1|Host: x|Trailer: a, b|Transfer-Encoding: chunked",
		},
		"a known body":    {3, request("POST", "/"), "POST / HTTP/1.1|Host: x|Content-Length: 3"},
		"a declared body": {Unknown, request("POST", "/", "content-length", "007"), "POST / HTTP/1.1|Host: x|Content-Length: 7"},
		"an empty POST":   {0, request("POST", "/"), "POST / HTTP/1.1|Host: x|Content-Length: 0"},
		"several cookies": {
			0, get("/", "cookie", "a=1", "x-long-name", "1", "cookie", "b=2"),
			"GET / HTTP/1.1|Host: x|X-Long-Name: 1|Cookie: a=1; b=2",
		},
		"host without authority":  {0, []string{":method", "GET", ":scheme", "https", ":path", "/", "host", "y"}, "GET / HTTP/1.1|Host: y"},
		"host with the same port": {0, get("/", "host", "X:443"), "GET / HTTP/1.1|Host: x"},
		"a WebSocket": {Unknown, []string{
			":method", "CONNECT", ":protocol", "websocket", ":scheme", "https", ":authority", "x", ":path", "/chat",
			"sec-websocket-key", "k", "sec-websocket-version", "13",
		},
			"GET /chat HTTP/1.1|Host: x|Sec-Websocket-Version: 13"},
	} {
		head, err := convert(c.body, c.pairs...)
		if got := strings.ReplaceAll(strings.TrimSuffix(head, "\r\n\r\n"), "\r\n", "|"); err != nil || got != c.want {
			t.Errorf("%s: %q, %v; want %q", name, got, err, c.want)
		}
	}
}

// A rejected request's head still determines the format of the error response.
func TestRejectedHeadHasAccept(t *testing.T) {
	head, err := convert(0, get("/", "accept", "application/json", "x-a", strings.Repeat("x", MaxSize))...)
	if err != http1.HeadTooLong || !strings.Contains(head, "Accept: application/json\r\n") || len(head) > 100 {
		t.Errorf("%.200q, %v", head, err)
	}
}

func TestTrailers(t *testing.T) {
	var request http1.Request
	if _, err := request.Parse([]byte("POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	finish := func(pairs ...string) (string, error) {
		var s Trailers
		for i := 0; i < len(pairs); i += 2 {
			AddTrailer(&s, pairs[i], pairs[i+1])
		}
		out, err := s.Finish(nil, &request.Head)
		return string(out), err
	}
	if out, err := finish(); out != "0\r\n\r\n" || err != nil {
		t.Errorf("without trailers: %q, %v", out, err)
	}
	if out, err := finish("x-a", "1", "x-b", "2"); out != "0\r\nx-a: 1\r\nx-b: 2\r\n\r\n" || err != nil {
		t.Errorf("%q, %v", out, err)
	}
	for name, value := range map[string]string{
		":path": "/b", "content-length": "5", "transfer-encoding": "chunked", "host": "other", "authorization": "x",
		"upgrade": "h2c", "X-A": "1", "x-a": "1\r\nx-b: 2", "x-b": strings.Repeat("x", http1.MaxTrailer),
	} {
		if out, err := finish(name, value); err == nil {
			t.Errorf("%s: %q", name, out)
		}
	}
}
