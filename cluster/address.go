package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"
)

const lookupTimeout = 3 * time.Second

// validateHostPort returns an error if address cannot be dialed.
func validateHostPort(address string) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return fmt.Errorf("invalid address %q: expected host:port", address)
	}
	if host == "" {
		return fmt.Errorf("missing host in address %q", address)
	}
	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return fmt.Errorf("invalid address %q: port must be between 1 and 65535", address)
	}
	return nil
}

// validateBind validates Options.Bind and Options.Advertise.
func validateBind(bind, advertise string) error {
	host, port, err := net.SplitHostPort(bind)
	if err != nil {
		return fmt.Errorf("option Bind: invalid address %q: expected host:port", bind)
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Errorf("option Bind: invalid address %q: port must be between 0 and 65535", bind)
	}
	if advertise == "" {
		if unspecified(host) {
			return fmt.Errorf("option Advertise: required because Bind %q is not a reachable address", bind)
		}
		return nil
	}
	if advertiseHost, _, err := net.SplitHostPort(advertise); err == nil {
		if err := validateHostPort(advertise); err != nil {
			return fmt.Errorf("option Advertise: %w", err)
		}
		advertise = advertiseHost
	}
	if unspecified(advertise) {
		return fmt.Errorf("option Advertise: %q is not a reachable address", advertise)
	}
	return nil
}

func unspecified(host string) bool {
	addr, err := netip.ParseAddr(host)
	return host == "" || err == nil && addr.IsUnspecified()
}

// resolveBind resolves Options.Bind to an IP address and port. This is necessary because memberlist listens on
// all addresses if it is given a host name.
func resolveBind(o Options) (netip.AddrPort, error) {
	if o.Transport != nil {
		return netip.AddrPort{}, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	host, port, err := net.SplitHostPort(o.Bind)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("cannot listen on %s: %w", o.Bind, err)
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("cannot listen on %s: %w", o.Bind, err)
	}
	listen := []netip.Addr{netip.IPv4Unspecified()}
	if host != "" {
		if listen, err = lookup(ctx, host); err != nil {
			return netip.AddrPort{}, fmt.Errorf("cannot listen on %s: %w", o.Bind, err)
		}
	}
	return netip.AddrPortFrom(listen[0], uint16(number)), nil
}

// resolveAdvertise resolves Options.Advertise. Port 0 in the result means the bind port.
func resolveAdvertise(ctx context.Context, o Options, bind netip.AddrPort) (netip.AddrPort, error) {
	if o.Transport != nil || o.Advertise == "" {
		return netip.AddrPortFrom(bind.Addr(), 0), nil
	}
	host, port, err := net.SplitHostPort(o.Advertise)
	if err != nil {
		host, port = o.Advertise, "0"
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return netip.AddrPort{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	resolve := lookup
	if o.lookup != nil {
		resolve = o.lookup
	}
	found, err := resolve(ctx, host)
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.AddrPortFrom(found[0], uint16(number)), nil
}

// lookup resolves a host name or IP address to at least one address, IPv4 first.
func lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	if addr, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{addr.Unmap()}, nil
	}
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, fmt.Errorf("cannot look up %s: %w", host, err)
	}
	if len(addrs) == 0 {
		return nil, errors.New("no address found for " + host)
	}
	for i := range addrs {
		addrs[i] = addrs[i].Unmap()
	}
	slices.SortStableFunc(addrs, func(a, b netip.Addr) int { return a.BitLen() - b.BitLen() })
	return addrs, nil
}
