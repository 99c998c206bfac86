package e2e

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

// receivedRequest is a request as seen by a backend. Its JSON encoding is the backend's default response.
type receivedRequest struct {
	Backend    string
	Method     string
	URI        string
	Host       string
	Proto      string
	Header     http.Header
	TLS        bool
	ServerName string // from the TLS handshake
}

// backend is an upstream server in the test process.
type backend struct {
	name string
	port int
	// events supplies the values streamed by /events. Closing it ends the responses.
	events chan string
	// streaming is the number of responses that read from events. A response ends when the proxy closes its connection.
	streaming atomic.Int32
	// held receives a value for each request to /held. Those requests block until release is closed.
	held    chan struct{}
	release chan struct{}
	// closes receives the close codes of WebSocket clients.
	closes chan int

	mu       sync.Mutex // guards requests
	requests []receivedRequest
}

// newBackend starts a backend that stops when the test ends.
func newBackend(t *testing.T, name string) *backend {
	t.Helper()
	return startBackend(t, name, nil)
}

// newTLSBackend starts a backend that uses TLS.
func newTLSBackend(t *testing.T, name string, certificate tls.Certificate) *backend {
	t.Helper()
	return startBackend(t, name, &tls.Config{Certificates: []tls.Certificate{certificate}})
}

func startBackend(t *testing.T, name string, config *tls.Config) *backend {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	b := &backend{
		name: name, port: l.Addr().(*net.TCPAddr).Port,
		events: make(chan string), held: make(chan struct{}, 1000), release: make(chan struct{}), closes: make(chan int, 100),
	}
	if config != nil {
		l = tls.NewListener(l, config)
	}
	// Discard the log, which connect-only health checks and deliberately failed handshakes would flood.
	server := &http.Server{Handler: b, ReadHeaderTimeout: patience, ErrorLog: log.New(io.Discard, "", 0)}
	done := make(chan struct{})
	go func() {
		defer close(done)
		server.Serve(l)
	}()
	t.Cleanup(func() {
		server.Close()
		<-done
	})
	return b
}

func (b *backend) address() string { return local(b.port) }

// ServeHTTP dispatches on the path.
func (b *backend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/healthz" {
		return
	}
	s := b.record(r)
	switch {
	case websocket.IsWebSocketUpgrade(r):
		b.echo(w, r)
	case r.URL.Path == "/events":
		b.stream(w, r)
	case r.URL.Path == "/held":
		b.held <- struct{}{}
		select {
		case <-b.release:
			respond(w, s)
		case <-r.Context().Done():
		}
	case r.URL.Path == "/sum":
		sum := sha256.New()
		n, err := io.Copy(sum, r.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprintf(w, "%d %s", n, hex.EncodeToString(sum.Sum(nil)))
	case r.URL.Path == "/elsewhere":
		http.Redirect(w, r, fmt.Sprintf("http://%s/found?x=1", r.Host), http.StatusFound)
	default:
		respond(w, s)
	}
}

// respond replies with the request as the backend received it.
func respond(w http.ResponseWriter, s receivedRequest) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Backend", s.Backend)
	json.NewEncoder(w).Encode(s)
}

func (b *backend) record(r *http.Request) receivedRequest {
	s := receivedRequest{Backend: b.name, Method: r.Method, URI: r.RequestURI, Host: r.Host, Proto: r.Proto, Header: r.Header.Clone()}
	if r.TLS != nil {
		s.TLS, s.ServerName = true, r.TLS.ServerName
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests = append(b.requests, s)
	return s
}

func (b *backend) last(t *testing.T) receivedRequest {
	t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.requests) == 0 {
		t.Fatalf("backend %s has received no request", b.name)
	}
	return b.requests[len(b.requests)-1]
}

// awaitHeld waits until n more requests to /held have arrived.
func (b *backend) awaitHeld(t *testing.T, n int) {
	t.Helper()
	timeout := time.NewTimer(patience)
	defer timeout.Stop()
	for i := range n {
		select {
		case <-b.held:
		case <-timeout.C:
			t.Fatalf("of %d requests to /held, %d arrived", n, i)
		}
	}
}

// stream sends one event for each value of b.events.
func (b *backend) stream(w http.ResponseWriter, r *http.Request) {
	b.streaming.Add(1)
	defer b.streaming.Add(-1)
	w.Header().Set("Content-Type", "text/event-stream")
	flush := http.NewResponseController(w).Flush
	if flush() != nil {
		return
	}
	for {
		select {
		case event, more := <-b.events:
			if !more {
				return
			}
			fmt.Fprintf(w, "data: %s\n\n", event)
			if flush() != nil {
				return
			}
		case <-r.Context().Done():
			return
		}
	}
}

// echo echoes every message. It answers "ping me" with a ping and "close N" with a close frame with code N.
func (b *backend) echo(w http.ResponseWriter, r *http.Request) {
	upgrader := websocket.Upgrader{
		Subprotocols: []string{"chat.v1"}, EnableCompression: true, CheckOrigin: func(*http.Request) bool { return true },
	}
	conn, err := upgrader.Upgrade(w, r, http.Header{"X-Backend": {b.name}})
	if err != nil {
		return // Upgrade has sent an error response
	}
	defer conn.Close()
	for {
		kind, message, err := conn.ReadMessage()
		if closed, ok := errors.AsType[*websocket.CloseError](err); ok {
			b.closes <- closed.Code
		}
		if err != nil {
			return
		}
		code := 0
		switch {
		case string(message) == "ping me":
			err = conn.WriteControl(websocket.PingMessage, []byte("are you there"), time.Now().Add(patience))
		case scan(string(message), &code):
			err = conn.WriteControl(websocket.CloseMessage, websocket.FormatCloseMessage(code, "as you wish"), time.Now().Add(patience))
		default:
			err = conn.WriteMessage(kind, message)
		}
		if err != nil {
			return
		}
	}
}

func scan(message string, code *int) bool {
	n, err := fmt.Sscanf(message, "close %d", code)
	return n == 1 && err == nil
}

// These environment variables make the test binary run as a backend.
const (
	backendNameVariable    = "PYSERVE_E2E_BACKEND_NAME"
	backendAddressVariable = "PYSERVE_E2E_BACKEND_ADDRESS"
)

// backendProcess starts a backend in a child process, which a test can kill, and waits until it listens.
func backendProcess(t *testing.T, name string, port int) *process {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	p := launch(t, command{name: name, program: self, env: []string{
		backendNameVariable + "=" + name, backendAddressVariable + "=" + local(port),
	}})
	eventually(t, name+" listens", func() string {
		switch {
		case strings.Contains(p.stdout.String(), "listening"):
			return ""
		case p.hasEnded():
			t.Fatalf("%s ended: %s", name, p.stderr.String())
		}
		return "not yet"
	})
	return p
}

// serveAsBackend runs in the child process of backendProcess.
func serveAsBackend(name, address string) int {
	l, err := net.Listen("tcp", address)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	fmt.Println("listening")
	fmt.Fprintln(os.Stderr, http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Backend", name)
		fmt.Fprintln(w, name)
	})))
	return 1
}
