package connserver

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/node/downstream/http1conn"
	"github.com/pyserve/pyserve/node/downstream/http2conn"
	"github.com/pyserve/pyserve/node/downstream/http3conn"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// Server serves HTTP on the connections of one listener. Its methods may be called concurrently.
type Server struct {
	deadline.Sweeper
	proxy *proxy.Proxy
	http1 *http1conn.Server
	http2 *http2conn.Server
	http3 *http3conn.Server

	leaving atomic.Bool   // responses say that the connection closes
	last    chan struct{} // receives when open has become 0; capacity 1

	// mu guards the fields below. The sweeper does not lock it.
	mu       sync.Mutex
	open     int           // connections
	sweeping chan struct{} // closed to stop the sweeper; nil: it does not run
	swept    sync.WaitGroup
}

// New returns a server for the listener whose table source provides. It has no goroutine until it has a connection; then it must be ended by
// DisableKeepAlives or Drain.
func New(p *proxy.Proxy, source proxy.Source) *Server {
	f := &Server{proxy: p, last: make(chan struct{}, 1)}
	f.Start()
	f.http2 = http2conn.NewServer(p, source, &f.Sweeper, &f.leaving)
	f.http3 = http3conn.NewServer(p, source, &f.Sweeper, &f.leaving)
	f.http1 = http1conn.New(http1conn.Options{
		Proxy: p, Source: source, Sweeper: &f.Sweeper, Leaving: &f.leaving, Ended: f.exit,
		ServeHTTP2: func(nc net.Conn, r io.Reader, client netip.Addr, stale func() bool) {
			f.http2.Serve(nc, r, client, f.afterLifetime(stale))
		},
	})
	return f
}

// Serve serves HTTP/1 on nc; see [http1conn.Server.Serve]. client is the address that a proxy in front has announced; if it is invalid, that of nc counts.
func (f *Server) Serve(nc net.Conn, tcp *socket.Conn, client netip.Addr, stale func() bool) (wake func() (sleeps bool)) {
	f.enter()
	return f.http1.Serve(nc, tcp, clientOf(client, nc), stale)
}

// ServeHTTP2 serves HTTP/2 on conn until it ends, and closes it. It uses the caller's goroutine and others. stale is called before each
// response, concurrently; if it returns true, the connection ends after the streams in progress, but not within its first unwantedLifetime if it
// began so. Nil: never. client is as with Serve.
func (f *Server) ServeHTTP2(conn *tls.Conn, client netip.Addr, stale func() bool) {
	f.enter()
	defer f.exit()
	f.http2.ServeTLS(conn, clientOf(client, conn), f.afterLifetime(stale))
}

// ServeHTTP3 does the same for HTTP/3. client is the address of the client.
func (f *Server) ServeHTTP3(conn *quic.Conn, client netip.Addr, stale func() bool) {
	f.enter()
	defer f.exit()
	f.http3.Serve(conn, client, f.afterLifetime(stale))
}

// enter counts a connection. The first one starts the sweeper.
func (f *Server) enter() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open++
	if f.sweeping == nil {
		done := make(chan struct{})
		f.sweeping = done
		f.Catch() // the clock stood still until now
		f.swept.Go(func() { f.Run(done) })
		f.swept.Go(func() { f.proxy.SummarizeFailures(done) }) // not by the sweeper, since a log may block
	}
}

func (f *Server) exit() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open--
	f.rest()
	if f.open > 0 {
		return
	}
	select {
	case f.last <- struct{}{}:
	default:
	}
}

// rest stops the sweeper after the last connection of a server that is draining. mu is held.
func (f *Server) rest() {
	if f.open == 0 && f.leaving.Load() && f.sweeping != nil {
		close(f.sweeping)
		f.swept.Wait()
		f.sweeping = nil
	}
}

// DisableKeepAlives makes every response from now on close its connection; HTTP/2 and HTTP/3 clients get GOAWAY. It does not
// wait.
func (f *Server) DisableKeepAlives() {
	if f.leaving.Swap(true) {
		return
	}
	f.GoAway()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rest()
}

// GoAway asks the clients of HTTP/2 and HTTP/3 connections to send no more requests on them. Requests in progress are served. Later
// connections are not affected.
func (f *Server) GoAway() {
	f.http2.Leave()
	f.http3.Leave()
}

// lastRequests is how long a drain waits for requests on idle connections. Closing those at once would lose requests that are on
// their way, which clients must not repeat unless they are idempotent (RFC 9112 section 9.3.1).
const lastRequests = time.Second

// Drain waits for the requests in progress, closes idle connections after a second, and closes all others when ctx ends. It returns
// when all connections have ended. The error is that of ctx if a request was interrupted. Tunnels are not affected. Connections
// that Serve gets later are drained likewise, and Drain may be called again for them.
func (f *Server) Drain(ctx context.Context) error {
	f.DisableKeepAlives()
	timer := time.NewTimer(lastRequests)
	defer timer.Stop()
	over, cut := ctx.Done(), false
	for f.connections() > 0 {
		select {
		case <-f.last:
		case <-timer.C:
			f.EndIdle()
			f.GoAway() // also the connections that had not begun the first time
		case <-over:
			over, cut = nil, true
			f.CutAll()
			f.http2.Cut()
			f.http3.Cut()
		}
	}
	if cut {
		return fmt.Errorf("connections were cut: %w", context.Cause(ctx))
	}
	return nil
}

func (f *Server) connections() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.open
}

// clientOf returns the address that a proxy has announced, or that of the connection.
func clientOf(announced netip.Addr, nc net.Conn) netip.Addr {
	if announced.IsValid() {
		return announced
	}
	return addressOf(nc)
}

// addressOf returns the remote address of a connection; invalid if it is not an IP connection, as in a test.
func addressOf(nc net.Conn) netip.Addr {
	if tcp, ok := nc.RemoteAddr().(*net.TCPAddr); ok {
		return tcp.AddrPort().Addr().Unmap().WithZone("")
	}
	at, err := netip.ParseAddrPort(nc.RemoteAddr().String())
	if err != nil {
		return netip.Addr{}
	}
	return at.Addr().Unmap().WithZone("")
}
