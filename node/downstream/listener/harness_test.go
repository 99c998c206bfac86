package listener

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// testServer is a minimal ConnServer. Unlike the real one, it does not close idle connections after a second.
type testServer struct {
	// http1 serves an HTTP/1 connection and reports whether it was handed over. If nil, the default responder
	// is used.
	http1 func(conn net.Conn, tcp *socket.Conn, mustClose func() bool) (handedOver bool)
	// http2 serves an HTTP/2 connection. If nil, the connection is closed.
	http2 func(conn *tls.Conn)

	idle bool // all connections count as idle

	// clients, if non-nil, receives each connection's client address.
	clients chan netip.Addr

	mu         sync.Mutex // guards the fields below
	conns      map[net.Conn]struct{}
	draining   bool
	closed     bool
	drainCalls int
	goAways    int
	idleScans  int           // calls of CloseIdle
	changed    chan struct{} // closed and replaced at each change
}

func (server *testServer) change(do func()) {
	server.mu.Lock()
	defer server.mu.Unlock()
	do()
	if server.changed != nil {
		close(server.changed)
	}
	server.changed = make(chan struct{})
}

func (server *testServer) add(conn net.Conn) {
	server.change(func() {
		if server.conns == nil {
			server.conns = make(map[net.Conn]struct{})
		}
		server.conns[conn] = struct{}{}
		if server.closed {
			conn.Close()
		}
	})
}

func (server *testServer) exit(conn net.Conn) { server.change(func() { delete(server.conns, conn) }) }

func (server *testServer) Serve(conn net.Conn, tcp *socket.Conn, client netip.Addr, mustClose func() bool) func() bool {
	server.add(conn)
	defer server.exit(conn)
	if server.clients != nil {
		server.clients <- client
	}
	if server.http1 == nil {
		server.response(conn, mustClose)
	} else if server.http1(conn, tcp, mustClose) {
		return nil
	}
	conn.Close()
	return nil
}

func (server *testServer) ServeHTTP2(conn *tls.Conn, _ netip.Addr, _ func() bool) {
	server.add(conn)
	defer server.exit(conn)
	if server.http2 != nil {
		server.http2(conn)
	}
	conn.Close()
}

// response responds to each request with its protocol until the connection must close.
func (server *testServer) response(conn net.Conn, mustClose func() bool) {
	in := bufio.NewReader(conn)
	for {
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		last := r.Close || mustClose() || server.isDraining()
		header := ""
		if last {
			header = "Connection: close\r\n"
		}
		fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n%s\r\n%s", len(r.Proto), header, r.Proto)
		if last {
			return
		}
	}
}

func (server *testServer) isDraining() bool {
	server.mu.Lock()
	defer server.mu.Unlock()
	return server.draining
}

func (server *testServer) CloseIdle(n int) (closed int) {
	server.mu.Lock()
	defer server.mu.Unlock()
	server.idleScans++
	for conn := range server.conns {
		if closed == n || !server.idle {
			break
		}
		conn.Close()
		closed++
	}
	return closed
}

func (server *testServer) idleScanCount() int {
	server.mu.Lock()
	defer server.mu.Unlock()
	return server.idleScans
}

func (server *testServer) GoAway() { server.change(func() { server.goAways++ }) }
func (server *testServer) DisableKeepAlives() {
	server.change(func() { server.draining = true })
}

func (server *testServer) Drain(ctx context.Context) error {
	server.change(func() { server.draining, server.drainCalls = true, server.drainCalls+1 })
	for {
		server.mu.Lock()
		left, changed := len(server.conns), server.changed
		server.mu.Unlock()
		if left == 0 && ctx.Err() == nil {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return server.closeAll(ctx)
		}
	}
}

func (server *testServer) closeAll(ctx context.Context) (err error) {
	server.change(func() {
		server.closed = true
		for conn := range server.conns {
			conn.Close()
			err = ctx.Err()
		}
	})
	return err
}

func (server *testServer) connCount() int {
	server.mu.Lock()
	defer server.mu.Unlock()
	return len(server.conns)
}

func (server *testServer) drainCount() int {
	server.mu.Lock()
	defer server.mu.Unlock()
	return server.drainCalls
}

func newTestListener(t testing.TB, o Options) *Listener {
	t.Helper()
	if o.ConnServer == nil {
		o.ConnServer = &testServer{}
	}
	o.shards = cmp.Or(o.shards, 1) // on any machine
	l, err := Bind(t.Context(), "127.0.0.1:0", o)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// startTestListener drains the listener at the end of the test and closes remaining connections.
func startTestListener(t testing.TB, o Options) *Listener {
	t.Helper()
	l := newTestListener(t, o)
	l.Start()
	t.Cleanup(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		l.Drain(ctx)
	})
	return l
}

func drain(t testing.TB, l *Listener) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	if err := l.Drain(ctx); err != nil {
		t.Error(err)
	}
}

// drainInBackground starts Drain and waits until no more connections are accepted. The channel receives the result.
func drainInBackground(t testing.TB, l *Listener, ctx context.Context) <-chan error {
	t.Helper()
	ended := make(chan error, 1)
	go func() { ended <- l.Drain(ctx) }()
	testenv.Eventually(t, "no more connections are accepted", func() bool {
		c, err := net.Dial("tcp", l.Address())
		if err == nil {
			c.Close()
		}
		return err != nil
	})
	return ended
}

const request = "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"

func get(t *testing.T, l *Listener) string {
	t.Helper()
	return nodetest.Exchange(t, l.Address(), request)
}
