package upstream

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
)

// ErrLocalAddress fails a dial that server.local_backends forbids.
var ErrLocalAddress = errors.New("local address forbidden by server.local_backends")

// metadataIPv6 is EC2's instance metadata service. Other clouds use link-local addresses.
var metadataIPv6 = netip.MustParseAddr("fd00:ec2::254")

// isLocalAddress reports whether an address belongs to the node or to its link.
func isLocalAddress(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	return a.IsLoopback() || a.IsLinkLocalUnicast() || a.IsUnspecified() || a == metadataIPv6
}

// checkRemote returns ErrLocalAddress unless address is a non-local IP address and a port.
func checkRemote(address string) error {
	to, err := netip.ParseAddrPort(address)
	if err != nil || isLocalAddress(to.Addr()) {
		return ErrLocalAddress
	}
	return nil
}

// ForbidLocal applies [Spec.NoLocal] to the connections that belong to no backend: those of DialAuth,
// and those that test the address families of a name. It reports whether the setting has changed.
func (r *Registry) ForbidLocal(forbid bool) (changed bool) { return r.noLocal.Swap(forbid) != forbid }

// dial opens a TCP connection. With noLocal, it checks the address after any name resolution.
func (r *Registry) dial(ctx context.Context, address string, noLocal bool) (net.Conn, error) {
	if !noLocal {
		return r.options.DialContext(ctx, "tcp", address)
	}
	if _, err := netip.ParseAddrPort(address); err != nil {
		check := func(_, resolved string, _ syscall.RawConn) error { return checkRemote(resolved) }
		return (&net.Dialer{Control: check}).DialContext(ctx, "tcp", address)
	}
	if err := checkRemote(address); err != nil {
		return nil, err
	}
	return r.options.DialContext(ctx, "tcp", address)
}

// dialShared opens a TCP connection, subject to ForbidLocal.
func (r *Registry) dialShared(ctx context.Context, _, address string) (net.Conn, error) {
	return r.dial(ctx, address, r.noLocal.Load())
}
