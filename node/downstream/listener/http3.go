package listener

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
)

// HTTP3Server speaks HTTP/3 on QUIC connections. Its other methods are those of ConnServer.
type HTTP3Server interface {
	ConnServer
	// ServeHTTP3 serves a connection until it ends, in the caller's goroutine. mustClose is as for ConnServer.Serve.
	ServeHTTP3(conn *quic.Conn, client netip.Addr, mustClose func() bool)
}

// HTTP3Options configures an HTTP3. The first seven are required.
type HTTP3Options struct {
	Server HTTP3Server
	// TLS returns the configuration for a new connection, as Options.TLS, with "h3" in NextProtos. Nil: the connection is refused.
	TLS func() *tls.Config
	// Config returns the QUIC settings for a new connection.
	Config func() *quic.Config
	// CloseAfterResponse is as in Options.
	CloseAfterResponse func() bool
	// Keys returns the keys that all nodes of the cluster share. It is called by Start.
	Keys func() QUICKeys
	// ServerID is in all connection IDs.
	ServerID ServerID
	// Nil: nothing is logged.
	Logger *slog.Logger
	// Limit is shared with the other listeners of the process. Nil: the HTTP3 has one of its own.
	Limit *Limit
	// Inherited is the socket of a process that this one replaces. Nil: there is none.
	Inherited *InheritedUDP
	// Replaces is an earlier HTTP3 on the same address. If its socket is still open, because its connections have not ended, it is used again. Nil:
	// there is none.
	Replaces *HTTP3
	// SharePortWith is an HTTP3 of this process that may hold the same port on another address, as in Options. Nil: there is none.
	SharePortWith *HTTP3
}

// InheritedUDP is a UDP socket that two processes share while one replaces the other.
type InheritedUDP struct {
	Socket *net.UDPConn
	// Relay takes the packets for connections of the old process.
	Relay net.Conn
	// Hold is closed when the new process may read the socket.
	Hold <-chan struct{}
}

// Close closes an unused socket.
func (u *InheritedUDP) Close() {
	u.Socket.Close()
	u.Relay.Close()
}

// QUICKeys are secrets that all nodes share, so that a packet can arrive at any of them.
type QUICKeys struct {
	// Reset derives the tokens with which a node ends connections that it does not know (RFC 9000 section 10.3).
	Reset quic.StatelessResetKey
	// Token encrypts the tokens that prove a client's address (RFC 9000 section 8.1).
	Token quic.TokenGeneratorKey
}

// HTTP3 accepts HTTP/3 connections on the UDP port of a Listener.
//
// Order of calls: BindHTTP3; then either Close, or Start, StopAccepting and Drain.
type HTTP3 struct {
	HTTP3Options
	socket    *quicSocket
	conns     sync.WaitGroup
	openConns atomic.Int64
	last      atomic.Int64 // when a client last opened or closed a connection, in Unix nanoseconds; 0: never
}

// BindHTTP3 opens the UDP socket for the address of a Listener. The error wraps that of the system.
func BindHTTP3(ctx context.Context, at *net.TCPAddr, o HTTP3Options) (*HTTP3, error) {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Limit == nil {
		o.Limit = NewLimit(0, nil)
	}
	h := &HTTP3{HTTP3Options: o}
	if before := o.Replaces; before != nil && before.socket.acquire() {
		h.socket = before.socket
	} else {
		var err error
		if h.socket, err = bindQUIC(ctx, at, &o); err != nil {
			return nil, fmt.Errorf("cannot listen on UDP %s: %w", at, err)
		}
	}
	h.Replaces, h.SharePortWith = nil, nil // they may be garbage from now on
	return h, nil
}

// IsClosed reports whether the UDP socket is closed, so that another one can have its address.
func (h *HTTP3) IsClosed() bool {
	h.socket.life.Lock()
	defer h.socket.life.Unlock()
	return h.socket.users == 0
}

// Address returns the bound host:port.
func (h *HTTP3) Address() string { return h.socket.packets.LocalAddr().String() }

// Start accepts connections until StopAccepting.
func (h *HTTP3) Start() error {
	if err := h.socket.serve(h); err != nil {
		return err
	}
	h.Limit.add(h.Server) // until Drain, which is not called after an error
	return nil
}

// Close closes a listener that was not started.
func (h *HTTP3) Close() error { return h.socket.release() }

// StopAccepting refuses new connections from now on. Their clients use TCP.
func (h *HTTP3) StopAccepting() { h.socket.stop(h) }

// Drain ends the connections, as Listener.Drain, and closes the socket. After ReadFrom, it first completes the handshakes in progress.
func (h *HTTP3) Drain(ctx context.Context) error {
	h.socket.awaitHandshakes(ctx)
	h.StopAccepting()
	ended := make(chan struct{})
	go func() {
		h.conns.Wait()
		close(ended)
	}()
	ticker := time.NewTicker(drainRetryInterval)
	defer ticker.Stop()
	err := h.Server.Drain(ctx)
	for open := true; open; {
		select {
		case <-ended:
			open = false
		case <-ticker.C: // for a connection that has reached the server only now
			err = errors.Join(err, h.Server.Drain(ctx))
		}
	}
	h.Limit.remove(h.Server)
	if err != nil {
		err = fmt.Errorf("drain UDP %s: %w", h.Address(), err)
	}
	return errors.Join(err, h.socket.release())
}

// Socket returns the UDP socket, so that another process can read it too. The caller must not close it.
func (h *HTTP3) Socket() *net.UDPConn { return h.socket.packets.UDPConn }

// ReadFrom is called when another process reads the socket. The packets for connections of this process then come from relay, which the HTTP3 owns.
// Nil undoes it.
func (h *HTTP3) ReadFrom(relay net.Conn) { h.socket.packets.readFrom(relay) }

// GoAway asks the clients to move to other connections.
func (h *HTTP3) GoAway() { h.Server.GoAway() }

// Connections returns the number of open connections.
func (h *HTTP3) Connections() int { return int(h.openConns.Load()) }

// LastClient returns when a client last opened or closed a connection, or the zero Time.
func (h *HTTP3) LastClient() time.Time {
	if at := h.last.Load(); at != 0 {
		return time.Unix(0, at)
	}
	return time.Time{}
}

// accept serves a connection. auth is what its handshake demanded. The caller has called conns.Add.
func (h *HTTP3) accept(conn *quic.Conn, auth clientAuth) {
	h.last.Store(time.Now().UnixNano())
	h.openConns.Add(1)
	go func() {
		defer h.ended()
		defer h.recoverPanic(conn)
		client := conn.RemoteAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone("")
		h.Server.ServeHTTP3(conn, client, auth.mustClose(h.TLS, func() bool { return h.CloseAfterResponse() || h.Limit.isWaiting() }))
	}()
}

func (h *HTTP3) ended() {
	h.last.Store(time.Now().UnixNano())
	h.openConns.Add(-1)
	h.conns.Done()
}

// recoverPanic limits a panic to its connection. It must be deferred directly.
func (h *HTTP3) recoverPanic(conn *quic.Conn) {
	if cause := recover(); cause != nil {
		h.Logger.Error("panic while serving a connection", "client", conn.RemoteAddr(), "panic", cause, "stack", string(debug.Stack()))
		conn.CloseWithError(codeInternalError, "")
	}
}
