// Package memnet is an in-memory TCP network for tests. Unlike sockets, it lets virtual time
// advance while a goroutine waits for a peer; see testenv.Bubble.
//
// An address is host:port. A host is any text, and exists as soon as it listens or dials.
package memnet

import (
	"context"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
)

// Any matches every host in [Network.Block].
const Any = "*"

// backlog is the number of connections that can wait for Accept.
const backlog = 128

// Network connects listeners and dialers. It is safe for concurrent use.
type Network struct {
	mu        sync.Mutex // guards the fields below
	listeners map[string]*listener
	dialed    map[*conn]struct{} // the client ends that are open
	blocked   []*route
	throttled map[string]*link // by destination address
	lastPort  int
}

// route selects the connections that a host opens to another host or to one address.
type route struct{ from, to string }

func (r *route) matches(from, to addr) bool {
	fromMatches := r.from == Any || r.from == from.host()
	return fromMatches && (r.to == Any || r.to == to.host() || r.to == string(to))
}

// New returns an empty network.
func New() *Network {
	return &Network{
		listeners: map[string]*listener{},
		dialed:    map[*conn]struct{}{},
		throttled: map[string]*link{},
		lastPort:  32767,
	}
}

// Listen listens on an address. Closing the listener leaves accepted connections open.
func (n *Network) Listen(address string) (net.Listener, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[address] != nil {
		return nil, opError("listen", addr(address), syscall.EADDRINUSE)
	}

	l := &listener{
		network: n,
		address: addr(address),
		waiting: make(chan *conn, backlog),
		closed:  make(chan struct{}),
	}
	n.listeners[address] = l
	return l, nil
}

// Dialer returns the dial function of a host.
func (n *Network) Dialer(host string) func(ctx context.Context, address string) (net.Conn, error) {
	return func(ctx context.Context, address string) (net.Conn, error) {
		if err := ctx.Err(); err != nil {
			return nil, opError("dial", addr(address), err)
		}
		return n.dial(host, addr(address))
	}
}

func (n *Network) dial(host string, to addr) (net.Conn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lastPort++
	from := addr(net.JoinHostPort(host, strconv.Itoa(n.lastPort)))
	if slices.ContainsFunc(n.blocked, func(r *route) bool { return r.matches(from, to) }) {
		return nil, opError("dial", to, syscall.EHOSTUNREACH)
	}
	l := n.listeners[string(to)]
	if l == nil || len(l.waiting) == backlog {
		return nil, opError("dial", to, syscall.ECONNREFUSED)
	}

	up, down := newStream(), newStream()
	client := &conn{network: n, local: from, remote: to, in: down, out: up}
	client.link = n.throttled[string(to)]
	n.dialed[client] = struct{}{}
	l.waiting <- &conn{network: n, local: to, remote: from, in: up, out: down}
	return client, nil
}

// Block resets and rejects the connections that the host from opens to a host or an address, as a
// firewall does. Connections opened in the other direction still work.
func (n *Network) Block(from, to string) (unblock func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	blocked := &route{from, to}
	n.blocked = append(n.blocked, blocked)
	n.reset(blocked)

	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.blocked = slices.DeleteFunc(n.blocked, func(r *route) bool { return r == blocked })
	}
}

// Isolate blocks a host in both directions.
func (n *Network) Isolate(host string) (unblock func()) {
	outgoing := n.Block(host, Any)
	incoming := n.Block(Any, host)
	return func() {
		outgoing()
		incoming()
	}
}

// Throttle resets the connections to an address. Later ones share bytesPerSecond for sending to it.
func (n *Network) Throttle(address string, bytesPerSecond int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.throttled[address] = &link{busy: make(chan struct{}, 1), bytesPerSecond: bytesPerSecond}
	n.reset(&route{Any, address})
}

// reset breaks the connections of a route. The caller holds mu.
func (n *Network) reset(r *route) {
	for c := range n.dialed {
		if r.matches(c.local, c.remote) {
			c.reset()
		}
	}
}

// Dialed returns the destination of each connection that a host has opened and not closed.
func (n *Network) Dialed(host string) (addresses []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.dialed {
		if c.local.host() == host {
			addresses = append(addresses, string(c.remote))
		}
	}
	slices.Sort(addresses)
	return addresses
}

type listener struct {
	network *Network
	address addr
	waiting chan *conn // sends hold network.mu
	closed  chan struct{}
}

func (l *listener) Addr() net.Addr { return l.address }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.waiting:
		return c, nil
	case <-l.closed:
		return nil, opError("accept", l.address, net.ErrClosed)
	}
}

func (l *listener) Close() error {
	n := l.network
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[string(l.address)] != l {
		return opError("close", l.address, net.ErrClosed)
	}

	delete(n.listeners, string(l.address))
	close(l.closed)
	for {
		select {
		case c := <-l.waiting:
			c.reset()
		default:
			return nil
		}
	}
}

type addr string

func (addr) Network() string  { return "tcp" }
func (a addr) String() string { return string(a) }

func (a addr) host() string {
	host, _, _ := net.SplitHostPort(string(a))
	return host
}

func opError(op string, a addr, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Addr: a, Err: err}
}
