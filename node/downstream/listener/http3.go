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

// HTTP3Server is a ConnServer that also serves HTTP/3.
type HTTP3Server interface {
	ConnServer
	// ServeHTTP3 serves a connection, blocking until it is closed. See ConnServer.Serve for mustClose.
	ServeHTTP3(conn *quic.Conn, client netip.Addr, mustClose func() bool)
}

// HTTP3Options configures an HTTP3 listener. The fields from Server to ServerID are required.
type HTTP3Options struct {
	Server HTTP3Server
	// TLS is like Options.TLS, with "h3" in NextProtos. If it returns nil, the connection is rejected.
	TLS func() *tls.Config
	// Config returns the QUIC settings for a new connection.
	Config func() *quic.Config
	// CloseAfterResponse is like Options.CloseAfterResponse.
	CloseAfterResponse func() bool
	// Keys returns the cluster-wide keys for stateless resets and address validation tokens. It is called by
	// Start.
	Keys func() QUICKeys
	// ServerID is embedded in every connection ID.
	ServerID ServerID
	// Logger is optional.
	Logger *slog.Logger
	// Limit is shared with the process's other listeners. If nil, a private limit is used.
	Limit *Limit
	// FreeBind is like Options.FreeBind.
	FreeBind bool
	// Inherited, if non-nil, is the socket inherited from the previous process.
	Inherited *InheritedUDP
	// Replaces, if non-nil, is an earlier HTTP3 listener on the same address. If that listener is still
	// draining, its socket is reused.
	Replaces *HTTP3
	// SharePortWith, if non-nil, is an HTTP3 listener in this process that may be bound to the same port on
	// another address; see Options.SharePortWith.
	SharePortWith *HTTP3
}

// InheritedUDP is a UDP socket shared by two processes during a handover.
type InheritedUDP struct {
	Socket *net.UDPConn
	// Relay carries packets for the old process's connections.
	Relay net.Conn
	// Hold is closed when the new process may read the socket.
	Hold <-chan struct{}
}

// Close closes the socket and the relay. Call it only if the inherited socket goes unused.
func (u *InheritedUDP) Close() {
	u.Socket.Close()
	u.Relay.Close()
}

// QUICKeys holds secrets shared by all nodes, so that any node can handle a packet.
type QUICKeys struct {
	// Reset is the key from which stateless reset tokens are derived (RFC 9000 section 10.3).
	Reset quic.StatelessResetKey
	// Token encrypts address validation tokens (RFC 9000 section 8.1).
	Token quic.TokenGeneratorKey
}

// HTTP3 accepts HTTP/3 connections on a Listener's UDP port.
//
// After BindHTTP3, call either Close, or Start, StopAccepting and Drain.
type HTTP3 struct {
	HTTP3Options
	socket    *quicSocket
	conns     sync.WaitGroup
	openConns atomic.Int64
	last      atomic.Int64 // last connection open or close in Unix nanoseconds, or 0
}

// BindHTTP3 opens the UDP socket for a Listener's address. The returned error wraps the underlying system error.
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
	h.Replaces, h.SharePortWith = nil, nil // allow garbage collection
	return h, nil
}

// IsClosed reports whether the UDP socket is closed, freeing its address.
func (h *HTTP3) IsClosed() bool {
	h.socket.life.Lock()
	defer h.socket.life.Unlock()
	return h.socket.users == 0
}

// Address returns the bound host:port.
func (h *HTTP3) Address() string { return h.socket.packets.LocalAddr().String() }

// Start starts accepting connections in the background, until StopAccepting is called.
func (h *HTTP3) Start() error {
	if err := h.socket.serve(h); err != nil {
		return err
	}
	h.Limit.add(h.Server) // removed by Drain, which is not called after an error
	return nil
}

// Close closes a listener that was not started.
func (h *HTTP3) Close() error { return h.socket.release() }

// StopAccepting rejects new QUIC connections, so that clients fall back to TCP.
func (h *HTTP3) StopAccepting() { h.socket.stop(h) }

// Drain is like [Listener.Drain], but also closes the UDP socket. If ReadFrom has been called, Drain first waits
// for handshakes in progress.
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
		case <-ticker.C: // catch connections that reached the server late
			err = errors.Join(err, h.Server.Drain(ctx))
		}
	}
	h.Limit.remove(h.Server)
	if err != nil {
		err = fmt.Errorf("drain UDP %s: %w", h.Address(), err)
	}
	return errors.Join(err, h.socket.release())
}

// Socket returns the UDP socket, for sharing with another process. The caller must not close it.
func (h *HTTP3) Socket() *net.UDPConn { return h.socket.packets.UDPConn }

// ReadFrom switches to reading packets from relay while another process reads the socket. It takes ownership
// of relay. A nil relay switches back to the socket.
func (h *HTTP3) ReadFrom(relay net.Conn) { h.socket.packets.readFrom(relay) }

// GoAway asks clients to move to new connections.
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

// accept serves a connection that was established with the given client authentication settings. The caller
// has called conns.Add.
func (h *HTTP3) accept(conn *quic.Conn, auth clientAuth) {
	h.last.Store(time.Now().UnixNano())
	h.openConns.Add(1)
	go func() {
		defer h.ended()
		defer h.recoverPanic(conn)
		client := conn.RemoteAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone("")
		mustClose := auth.mustClose(h.TLS, func() bool { return h.CloseAfterResponse() || h.Limit.isWaiting() })
		h.Server.ServeHTTP3(conn, client, mustClose)
	}()
}

func (h *HTTP3) ended() {
	h.last.Store(time.Now().UnixNano())
	h.openConns.Add(-1)
	h.conns.Done()
}

// recoverPanic confines a panic to its connection. It must be deferred directly.
func (h *HTTP3) recoverPanic(conn *quic.Conn) {
	if cause := recover(); cause != nil {
		h.Logger.Error("panic while serving a connection", "client", conn.RemoteAddr(),
			"panic", cause, "stack", string(debug.Stack()))
		conn.CloseWithError(codeInternalError, "")
	}
}
