package e2e

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

// newClient returns a client that has its own connection pool and does not follow redirects. config is used
// for https.
func newClient(t *testing.T, config *tls.Config, http2 bool) *http.Client {
	t.Helper()
	// Cloned, because net/http adds the offered protocols to the configuration.
	transport := &http.Transport{DisableCompression: true, TLSClientConfig: config.Clone(), ForceAttemptHTTP2: http2}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{
		Transport: transport, Timeout: 2 * patience,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// reply is a complete response.
type reply struct {
	status int
	header http.Header
	body   string
	proto  string
}

// received returns the request as seen by the backend. It fails the test unless the response is a 200 from a
// backend.
func (r reply) received(t *testing.T) receivedRequest {
	t.Helper()
	var s receivedRequest
	if r.status != http.StatusOK {
		t.Fatalf("status %d: %s", r.status, r.body)
	}
	if err := json.Unmarshal([]byte(r.body), &s); err != nil {
		t.Fatalf("the response is not from a backend: %v: %s", err, r.body)
	}
	return s
}

// get sends a GET request. headers holds alternating names and values; Host sets the request's Host.
func get(t *testing.T, client *http.Client, url string, headers ...string) reply {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	for pair := range slices.Chunk(headers, 2) {
		if pair[0] == "Host" {
			request.Host = pair[1]
			continue
		}
		request.Header.Add(pair[0], pair[1])
	}
	return do(t, client, request)
}

func do(t *testing.T, client *http.Client, request *http.Request) reply {
	t.Helper()
	response, err := client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatalf("%s %s: read the response: %v", request.Method, request.URL, err)
	}
	return reply{response.StatusCode, response.Header, string(body), response.Proto}
}

// dialWebSocket opens a WebSocket that is closed when the test ends. Each read and write times out after
// patience.
func dialWebSocket(t *testing.T, url string, config *tls.Config) *websocket.Conn {
	t.Helper()
	dialer := websocket.Dialer{
		HandshakeTimeout: patience, TLSClientConfig: config, Subprotocols: []string{"chat.v2", "chat.v1"}, EnableCompression: true,
		NetDialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			return &timedConn{conn}, err
		},
	}
	conn, response, err := dialer.DialContext(t.Context(), url, nil)
	if err != nil {
		if response != nil {
			err = fmt.Errorf("%w: status %s", err, response.Status)
		}
		t.Fatalf("WebSocket %s: %v", url, err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// timedConn resets the deadline on each read and write, so that a connection can outlive patience.
type timedConn struct{ net.Conn }

func (c *timedConn) Read(p []byte) (int, error) {
	c.SetReadDeadline(time.Now().Add(patience))
	return c.Conn.Read(p)
}

func (c *timedConn) Write(p []byte) (int, error) {
	c.SetWriteDeadline(time.Now().Add(patience))
	return c.Conn.Write(p)
}

// load sends GET requests sequentially on each of several persistent connections. Any result other than a 200
// counts as a failure; requests are never retried.
type load struct {
	path   string
	budget atomic.Int64 // remaining requests
	sent   atomic.Int64
	good   atomic.Int64
	// untilClosed stops a worker when the node announces that it will close the connection.
	untilClosed atomic.Bool
	stopped     chan struct{}
	once        sync.Once
	workers     sync.WaitGroup

	mu       sync.Mutex // guards the fields below
	failed   int
	failures []string       // the first few
	backends map[string]int // number of responses by X-Backend
}

// startLoad sends requests for path to the addresses, with the given number of workers for each. It stops after most
// requests or, if most is 0, when finish is called.
func startLoad(t *testing.T, addresses []string, path string, workers int, most int64) *load {
	t.Helper()
	l := &load{path: path, stopped: make(chan struct{}), backends: map[string]int{}}
	if most == 0 {
		most = 1 << 40
	}
	l.budget.Store(most)
	for _, address := range addresses {
		for range workers {
			l.workers.Go(func() { l.work(address) })
		}
	}
	t.Cleanup(l.stop)
	return l
}

func (l *load) stop() {
	l.once.Do(func() { close(l.stopped) })
	l.workers.Wait()
}

// reaches waits for n more successful responses. There is no overall timeout, but each must arrive within
// patience.
func (l *load) reaches(t *testing.T, n int64) {
	t.Helper()
	goal := l.good.Load() + n
	for have := l.good.Load(); have < goal; have = l.good.Load() {
		eventually(t, "the load gets another response", func() string {
			if l.good.Load() == have {
				return fmt.Sprintf("%d of %d are missing; failures: %v", goal-have, n, l.problems())
			}
			return ""
		})
	}
}

// finish waits until all requests are sent, or stops an unlimited load, and checks that no request failed.
func (l *load) finish(t *testing.T) {
	t.Helper()
	if l.budget.Load() > 1<<30 {
		l.once.Do(func() { close(l.stopped) })
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		l.workers.Wait()
	}()
	for running := true; running; {
		sent := l.sent.Load()
		select {
		case <-done:
			running = false
		case <-time.After(2 * patience):
			if l.sent.Load() == sent {
				t.Fatalf("the load makes no progress: %d of %d requests succeeded", l.good.Load(), sent)
			}
		}
	}
	if problems := l.problems(); problems != nil || l.good.Load() != l.sent.Load() {
		t.Errorf("%d of %d requests failed: %v", l.sent.Load()-l.good.Load(), l.sent.Load(), problems)
	}
}

func (l *load) problems() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.failures)
}

// responsesFrom returns the number of responses from a backend.
func (l *load) responsesFrom(name string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.backends[name]
}

func (l *load) work(address string) {
	var conn net.Conn
	var reader *bufio.Reader
	defer func() {
		if conn != nil {
			conn.Close()
		}
	}()
	for l.budget.Add(-1) >= 0 {
		select {
		case <-l.stopped:
			return
		default:
		}
		l.sent.Add(1)
		if conn == nil {
			var err error
			if conn, err = net.DialTimeout("tcp", address, patience); err != nil {
				l.fail(address, err)
				conn = nil
				continue
			}
			reader = bufio.NewReader(conn)
		}
		closes, err := l.exchange(conn, reader, address)
		if err != nil {
			l.fail(address, err)
		} else {
			l.good.Add(1)
		}
		if err != nil || closes {
			conn.Close()
			conn = nil
		}
		if closes && l.untilClosed.Load() {
			return
		}
	}
}

// exchange sends one request and reads its response. closes reports whether the node closes the connection afterwards.
func (l *load) exchange(conn net.Conn, reader *bufio.Reader, address string) (closes bool, err error) {
	conn.SetDeadline(time.Now().Add(patience))
	if _, err := fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: %s\r\n\r\n", l.path, address); err != nil {
		return true, err
	}
	response, err := http.ReadResponse(reader, nil)
	if err != nil {
		return true, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return true, err
	}
	if response.StatusCode != http.StatusOK {
		return response.Close, fmt.Errorf("status %d: %s", response.StatusCode, body)
	}
	l.mu.Lock()
	l.backends[response.Header.Get("X-Backend")]++
	l.mu.Unlock()
	return response.Close, nil
}

func (l *load) fail(address string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed++; len(l.failures) < 5 {
		l.failures = append(l.failures, fmt.Sprintf("%s: %v", address, err))
	}
}
