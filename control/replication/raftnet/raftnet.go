// Package raftnet is the raft transport between control nodes: TCP with mutual TLS, where both sides must
// present a control node certificate.
package raftnet

import (
	"context"
	"crypto/tls"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/store"
)

const (
	// handshakeTimeout is the TLS handshake timeout.
	handshakeTimeout = 5 * time.Second
	// maxHandshakes limits concurrent TLS handshakes. At the limit, the listener aborts the oldest handshake of
	// the client with the most handshakes in progress.
	maxHandshakes = 64
	// writeBuffer limits how much of a large log entry is queued in the network. On a 1 MB/s link, the queued
	// data delays heartbeats by 160 ms, versus 320 ms with the kernel default; the heartbeat timeout is 400 ms.
	// The cost is a throughput limit of 5 MB/s per connection at a 20 ms round-trip time.
	writeBuffer = 64 << 10
)

// New returns a store network that adds TLS to the connections of listen and dial.
func New(listen func() (net.Listener, error), dial dialer.Func, server, client *tls.Config) *store.Network {
	return &store.Network{
		Listen: func(string) (net.Listener, error) {
			l, err := listen()
			if err != nil {
				return nil, err
			}
			return NewListener(l, server), nil
		},
		Dial: func(to store.Server, timeout time.Duration) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			defer cancel()
			plain, err := dial(ctx, to.RaftAddress)
			if err != nil {
				return nil, err
			}

			secured := tls.Client(plain, identity.Expecting(client, to.ID, to.Name))
			if tcp, ok := plain.(*net.TCPConn); ok {
				err = tcp.SetWriteBuffer(writeBuffer)
			}
			if err == nil {
				err = secured.HandshakeContext(ctx)
			}
			if err != nil {
				plain.Close()
				return nil, err
			}
			return secured, nil
		},
	}
}

// Listener returns connections only after their TLS handshake completes. raft reads from accepted connections
// without a deadline, so unauthenticated clients must never reach it.
type Listener struct {
	net.Listener
	config *tls.Config
	ready  chan net.Conn
	closed chan struct{}
	once   sync.Once
	group  sync.WaitGroup

	mu         sync.Mutex // guards the fields below
	open       map[*conn]struct{}
	handshakes []*handshake // oldest first
}

// handshake is a TLS handshake in progress.
type handshake struct {
	conn   net.Conn
	client netip.Prefix
}

// conn is an accepted connection. The listener tracks and closes it, because raft does not.
type conn struct {
	net.Conn
	listener *Listener
}

// Close implements [net.Conn].
func (c *conn) Close() error {
	c.listener.mu.Lock()
	delete(c.listener.open, c)
	c.listener.mu.Unlock()
	return c.Conn.Close()
}

// NewListener returns a Listener that accepts from l and takes ownership of it.
func NewListener(l net.Listener, config *tls.Config) *Listener {
	s := &Listener{
		Listener: l, config: config, ready: make(chan net.Conn), closed: make(chan struct{}),
		open: map[*conn]struct{}{},
	}
	s.group.Go(s.accept)
	return s
}

// add registers an accepted connection. It returns false if the listener is closed.
func (l *Listener) add(c *conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-l.closed:
		return false
	default:
	}
	l.open[c] = struct{}{}
	return true
}

func (l *Listener) closeAll() {
	l.mu.Lock()
	all := slices.Collect(maps.Keys(l.open))
	l.mu.Unlock()
	for _, c := range all {
		c.Close()
	}
}

func (l *Listener) accept() {
	for {
		c, err := l.Listener.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // usually out of file descriptors
			timer := time.NewTimer(50 * time.Millisecond)
			select {
			case <-timer.C:
				continue
			case <-l.closed:
				timer.Stop()
				return
			}
		}
		h := l.begin(c)
		l.group.Go(func() { l.handshake(h) })
	}
}

// begin registers a handshake, evicting another if the limit is reached. Legitimate peers are unaffected,
// because their handshakes take milliseconds.
func (l *Listener) begin(c net.Conn) *handshake {
	h := &handshake{c, clientOf(c.RemoteAddr())}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.handshakes) >= maxHandshakes {
		i := oldestOfBusiest(l.handshakes)
		l.handshakes[i].conn.Close()
		l.handshakes = slices.Delete(l.handshakes, i, i+1)
	}
	l.handshakes = append(l.handshakes, h)
	return h
}

func (l *Listener) end(h *handshake) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handshakes = slices.DeleteFunc(l.handshakes, func(other *handshake) bool { return other == h })
}

// oldestOfBusiest returns the index of the oldest handshake that belongs to a client with the most pending
// handshakes.
func oldestOfBusiest(all []*handshake) int {
	counts, most := map[netip.Prefix]int{}, 0
	for _, h := range all {
		counts[h.client]++
		most = max(most, counts[h.client])
	}
	return slices.IndexFunc(all, func(h *handshake) bool { return counts[h.client] == most })
}

// clientOf returns the IPv4 address or IPv6 /64 prefix of remote. A single machine can use an entire /64.
func clientOf(remote net.Addr) netip.Prefix {
	address, err := netip.ParseAddrPort(remote.String())
	if err != nil {
		return netip.Prefix{}
	}
	bits := 32
	if address.Addr().Unmap().Is6() {
		bits = 64
	}
	client, _ := address.Addr().Unmap().WithZone("").Prefix(bits) // never fails for these lengths
	return client
}

// handshake completes the TLS handshake and passes the connection to Accept.
func (l *Listener) handshake(h *handshake) {
	plain := h.conn
	secured := tls.Server(plain, l.config)
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
	defer cancel()
	unhook := context.AfterFunc(ctx, func() { plain.Close() })
	done := make(chan struct{})
	l.group.Go(func() { // closing the listener aborts the handshake
		select {
		case <-l.closed:
			cancel()
		case <-done:
		}
	})
	err := secured.HandshakeContext(ctx)
	close(done)
	unhook()
	l.end(h)
	if err != nil {
		plain.Close()
		return
	}
	accepted := &conn{secured, l}
	if !l.add(accepted) {
		secured.Close()
		return
	}
	select {
	case l.ready <- accepted:
	case <-l.closed:
		accepted.Close()
	}
}

// Accept implements [net.Listener].
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.ready:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener]. It waits for the listener's goroutines and closes the accepted connections.
func (l *Listener) Close() error {
	var err error
	l.once.Do(func() {
		close(l.closed)
		err = l.Listener.Close()
		l.group.Wait()
		l.closeAll()
	})
	return err
}
