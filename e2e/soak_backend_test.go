package e2e

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/gorilla/websocket"
)

// Headers that describe a request and its desired response. The response echoes idField.
const (
	idField     = "X-Id"
	sizeField   = "X-Size"   // request body size; absent if there is no body
	wantField   = "X-Want"   // response body size
	delayField  = "X-Delay"  // response delay, as a time.Duration
	endField    = "X-End"    // trailer that holds a chunked message's ID
	chunksField = "X-Chunks" // the response is chunked
	slowField   = "X-Slow"   // the response body is sent in small pieces
	earlyField  = "X-Early"  // the response does not wait for the request body
)

// onePiece is the largest response body that a backend sends in one write. If the backend is killed, the node
// receives either all of such a response or none of it.
const onePiece = 1 << 10

// killableBackend is a backend that can be killed and restarted on the same port.
type killableBackend struct {
	s    *soak
	name string
	port int
	tls  *tls.Config // nil for plaintext

	mu     sync.Mutex // guards the fields below
	server *http.Server
	listen net.Listener
	conns  map[*killableConn]struct{} // nil while it is down
	ended  chan struct{}              // closed when server has stopped
}

// newKillableBackend starts a backend that ends with the test.
func newKillableBackend(s *soak, name string, config *tls.Config) *killableBackend {
	m := &killableBackend{s: s, name: name, port: freePort(s.t), tls: config}
	m.start()
	s.t.Cleanup(func() { m.kill(false) })
	return m
}

// killableConn is a connection that kill can close, also after an upgrade.
type killableConn struct {
	*net.TCPConn
	m *killableBackend
}

func (c *killableConn) Close() error {
	c.m.mu.Lock()
	delete(c.m.conns, c)
	c.m.mu.Unlock()
	return c.TCPConn.Close()
}

// killableListener records the connections of its backend.
type killableListener struct {
	net.Listener
	m *killableBackend
}

func (l killableListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &killableConn{nc.(*net.TCPConn), l.m}
	l.m.mu.Lock()
	defer l.m.mu.Unlock()
	if l.m.conns == nil { // killed in the meantime
		c.TCPConn.Close()
		return nil, net.ErrClosed
	}
	l.m.conns[c] = struct{}{}
	return c, nil
}

// start starts or restarts the backend, waiting for the port if another program has taken it.
func (m *killableBackend) start() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.conns != nil {
		return
	}
	var l net.Listener
	for deadline := time.Now().Add(patience); ; {
		var err error
		if l, err = net.Listen("tcp", local(m.port)); err == nil {
			break
		}
		if time.Now().After(deadline) {
			m.s.violation("backend %s cannot use its port again: %v", m.name, err)
			return
		}
		pause(context.Background(), pollEvery)
	}
	m.listen, m.conns, m.ended = l, map[*killableConn]struct{}{}, make(chan struct{})
	m.server = &http.Server{Handler: m, ReadHeaderTimeout: 2 * patience, ErrorLog: log.New(io.Discard, "", 0)}
	serving := net.Listener(killableListener{l, m})
	if m.tls != nil {
		serving = tls.NewListener(serving, m.tls)
	}
	server, ended := m.server, m.ended
	go func() {
		defer close(ended)
		server.Serve(serving)
	}()
}

// kill simulates a process exit: it closes the listener and all connections, with RST if abruptly is set.
func (m *killableBackend) kill(abruptly bool) {
	m.mu.Lock()
	conns, server, ended := m.conns, m.server, m.ended
	m.conns = nil
	if conns != nil {
		m.listen.Close()
	}
	m.mu.Unlock()
	if conns == nil {
		return
	}
	for c := range conns {
		if abruptly {
			c.SetLinger(0)
		}
		c.TCPConn.Close()
	}
	server.Close()
	<-ended
}

func (m *killableBackend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m.s.serving.Add(1)
	defer m.s.serving.Add(-1)
	id := r.Header.Get(idField)
	if _, cut := m.s.incomplete.Load(id); cut || id == "" {
		m.s.violation("backend %s received the request %q, whose head was incomplete: %s %s %v",
			m.name, id, r.Method, r.RequestURI, r.Header)
	}
	switch {
	case websocket.IsWebSocketUpgrade(r):
		m.echo(w, r)
	case r.URL.Path == "/events":
		m.stream(w, r, id)
	default:
		m.respond(w, r, id)
	}
}

// respond reads the request body and sends the response that the request describes.
func (m *killableBackend) respond(w http.ResponseWriter, r *http.Request, id string) {
	if r.Header.Get(earlyField) == "" && !m.receive(r, id) {
		panic(http.ErrAbortHandler)
	}
	if delay, err := time.ParseDuration(r.Header.Get(delayField)); err == nil && !pause(r.Context(), delay) {
		panic(http.ErrAbortHandler)
	}
	size, _ := strconv.Atoi(r.Header.Get(wantField))
	chunks := r.Header.Get(chunksField) != ""
	if size > onePiece || chunks {
		m.s.responding.Store(id, true)
	}
	h := w.Header()
	h.Set(idField, id)
	h.Set("Content-Type", "application/octet-stream")
	if chunks {
		h.Set("Trailer", endField)
	} else {
		h.Set("Content-Length", strconv.Itoa(size))
	}
	body := m.s.body(id, "down", size)
	if r.Header.Get(slowField) != "" {
		body = m.dribble(w, r, body)
	}
	if _, err := w.Write(body); err != nil {
		panic(http.ErrAbortHandler)
	}
	if chunks {
		h.Set(endField, id)
	}
}

// dribble sends the start of a body in small pieces and returns the rest.
func (m *killableBackend) dribble(w http.ResponseWriter, r *http.Request, body []byte) (rest []byte) {
	for range 10 {
		n := min(len(body), 1000)
		if _, err := w.Write(body[:n]); err != nil {
			panic(http.ErrAbortHandler)
		}
		body = body[n:]
		if http.NewResponseController(w).Flush() != nil || !pause(r.Context(), 10*time.Millisecond) {
			panic(http.ErrAbortHandler)
		}
	}
	return body
}

// receive reads a request body and reports whether it is complete. A body that ends normally must not be
// truncated.
func (m *killableBackend) receive(r *http.Request, id string) bool {
	size, err := strconv.Atoi(r.Header.Get(sizeField))
	if err != nil {
		size = 0
	}
	body := &comparison{want: m.s.body(id, "up", size)}
	_, err = io.Copy(body, r.Body)
	switch {
	case errors.Is(err, errWrongByte):
		m.s.violation("the body of request %s: %v", id, err)
		return false
	case err != nil:
		return false // the client or node has aborted
	}
	if missing := body.missing(); missing > 0 {
		m.s.violation("the body of request %s ended regularly, but %d of %d bytes are missing", id, missing, size)
	}
	if _, announced := r.Trailer[endField]; announced && r.Trailer.Get(endField) != id {
		m.s.violation("the trailer of request %s is %v", id, r.Trailer)
	}
	return true
}

// event returns event number n of a stream.
func event(id string, n int) string { return fmt.Sprintf("data: %s %d\n\n", id, n) }

// stream sends the requested number of events.
func (m *killableBackend) stream(w http.ResponseWriter, r *http.Request, id string) {
	w.Header().Set(idField, id)
	w.Header().Set("Content-Type", "text/event-stream")
	events, _ := strconv.Atoi(r.Header.Get(wantField))
	for n := range events {
		io.WriteString(w, event(id, n))
		if http.NewResponseController(w).Flush() != nil || !pause(r.Context(), 5*time.Millisecond) {
			panic(http.ErrAbortHandler)
		}
	}
}

// echo echoes every message.
func (m *killableBackend) echo(w http.ResponseWriter, r *http.Request) {
	upgrader := websocket.Upgrader{CheckOrigin: func(*http.Request) bool { return true }}
	conn, err := upgrader.Upgrade(w, r, http.Header{idField: {r.Header.Get(idField)}})
	if err != nil {
		return // Upgrade has sent an error response
	}
	defer conn.Close()
	for {
		kind, message, err := conn.ReadMessage()
		if err != nil {
			return
		}
		if conn.WriteMessage(kind, message) != nil {
			return
		}
	}
}

// body returns the body for a request (way "up") or response ("down"). Different IDs almost always yield
// different bodies.
func (s *soak) body(id, way string, size int) []byte {
	h := fnv.New64a()
	io.WriteString(h, id)
	io.WriteString(h, way)
	from := int(h.Sum64() % uint64(len(s.bytes)-size))
	return s.bytes[from : from+size]
}

var errWrongByte = errors.New("a wrong byte")

// comparison is a writer that compares the received bytes with the expected ones.
type comparison struct {
	want []byte
	have int
}

func (c *comparison) Write(p []byte) (int, error) {
	if len(p) > c.missing() {
		return 0, fmt.Errorf("%w: %d bytes too many", errWrongByte, len(p)-c.missing())
	}
	if !bytes.Equal(p, c.want[c.have:c.have+len(p)]) {
		return 0, fmt.Errorf("%w after byte %d of %d", errWrongByte, c.have, len(c.want))
	}
	c.have += len(p)
	return len(p), nil
}

func (c *comparison) missing() int { return len(c.want) - c.have }
