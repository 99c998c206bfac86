package proxytest

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Within returns s with the given timeouts.
func Within(timeouts *resourcev1.Timeouts, s Site) Site {
	s.Route.Timeouts = timeouts
	return s
}

func Seconds(d time.Duration) *durationpb.Duration { return durationpb.New(d) }

// Wire is a connection on which a test reads and writes raw HTTP/1.
type Wire struct {
	net.Conn
	t  testing.TB
	In *bufio.Reader
}

func NewWire(t testing.TB, c net.Conn) *Wire { return &Wire{Conn: c, t: t, In: bufio.NewReader(c)} }

// Connect opens a client connection to p.
func Connect(t testing.TB, p *Proxy) *Wire {
	t.Helper()
	return NewWire(t, nodetest.Dial(t, p.Address))
}

// ConnectTLS opens a client connection to p over TLS.
func ConnectTLS(t testing.TB, p *Proxy, config *tls.Config) *Wire {
	t.Helper()
	return NewWire(t, tls.Client(nodetest.Dial(t, p.Address), config))
}

// Secure returns TLS configs for the proxy and for a client that trusts it.
func Secure(t testing.TB) (front, client *tls.Config) {
	t.Helper()
	authority := certtest.New(t)
	front = &tls.Config{Certificates: []tls.Certificate{authority.Issue(t, "127.0.0.1").TLS}, NextProtos: []string{"http/1.1"}}
	return front, &tls.Config{RootCAs: authority.Pool(), ServerName: "127.0.0.1"}
}

// Send writes text, failing the test on error.
func (w *Wire) Send(text string) {
	w.t.Helper()
	if _, err := io.WriteString(w, text); err != nil {
		w.t.Fatalf("send %.60q: %v", text, err)
	}
}

// Head reads the next message head and checks that it has the given prefix.
func (w *Wire) Head(begin string) string {
	w.t.Helper()
	head, err := nodetest.ReadHead(w.In)
	if err != nil || !strings.HasPrefix(head, begin) {
		w.t.Fatalf("got head %q, error %v; want prefix %q", head, err, begin)
	}
	return head
}

// ReadString returns the next n bytes.
func (w *Wire) ReadString(n int) string {
	w.t.Helper()
	b := make([]byte, n)
	if got, err := io.ReadFull(w.In, b); err != nil {
		w.t.Fatalf("read %q, then got error %v", b[:got], err)
	}
	return string(b)
}

// ReadResponse uses net/http to read a complete response to a request with the given method.
func (w *Wire) ReadResponse(method string) (*http.Response, string, error) {
	res, err := http.ReadResponse(w.In, &http.Request{Method: method})
	if err != nil {
		return nil, "", err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	return res, string(body), err
}

// Want reads a response and checks its status and body.
func (w *Wire) Want(method string, status int, body string) *http.Response {
	w.t.Helper()
	res, got, err := w.ReadResponse(method)
	if err != nil || res.StatusCode != status || got != body {
		w.t.Fatalf("got response %v, body %q, error %v; want %d %q", res, got, err, status, body)
	}
	return res
}

// Ended checks that the connection is closed or reset without further data.
func (w *Wire) Ended() {
	w.t.Helper()
	rest, err := io.ReadAll(w.In)
	if len(rest) > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		w.t.Errorf("got %q, error %v; want a closed connection", rest, err)
	}
}

// RawGet returns a GET request for path.
func RawGet(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: x\r\n\r\n" }

// Sized returns a 200 response with a Content-Length header and the given body.
func Sized(body string) string {
	return fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
}

// Mirror starts a backend that responds with "METHOD target body", followed by the value of the trailer X-T, if any.
func Mirror(t testing.TB) *nodetest.RawBackend {
	t.Helper()
	return nodetest.NewRawBackend(t, func(c net.Conn) {
		in := bufio.NewReader(c)
		for {
			r, err := http.ReadRequest(in)
			if err != nil {
				return
			}
			body, err := io.ReadAll(r.Body)
			if err != nil {
				return
			}
			text := strings.TrimSpace(r.Method + " " + r.RequestURI + " " + string(body) + " " + r.Trailer.Get("X-T"))
			if _, err := io.WriteString(c, Sized(text)); err != nil {
				return
			}
		}
	})
}

// Step serves one connection of a scripted backend.
type Step func(*Wire)

// Scripted starts a backend that serves its first connection with the first step, and so on. The last step
// also serves all later connections. The returned function counts connections. Steps run on the backend's
// goroutine and must not end the test.
func Scripted(t testing.TB, conns ...Step) (*nodetest.RawBackend, func() int) {
	t.Helper()
	turn := make(chan int, 1)
	turn <- 0
	b := nodetest.NewRawBackend(t, func(c net.Conn) {
		n := <-turn
		turn <- n + 1
		conns[min(n, len(conns)-1)](NewWire(t, c))
	})
	return b, func() int {
		n := <-turn
		turn <- n
		return n
	}
}

// Request reads a request and returns it with its body. The boolean result is false if the request is invalid or
// incomplete.
func (w *Wire) Request() (*http.Request, string, bool) {
	r, err := http.ReadRequest(w.In)
	if err != nil {
		return nil, "", false
	}
	body, err := io.ReadAll(r.Body)
	return r, string(body), err == nil
}

// Serve returns a step that responds to each request with answer until the connection closes.
func Serve(answer string) Step {
	return func(w *Wire) {
		for {
			if _, _, ok := w.Request(); !ok {
				return
			}
			io.WriteString(w, answer)
		}
	}
}

// SendPieces writes text in many writes of random sizes if atRandom is set, and in a single write otherwise.
func SendPieces(w *Wire, text string, atRandom bool) {
	random := rand.New(rand.NewPCG(1, 2))
	for len(text) > 0 {
		n := len(text)
		if atRandom {
			n = min(n, 1+random.IntN(700))
		}
		if _, err := w.Write([]byte(text[:n])); err != nil {
			w.t.Error(err)
			return
		}
		text = text[n:]
	}
}

// Incompressible returns size pseudorandom bytes, which depend only on seed.
func Incompressible(seed byte, size int) string {
	b := make([]byte, size)
	rand.NewChaCha8([32]byte{seed}).Read(b)
	return string(b)
}

// Chunk returns body as one chunk.
func Chunk(body string) string { return fmt.Sprintf("%x\r\n%s\r\n", len(body), body) }

const LargeSize = 1 << 20

// Reset closes the connection with a TCP reset.
func (w *Wire) Reset() {
	w.Conn.(*net.TCPConn).SetLinger(0)
	w.Close()
}

// Echoed sends body while reading the response, and checks that the response echoes it.
func (w *Wire) Echoed(body string) error {
	sent := make(chan error, 1)
	go func() {
		_, err := fmt.Fprintf(w, "PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		sent <- err
	}()
	res, got, err := w.ReadResponse("PUT")
	if err == nil && (got != body || res.Close) {
		err = fmt.Errorf("received %d bytes, want %d; Connection: close is %t", len(got), len(body), res.Close)
	}
	return errors.Join(err, <-sent)
}

// AbortConn closes the connection, with a RST if reset is set.
func AbortConn(w *Wire, reset bool) {
	if reset {
		w.Conn.(*net.TCPConn).SetLinger(0)
	}
	w.Close()
}

// InvalidResponses holds malformed responses, each named after the violated RFC section or a CVE.
var InvalidResponses = map[string]string{
	"empty":                                   "",
	"incomplete status line":                  "HTTP/1.1 20",
	"incomplete head":                         "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n",
	"9112-4 invalid status line":              "nonsense\r\n\r\n",
	"9112-4 HTTP/0.9":                         "<html></html>",
	"9112-4 HTTP/2":                           "HTTP/2.0 200 OK\r\nContent-Length: 0\r\n\r\n",
	"9112-4 status of four digits":            "HTTP/1.1 2000 OK\r\nContent-Length: 0\r\n\r\n",
	"9112-4 CR in the reason":                 "HTTP/1.1 200 O\rK\r\nContent-Length: 0\r\n\r\n",
	"9112-6.3 length and chunks":              "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
	"9112-6.3 chunks and a length of 0":       "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 0\r\n\r\n0\r\n\r\n",
	"9112-6.3 two lengths":                    "HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\nabcdef",
	"9110-8.6 two lengths in a list":          "HTTP/1.1 200 OK\r\nContent-Length: 5, 6\r\n\r\nabcdef",
	"9110-8.6 signed length":                  "HTTP/1.1 200 OK\r\nContent-Length: +5\r\n\r\nabcde",
	"9110-8.6 negative length":                "HTTP/1.1 200 OK\r\nContent-Length: -5\r\n\r\nabcde",
	"9110-8.6 length in hexadecimal":          "HTTP/1.1 200 OK\r\nContent-Length: 0x5\r\n\r\nabcde",
	"9110-8.6 length of 2^64+5":               "HTTP/1.1 200 OK\r\nContent-Length: 18446744073709551621\r\n\r\nabcde",
	"9112-6.1 unknown coding":                 "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\nabcde",
	"9112-6.1 coding similar to chunked":      "HTTP/1.1 200 OK\r\nTransfer-Encoding: xchunked\r\n\r\n0\r\n\r\n",
	"9112-6.1 quoted coding":                  "HTTP/1.1 200 OK\r\nTransfer-Encoding: \"chunked\"\r\n\r\n0\r\n\r\n",
	"9112-6.1 vertical tab before the coding": "HTTP/1.1 200 OK\r\nTransfer-Encoding:\vchunked\r\n\r\n0\r\n\r\n",
	"9112-6.1 two codings": "HTTP/1.1 200 OK\r\n" +
		"Transfer-Encoding: chunked\r\nTransfer-Encoding: identity\r\n\r\n0\r\n\r\n",
	"9112-6.1 chunked twice":                        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked, chunked\r\n\r\n0\r\n\r\n",
	"9112-6.1 chunks in HTTP/1.0":                   "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
	"9112-5.1 space before the colon of the coding": "HTTP/1.1 200 OK\r\nTransfer-Encoding : chunked\r\n\r\n0\r\n\r\n",
	"9112-2.2 bare CR":                              "HTTP/1.1 200 OK\r\nX: a\rSet-Cookie: evil=1\r\nContent-Length: 0\r\n\r\n",
	"9112-5.2 folded line":                          "HTTP/1.1 200 OK\r\nX: a\r\n b\r\nContent-Length: 0\r\n\r\n",
	"9112-5.1 space before the colon":               "HTTP/1.1 200 OK\r\nContent-Length : 5\r\n\r\nabcde",
	"9110-5.1 invalid field name":                   "HTTP/1.1 200 OK\r\nX\x00: a\r\nContent-Length: 0\r\n\r\n",
	"9110-5.5 NUL":                                  "HTTP/1.1 200 OK\r\nX: a\x00b\r\nContent-Length: 0\r\n\r\n",
	"9110-15.2 103 with a body": "HTTP/1.1 103 Early Hints\r\nContent-Length: 3\r\n\r\n" +
		"abcHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
	"9110-15.2.2 101 without an upgrade request": "HTTP/1.1 101 Switching Protocols\r\n" +
		"Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
	"9110-15.2.2 101 without Upgrade":   "HTTP/1.1 101 Switching Protocols\r\n\r\n",
	"9112-7.1 invalid first chunk size": "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
	"9112-7.1 signed chunk size":        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n+3\r\nabc\r\n0\r\n\r\n",
	"9112-7.1 chunk size with 0x":       "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0x3\r\nabc\r\n0\r\n\r\n",
	"9112-7.1 chunk size of 2^64+3": "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" +
		"10000000000000003\r\nabc\r\n0\r\n\r\n",
	"CVE-2025-22871 bare LF after the chunk size": "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\nabc\r\n0\r\n\r\n",
	"9112-7.1.1 bare LF in a chunk extension":     "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3;a\nabc\r\n0\r\n\r\n",
}
