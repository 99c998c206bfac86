package grpcweb

import (
	"encoding/base64"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// lines joins lines as in a head.
func lines(l ...string) string { return strings.Join(l, "\r\n") + "\r\n" }

// parseRequest returns the parsed head of a message.
func parseRequest(t testing.TB, text string) *http1.Request {
	t.Helper()
	r := &http1.Request{}
	if n, err := r.Parse([]byte(text)); n == 0 || err != nil {
		t.Fatalf("parse %q: %d, %v", text, n, err)
	}
	return r
}

// translateRequest translates a request that arrives in pieces of the given size.
func translateRequest(text string, p Protocol, piece int) (string, error) {
	q, out := request{protocol: p}, []byte(nil)
	for len(text) > 0 {
		var err error
		n := min(piece, len(text))
		if out, err = q.translate(out, []byte(text[:n])); err != nil {
			return string(out), err
		}
		text = text[n:]
	}
	return string(out), nil
}

const message = "\x00\x00\x00\x00\x03abc"

func TestRequests(t *testing.T) {
	for name, c := range map[string]struct{ in, want string }{
		"gRPC-Web": {
			lines("POST /a.B/C HTTP/1.1", "Host: x", "Content-Type: application/grpc-web+proto",
				"Accept: application/grpc-web+proto", "X-Grpc-Web: 1",
				"Accept-Encoding: gzip", "Grpc-Timeout: 1S", "X-Own: 1", "Content-Length: 8", "") + message,
			lines("POST /a.B/C HTTP/1.1", "Host: x", "Grpc-Timeout: 1S", "X-Own: 1", "Content-Type: application/grpc+proto",
				"TE: trailers", "Connection: TE",
				"Content-Length: 8", "") + message,
		},
		"gRPC-Web in chunks": {
			lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/grpc-web", "Transfer-Encoding: chunked", "") +
				"8\r\n" + message + "\r\n0\r\n\r\n",
			lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/grpc",
				"TE: trailers", "Connection: TE", "Transfer-Encoding: chunked", "") + "8\r\n" + message + "\r\n0\r\n\r\n",
		},
		"gRPC-Web without a body": {
			lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/grpc-web-text", ""),
			lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/grpc",
				"TE: trailers", "Connection: TE", "Content-Length: 0", ""),
		},
		"unary": {
			lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/json; charset=utf-8",
				"Connect-Protocol-Version: 1", "Connect-Timeout-Ms: 250",
				"Accept-Encoding: gzip;q=1.0, br;q=0, *;q=0.5, zstd", "Content-Length: 2", "") + "{}",
			lines("POST / HTTP/1.1", "Host: x", "Grpc-Timeout: 250m", "Grpc-Accept-Encoding: gzip,zstd",
				"Content-Type: application/grpc+json", "TE: trailers", "Connection: TE",
				"Content-Length: 7", "") + "\x00\x00\x00\x00\x02{}",
		},
		"unary, compressed": {
			lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/proto",
				"Content-Encoding: gzip", "Content-Length: 2", "") + "zz",
			lines("POST / HTTP/1.1", "Host: x", "Grpc-Encoding: gzip", "Content-Type: application/grpc+proto",
				"TE: trailers", "Connection: TE", "Content-Length: 7", "") + "\x01\x00\x00\x00\x02zz",
		},
		"unary, empty": {
			lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/proto", "Content-Length: 0", ""),
			lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/grpc+proto",
				"TE: trailers", "Connection: TE", "Content-Length: 5", "") + "\x00\x00\x00\x00\x00",
		},
		"stream": {
			lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/connect+proto",
				"Connect-Content-Encoding: gzip", "Connect-Accept-Encoding: gzip",
				"Connect-Timeout-Ms: 9999999999", "Accept-Encoding: identity", "Content-Length: 8", "") + message,
			lines("POST / HTTP/1.1", "Host: x", "Grpc-Encoding: gzip", "Grpc-Accept-Encoding: gzip",
				"Grpc-Timeout: 10000000S", "Content-Type: application/grpc+proto",
				"TE: trailers", "Connection: TE", "Content-Length: 8", "") + message,
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := Of(parseRequest(t, c.in))
			for _, piece := range []int{1, 7, 1 << 20} {
				if got, err := translateRequest(c.in, p, piece); err != nil || got != c.want {
					t.Fatalf("in pieces of %d, %v:\n%q, want\n%q", piece, err, got, c.want)
				}
			}
		})
	}
}

func TestTextRequests(t *testing.T) {
	data := strings.Repeat(message, 50)
	apart := base64.StdEncoding.EncodeToString([]byte(data[:7])) + base64.StdEncoding.EncodeToString([]byte(data[7:]))
	for name, c := range map[string]struct {
		text string
		err  error
	}{
		"padded":                 {base64.StdEncoding.EncodeToString([]byte(data)), nil},
		"without padding":        {base64.RawStdEncoding.EncodeToString([]byte(data)), nil},
		"messages by themselves": {apart, nil}, "not base64": {"AAAA!AAA", errBase64}, "incomplete": {"AAAAA", errBase64},
		"for URLs": {"__--", errBase64}, "padding alone": {"====", errBase64},
	} {
		t.Run(name, func(t *testing.T) {
			head := lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/grpc-web-text", "Transfer-Encoding: chunked", "")
			in := head + string(appendChunk(nil, []byte(c.text[:3]))) + string(appendChunk(nil, []byte(c.text[3:]))) + "0\r\n\r\n"
			for _, piece := range []int{1, 7, 1 << 20} {
				got, err := translateRequest(in, WebText, piece)
				if !errors.Is(err, c.err) {
					t.Fatalf("in pieces of %d: %v, want %v", piece, err, c.err)
				}
				if err == nil && readBody(t, got) != data {
					t.Errorf("in pieces of %d: %q", piece, got)
				}
			}
		})
	}
}

// readBody returns the body of a request.
func readBody(t testing.TB, text string) (data string) {
	t.Helper()
	var r http1.Request
	n, err := r.Parse([]byte(text))
	if err != nil || n == 0 {
		t.Fatalf("%q is no request: %v", text, err)
	}
	var body http1.Body
	body.Reset(&r.Head)
	for rest := []byte(text[n:]); !body.Done(); {
		piece, n, err := body.Next(rest)
		if err != nil || n == 0 {
			t.Fatalf("the body of %q is invalid: %v", text, err)
		}
		data, rest = data+string(piece), rest[n:]
	}
	return data
}

func TestOtherRequestsAreNotTranslated(t *testing.T) {
	for _, head := range []string{
		"GET / HTTP/1.1\r\nHost: x\r\nContent-Type: application/grpc-web\r\n\r\n", "POST / HTTP/1.1\r\nHost: x\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: application/grpc+proto\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: text/plain\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: application/connect\r\n\r\n",
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: application/grpc-website\r\n\r\n",
	} {
		if p := Of(parseRequest(t, head)); p != None {
			t.Errorf("%q: protocol %d", head, p)
		}
	}
	if !IsGet(parseRequest(t, "GET /a.B/C?message=&encoding=json&connect=v1 HTTP/1.1\r\nHost: x\r\n\r\n")) {
		t.Error("a Connect call with GET is not recognized")
	}
}

func TestTimeout(t *testing.T) {
	for _, c := range []struct {
		protocol Protocol
		field    string
		want     time.Duration
		ok       bool
	}{
		{Unary, "Connect-Timeout-Ms: 250", 250 * time.Millisecond, true},
		{Stream, "Connect-Timeout-Ms: 0", 0, true}, {Unary, "Connect-Timeout-Ms: 1s", 0, false},
		{Unary, "Grpc-Timeout: 5S", 0, false}, {Web, "Grpc-Timeout: 5S", 5 * time.Second, true},
		{WebText, "Grpc-Timeout: 99999999H", 0, false},
		{Web, "Grpc-Timeout: 5", 0, false}, {Web, "Grpc-Timeout: S", 0, false},
		{Web, "Grpc-Timeout: 123456789m", 0, false}, {Web, "Connect-Timeout-Ms: 5", 0, false},
	} {
		r := parseRequest(t, "POST / HTTP/1.1\r\nHost: x\r\n"+c.field+"\r\n\r\n")
		if got, ok := Timeout(r, c.protocol); got != c.want || ok != c.ok {
			t.Errorf("protocol %d, %s: %v %t", c.protocol, c.field, got, ok)
		}
	}
}

func TestMissingTimeoutDoesNotAllocate(t *testing.T) {
	r := parseRequest(t, "POST / HTTP/1.1\r\nHost: x\r\n\r\n")
	if n := testing.AllocsPerRun(10, func() { Timeout(r, Web) }); n > 0 {
		t.Errorf("%v allocations, want 0", n)
	}
}

func TestCheck(t *testing.T) {
	for field, refused := range map[string]bool{
		"Connect-Protocol-Version: 1": false, "Connect-Protocol-Version: 2": true,
		"Connect-Timeout-Ms: 0": false, "Connect-Timeout-Ms: -1": true,
		"Connect-Timeout-Ms: 12345678901": true, "Connect-Timeout-Ms: ": true,
		"Content-Length: 4294967295": false, "Content-Length: 4294967296": true,
	} {
		r := parseRequest(t, "POST / HTTP/1.1\r\nHost: x\r\n"+field+"\r\n\r\n")
		if got := Check(r, Unary); (got != "") != refused {
			t.Errorf("%s: %q", field, got)
		}
	}
}

func TestForwardedTimeoutDoesNotEndEarly(t *testing.T) {
	for left, want := range map[time.Duration]string{18300 * time.Microsecond: ": 19m", 20 * time.Millisecond: ": 20m", 0: ": 1m"} {
		if got := string(AppendTimeout(nil, Web, left)); !strings.Contains(got, want) {
			t.Errorf("AppendTimeout(%v) = %q, want %q in it", left, got, want)
		}
	}
}

func TestEmptyUnaryBodyIsNotCompressed(t *testing.T) {
	text := lines("POST / HTTP/1.1", "Host: x", "Content-Type: application/proto",
		"Content-Encoding: gzip", "Content-Length: 0", "")
	got, err := translateRequest(text, Unary, len(text))
	if want := framed(0, ""); err != nil || !strings.HasSuffix(got, want) {
		t.Errorf("got %q, %v; want the body %q", got, err, want)
	}
}
