package listener

import (
	"crypto/tls"
	"net/netip"
	"runtime/debug"
	"time"

	"github.com/pyserve/pyserve/node/wire/socket"
)

type acceptedConn struct {
	tcp    *socket.Conn
	config *tls.Config        // nil for plain HTTP
	resume func() (idle bool) // returned by ConnServer.Serve; nil if never parked
	http2  bool               // resume will serve HTTP/2 and has not been called yet
	eager  bool               // do not wait for the client's data: it has arrived, or a TCP backend may speak first
}

const (
	// workerIdleTimeout is the idle time after which a worker exits. The actual wait is up to twice as long.
	workerIdleTimeout = 5 * time.Second
	// A listener divides maxIdleWorkers among its shards, but allows each at least minIdleWorkers.
	// Excess workers exit.
	maxIdleWorkers, minIdleWorkers = 64, 8
)

// dispatch hands a connection to an idle worker or starts a new one. Reuse matters because a new goroutine
// copies its stack three times during its first request.
func (l *Listener) dispatch(s *shard, a acceptedConn) {
	if !s.idleWorkers.pass(a) {
		l.workers.Go(func() { l.runWorker(s, a) })
	}
}

// runWorker serves its initial connection, then serves further dispatched connections until the worker must
// exit.
func (l *Listener) runWorker(s *shard, a acceptedConn) {
	for serving := true; serving; a, serving = s.idleWorkers.wait() {
		l.serve(a)
	}
}

func (l *Listener) serve(a acceptedConn) {
	for l.serveUntilIdle(&a) {
		if a.http2 {
			l.serveHTTP2(a)
			return
		}
		if l.shardOf(a.tcp).parked.add(a) {
			return // another goroutine may already be serving it
		}
	}
	l.connClosed()
}

func (l *Listener) connOpened() {
	l.lastClient.Store(time.Now().UnixNano())
	l.openConns.Add(1)
	l.limit.open.Add(1)
	l.conns.Add(1)
}

func (l *Listener) connClosed() {
	l.lastClient.Store(time.Now().UnixNano())
	l.openConns.Add(-1)
	l.limit.leave()
	l.conns.Done()
}

// serveHTTP2 serves the connection on a new goroutine, because the TLS handshake grew the worker's stack to 8 KB
// and an idle connection would retain that stack.
func (l *Listener) serveHTTP2(a acceptedConn) {
	a.http2 = false
	l.workers.Go(func() { l.serve(a) })
}

// serveUntilIdle serves a connection and reports whether it can be parked or is switching to HTTP/2. The
// function's stack frame stays live while an unparked connection is idle, so it must not hold variables that
// only the handshake needs.
func (l *Listener) serveUntilIdle(a *acceptedConn) (idle bool) {
	defer l.recoverPanic(a.tcp)
	if a.resume != nil {
		return a.resume()
	}
	client, ok := l.begin(a.tcp)
	switch {
	case !ok:
		return false
	case a.config != nil:
		a.resume = l.serveTLS(a.tcp, client, a.config)
		a.http2 = a.resume != nil
		return a.http2
	}
	a.resume = l.server.Serve(a.tcp, a.tcp, client, l.mustClosePlain)
	return a.resume != nil
}

// begin reads the PROXY protocol header, if any, and returns the client address from it. client is the zero Addr
// if there is no header. ok is false if the connection was closed or forwarded.
func (l *Listener) begin(tcp *socket.Conn) (client netip.Addr, ok bool) {
	header, ok := l.proxyHeader(tcp)
	return header.Source.Addr(), ok && !l.forward(tcp, header)
}

// recoverPanic confines a panic to its connection. It must be deferred directly.
func (l *Listener) recoverPanic(tcp *socket.Conn) {
	if cause := recover(); cause != nil {
		l.logger.Error("panic while serving a connection", "client", tcp.RemoteAddr(),
			"panic", cause, "stack", string(debug.Stack()))
		tcp.Close() // may be closed already
	}
}
