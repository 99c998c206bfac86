package listener

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

func serverConfig(t testing.TB, a *certtest.Authority) *tls.Config {
	t.Helper()
	return &tls.Config{Certificates: []tls.Certificate{a.Issue(t, "127.0.0.1").TLS}, NextProtos: []string{"h2", "http/1.1"}}
}

func staticTLS(c *tls.Config) func() *tls.Config { return func() *tls.Config { return c } }

func TestTLSIsChosenPerConnection(t *testing.T) {
	authority := certtest.New(t)
	config := serverConfig(t, authority)
	var now atomic.Pointer[tls.Config]
	l := startTestListener(t, Options{TLS: now.Load})
	send := newRequester(t, nodetest.Dial(t, l.Address()))
	if head := send(); strings.Contains(head, "Connection: close") {
		t.Errorf("%q", head)
	}
	now.Store(config)
	c, err := tls.Dial("tcp", l.Address(), &tls.Config{RootCAs: authority.Pool()})
	if err != nil {
		t.Fatal(err)
	}
	sendTLS := newRequester(t, c)
	if head := sendTLS(); strings.Contains(head, "Connection: close") {
		t.Errorf("%q", head)
	}
	// Existing connections still use plain HTTP, and close after the next response.
	if head := send(); !strings.Contains(head, "Connection: close") {
		t.Errorf("%q", head)
	}
	now.Store(nil)
	if response := get(t, l); !strings.Contains(response, "200 OK") {
		t.Errorf("%q", response)
	}
	if head := sendTLS(); !strings.Contains(head, "Connection: close") {
		t.Errorf("%q", head)
	}
	c.Close()
}

// newRequester returns a function that sends a request on c and returns the response head.
func newRequester(t *testing.T, c net.Conn) func() string {
	in := bufio.NewReader(c)
	return func() string {
		t.Helper()
		io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\n\r\n")
		head, err := nodetest.ReadHead(in)
		if err != nil {
			t.Fatal(err)
		}
		io.ReadFull(in, make([]byte, len("HTTP/1.1")))
		return head
	}
}

func TestALPNSelectsProtocol(t *testing.T) {
	authority := certtest.New(t)
	l := startTestListener(t, Options{TLS: staticTLS(serverConfig(t, authority)), ConnServer: &testServer{
		http1: func(conn net.Conn, tcp *socket.Conn, _ func() bool) bool {
			secure, ok := conn.(*tls.Conn)
			if !ok || secure.NetConn() != net.Conn(tcp) {
				t.Errorf("%T over %T", conn, tcp)
			}
			io.WriteString(conn, "one")
			return false
		},
		http2: func(conn *tls.Conn) { io.WriteString(conn, "two") },
	}})
	for protocols, want := range map[string]string{
		"h2": "two", "http/1.1": "one", "": "one", "spdy/3.1 h2": "two", "h2c http/1.1": "one",
	} {
		offer := strings.Fields(protocols)
		c, err := tls.Dial("tcp", l.Address(), &tls.Config{RootCAs: authority.Pool(), NextProtos: offer})
		if err != nil {
			t.Errorf("%q: %v", protocols, err)
			continue
		}
		if got, err := io.ReadAll(c); err != nil || string(got) != want {
			t.Errorf("%q: %q %v, want %q", protocols, got, err, want)
		}
		c.Close()
	}
}

func TestPlainConnectionIsSocket(t *testing.T) {
	l := startTestListener(t, Options{ConnServer: &testServer{http1: func(conn net.Conn, tcp *socket.Conn, _ func() bool) bool {
		if conn != net.Conn(tcp) {
			t.Errorf("%T over %T", conn, tcp)
		}
		io.WriteString(conn, "plain")
		return false
	}}})
	if got, err := io.ReadAll(nodetest.Dial(t, l.Address())); err != nil || string(got) != "plain" {
		t.Errorf("%q %v", got, err)
	}
}

func TestPlainHTTPOnTLSPort(t *testing.T) {
	l := startTestListener(t, Options{TLS: staticTLS(serverConfig(t, certtest.New(t)))})
	for _, method := range []string{"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"} {
		long := method + " / HTTP/1.1\r\nHost: x\r\nX: " + strings.Repeat("x", 20<<10) + "\r\n\r\n"
		c := nodetest.Dial(t, l.Address())
		io.WriteString(c, long)
		response, err := io.ReadAll(c) // a RST would cause an error
		head, body, _ := strings.Cut(string(response), "\r\n\r\n")
		if err != nil || !strings.HasPrefix(head, "HTTP/1.1 400 Bad Request\r\n") || len(body) != 48 ||
			body != "Client sent an HTTP request to an HTTPS server.\n" {
			t.Errorf("%s: %q %v", method, response, err)
		}
		c.Close()
	}
}

func TestUnexpectedProxyHeaderBeforeTLS(t *testing.T) {
	for _, header := range []string{"PROXY TCP4 192.0.2.7 10.0.0.1 4711 443\r\n", "\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c"} {
		var log logBuffer
		l := startTestListener(t, Options{TLS: staticTLS(serverConfig(t, certtest.New(t))), Logger: log.logger()})
		c := nodetest.Dial(t, l.Address())
		io.WriteString(c, header)
		io.ReadAll(c)
		if lines := log.lines("unexpected PROXY protocol header"); len(lines) != 1 || !strings.Contains(lines[0], "proxy=127.0.0.1") {
			t.Errorf("%q: %q", header, lines)
		}
	}
}

func TestFailedHandshakeIsLoggedAtDebug(t *testing.T) {
	var log logBuffer
	l := startTestListener(t, Options{TLS: staticTLS(serverConfig(t, certtest.New(t))), Logger: log.logger()})
	c := nodetest.Dial(t, l.Address())
	io.WriteString(c, "\x00\x01\x02\x03\x04 nonsense")
	if response, _ := io.ReadAll(c); strings.Contains(string(response), "HTTP") {
		t.Errorf("%q", response)
	}
	if lines := log.lines("TLS handshake failed"); len(lines) != 1 || !strings.Contains(lines[0], "level=DEBUG") {
		t.Errorf("%q", lines)
	}
}

func TestHandshakeTimeout(t *testing.T) {
	l := startTestListener(t, Options{TLS: staticTLS(serverConfig(t, certtest.New(t))), HandshakeTimeout: 10 * time.Millisecond})
	c := nodetest.Dial(t, l.Address())
	io.WriteString(c, "\x16\x03\x01")
	// On a busy machine the timeout may expire before the client writes, which then resets the connection.
	if _, err := io.ReadAll(c); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error(err)
	}
}

// The deadline must not apply to the connection after the handshake.
func TestHandshakeDeadlineIsReset(t *testing.T) {
	t.Parallel()
	authority := certtest.New(t)
	deadline := 2 * time.Second // enough for a handshake on a busy machine
	l := startTestListener(t, Options{TLS: staticTLS(serverConfig(t, authority)), HandshakeTimeout: deadline, ConnServer: &testServer{
		http1: func(conn net.Conn, _ *socket.Conn, _ func() bool) bool {
			timer := time.NewTimer(deadline) // fires after the handshake deadline
			defer timer.Stop()
			<-timer.C
			io.Copy(conn, io.LimitReader(conn, 4))
			return false
		},
	}})
	c, err := tls.Dial("tcp", l.Address(), &tls.Config{RootCAs: authority.Pool()})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	io.WriteString(c, "echo")
	if got, err := io.ReadAll(c); err != nil || string(got) != "echo" {
		t.Errorf("%q %v", got, err)
	}
}
