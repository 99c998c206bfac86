package upstream

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
)

// Identity returns a digest of the backend's address, endpoint, TLS settings and health check. It is the same on
// every node.
func (b *Backend) Identity() (id [16]byte) {
	h := sha256.New()
	h.Write(b.id.tls[:])
	h.Write(b.id.check[:])
	h.Write([]byte(b.id.address))
	if b.endpoint != nil {
		h.Write([]byte("\x00" + b.endpoint.address))
	}
	if b.id.tcp || b.id.proxyProtocol != 0 { // other identities must match those of earlier releases
		fmt.Fprint(h, "\x00", b.id.tcp, int32(b.id.proxyProtocol))
	}
	if b.id.checkOnlyTLS {
		h.Write([]byte("\x00check-only TLS"))
	}
	copy(id[:], h.Sum(nil))
	return id
}

// IsPerNode reports whether the backend's address means a different server on each node: a Unix socket, or a
// loopback or link-local address. Nodes share no observations of such a backend.
func (b *Backend) IsPerNode() bool {
	address, _ := netip.ParseAddrPort(b.Endpoint())
	ip := address.Addr().Unmap()
	return b.spec.Socket != "" || ip.IsLoopback() || ip.IsLinkLocalUnicast() || ip.IsUnspecified()
}

// Avoid sets whether pools prefer other backends over b. It is meant for failures seen only by this node and is
// independent of the health verdict. A pool with no alternative still uses b.
func (b *Backend) Avoid(avoid bool) {
	b.mu.Lock()
	changed := b.avoided.Swap(avoid) != avoid
	var concerned []*Pool
	if changed {
		concerned = b.memberPools()
	}
	b.mu.Unlock()
	for _, p := range concerned {
		p.rebuild()
	}
}

// Avoided returns the value last passed to Avoid.
func (b *Backend) Avoided() bool { return b.avoided.Load() }

// Failing reports whether the backend is avoided or ejected because requests to it have failed.
func (b *Backend) Failing() bool {
	if e := b.responses.ejection.Load(); b.Avoided() || e != nil && e.failed {
		return true
	}
	return slices.ContainsFunc(b.lockedPools(), func(p *Pool) bool {
		_, ejected := p.Ejection(b)
		return ejected && p.outliers.Load() != nil // otherwise its requests may merely be slow
	})
}

// memberPools returns the pools that contain the backend. The caller holds mu.
func (b *Backend) memberPools() []*Pool {
	if b.endpoint != nil {
		return b.endpoint.parent.lockedPools()
	}
	pools := make([]*Pool, 0, len(b.pools))
	for p := range b.pools {
		pools = append(pools, p)
	}
	return pools
}

// lockedPools is like memberPools but acquires mu.
func (b *Backend) lockedPools() []*Pool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.memberPools()
}

// IsLocal reports whether a request error has a local cause, either client cancellation or resource
// exhaustion, and so is not the backend's fault.
func IsLocal(err error) bool {
	if errors.Is(err, context.Canceled) {
		return true
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Net == "unix" && errors.Is(err, syscall.EAGAIN) {
		return false // the backend's accept queue is full
	}
	for _, e := range []syscall.Errno{
		syscall.EMFILE, syscall.ENFILE, syscall.EADDRNOTAVAIL, syscall.ENOBUFS, syscall.ENOMEM, syscall.EAGAIN,
	} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}
