package upstream

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
)

// Service and probe connections count toward Options.MaxConns. They also have reserved connection slots, so that
// they keep working while a hung backend holds all other connections.
const (
	// maxReserve caps the number of reserved connection slots, which is otherwise a third of Options.MaxConns.
	// The cap is half of the node's spare file descriptors.
	maxReserve = 512
	// reserveShare is the equivalent of maxShare for the reserved connection slots: a service gets at most half
	// of the slots that other services are not using.
	reserveShare = 1
)

// service counts either the connections to one non-backend address or all health probe connections.
type service struct {
	open, reserved atomic.Int64  // shares of Registry.open and Registry.reserved
	awaiting       chan struct{} // see Registry.await
	refs           int           // connections and pending dials; guarded by Registry.mu
}

// DialService connects to a non-backend server, such as a trace collector. If the connection limit is
// reached, it waits like Backend.Open and then fails with EMFILE. The caller closes the connection.
func (r *Registry) DialService(ctx context.Context, network, address string) (net.Conn, error) {
	return r.dialService(ctx, address, func() (net.Conn, error) {
		return r.options.DialContext(ctx, network, address)
	})
}

// DialAuth is like DialService, for an authentication service. It is subject to ForbidLocal.
func (r *Registry) DialAuth(ctx context.Context, network, address string) (net.Conn, error) {
	return r.dialService(ctx, address, func() (net.Conn, error) {
		return r.dialShared(ctx, network, address)
	})
}

func (r *Registry) dialService(
	ctx context.Context, address string, dial func() (net.Conn, error),
) (net.Conn, error) {
	s := r.acquireService(address)
	free := r.reserveFor(s)
	if free == nil && !r.await(ctx, s.awaiting, func() bool { free = r.reserveFor(s); return free != nil }) {
		r.releaseService(address, s)
		return nil, limitError(ctx, address)
	}
	conn, err := dial()
	return counted(conn, err, func() {
		free()
		r.releaseService(address, s)
	})
}

// dialProbe reserves a connection slot for a health probe and calls dial. It does not wait for a slot, because
// the wait would count against the probe timeout and make a healthy backend look slow.
func (b *Backend) dialProbe(dial func() (net.Conn, error)) (net.Conn, error) {
	r := b.registry
	free := r.reserveFor(&r.probes)
	if free == nil {
		r.makeRoom()
		if free = r.reserveFor(&r.probes); free == nil {
			return nil, &DialError{Address: b.Endpoint(), Err: syscall.EMFILE}
		}
	}
	conn, err := dial()
	return counted(conn, err, free)
}

// reserveFor reserves a connection slot for s and returns a function that frees it, or nil at the limit.
func (r *Registry) reserveFor(s *service) (free func()) {
	limit := int64(r.options.MaxConns)
	total, own := &r.reserved, &s.reserved
	if !reserve(total, own, min((limit+2)/3, maxReserve), reserveShare) {
		if total, own = &r.open, &s.open; !reserve(total, own, limit, maxShare) {
			return nil
		}
	}
	return func() {
		own.Add(-1)
		total.Add(-1)
	}
}

func (r *Registry) acquireService(address string) *service {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.services[address]
	if s == nil {
		s = &service{awaiting: make(chan struct{}, 1)}
		r.services[address] = s
	}
	s.refs++
	return s
}

func (r *Registry) releaseService(address string, s *service) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.refs--; s.refs == 0 {
		delete(r.services, address)
	}
}

// limitError returns the error for a dial that got no connection slot.
func limitError(ctx context.Context, address string) error {
	if err := ctx.Err(); errors.Is(err, context.Canceled) {
		return &DialError{Address: address, Err: err}
	}
	return &DialError{Address: address, Err: syscall.EMFILE}
}

// counted wraps a dial result so that free is called on failure or close.
func counted(conn net.Conn, err error, free func()) (net.Conn, error) {
	if err != nil {
		free()
		return nil, err
	}
	return &serviceConn{conn, sync.OnceFunc(free)}, nil
}

type serviceConn struct {
	net.Conn
	free func()
}

func (c *serviceConn) Close() error {
	defer c.free()
	return c.Conn.Close()
}
