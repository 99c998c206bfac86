package listener

import (
	"crypto/tls"
	"runtime/debug"
	"time"

	"github.com/pyserve/pyserve/node/wire/socket"
)

type acceptedConn struct {
	tcp    *socket.Conn
	config *tls.Config        // nil: no TLS
	resume func() (idle bool) // from ConnServer.Serve; nil: the connection was never parked
	http2  bool               // resume serves HTTP/2, and was not called yet
}

// workerIdleTimeout is how long a worker waits for a connection before it ends, or up to twice as long.
const workerIdleTimeout = 5 * time.Second

// dispatch passes a connection to an idle worker or starts a new one. A new goroutine would have to grow its stack, by copying it
// three times, during the first request.
func (l *Listener) dispatch(a acceptedConn) {
	if !l.idleWorkers.pass(a) {
		l.workers.Go(func() { l.runWorker(a) })
	}
}

// runWorker serves a, and then further connections.
func (l *Listener) runWorker(a acceptedConn) {
	for serving := true; serving; a, serving = l.idleWorkers.wait() {
		l.serve(a)
	}
}

func (l *Listener) serve(a acceptedConn) {
	for l.serveUntilIdle(&a) {
		if a.http2 {
			l.serveHTTP2(a)
			return
		}
		if l.parked.add(a) {
			return // another goroutine may already serve the connection
		}
	}
	l.lastClient.Store(time.Now().UnixNano())
	l.openConns.Add(-1)
	l.limit.leave()
	l.conns.Done()
}

// serveHTTP2 continues in a new goroutine. That of the worker has a stack of 8 KB after the handshake, which an idle connection would keep.
func (l *Listener) serveHTTP2(a acceptedConn) {
	a.http2 = false
	l.workers.Go(func() { l.serve(a) })
}

// serveUntilIdle reports whether the connection is idle and can be parked, or begins with HTTP/2. The stack frame of this function remains while an
// unparked connection is idle, so it contains no variables that only the handshake needs.
func (l *Listener) serveUntilIdle(a *acceptedConn) (idle bool) {
	defer l.recoverPanic(a.tcp)
	if a.resume != nil {
		return a.resume()
	}
	client, ok := l.clientAddr(a.tcp)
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

// recoverPanic limits a panic to its connection. It must be deferred directly.
func (l *Listener) recoverPanic(tcp *socket.Conn) {
	if cause := recover(); cause != nil {
		l.logger.Error("panic while serving a connection", "client", tcp.RemoteAddr(), "panic", cause, "stack", string(debug.Stack()))
		tcp.Close() // may be closed already
	}
}
