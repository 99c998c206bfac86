package api

import (
	"slices"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/control/nodes/fleet"
)

// maxSharedCalls is the maximum number of concurrent forwarded calls per connection. A control node accepts 64
// streams per connection; further calls are queued and could wait indefinitely behind long-running watch calls.
const maxSharedCalls = 32

// sharedConn is a connection for forwarded calls.
type sharedConn struct {
	*grpc.ClientConn
	calls int // guarded by Peers.mu
}

// lease returns a connection for one forwarded call. The caller must call release when the call is done.
func (p *Peers) lease(endpoint string) (conn *grpc.ClientConn, release func(), err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, nil, fleet.ErrClosed
	}
	conns := p.shared[endpoint]
	at := slices.IndexFunc(conns, func(c *sharedConn) bool { return c.calls < maxSharedCalls })
	if at < 0 {
		dialed, err := p.dial(endpoint)
		if err != nil {
			return nil, nil, err
		}
		at = len(conns)
		p.shared[endpoint] = append(conns, &sharedConn{ClientConn: dialed})
	}
	used := p.shared[endpoint][at]
	used.calls++
	return used.ClientConn, func() { p.release(endpoint, used) }, nil
}

// release returns a leased connection to the pool. It closes the connection if it is idle and the pool has other
// connections to the endpoint.
func (p *Peers) release(endpoint string, used *sharedConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	used.calls--
	conns := p.shared[endpoint]
	if at := slices.Index(conns, used); at >= 0 && used.calls == 0 && len(conns) > 1 {
		p.shared[endpoint] = slices.Delete(conns, at, at+1)
		_ = used.Close() // no calls are in flight
	}
}
