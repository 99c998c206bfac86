package upstream

import (
	"context"
	"errors"
	"net"
	"net/netip"
)

// families looks up IPv4 and IPv6 addresses separately, because net.Resolver hides the failure of one family
// and returns an incomplete result.
type families struct{ *net.Resolver }

// systemResolver returns the pure Go resolver, since the cgo resolver holds a thread per lookup even after
// cancellation. If strict is set, a failed search domain aborts the lookup, because the name may denote a
// different host in the next domain.
func systemResolver(strict bool) families {
	return families{&net.Resolver{PreferGo: true, StrictErrors: strict}}
}

// LookupNetIP implements Resolver.
func (f families) LookupNetIP(ctx context.Context, _, host string) ([]netip.Addr, error) {
	type result struct {
		found []netip.Addr
		err   error
	}
	second := make(chan result, 1)
	go func() {
		found, err := f.Resolver.LookupNetIP(ctx, "ip6", host)
		second <- result{found, err}
	}()
	found, err := f.Resolver.LookupNetIP(ctx, "ip4", host)
	v6 := <-second
	found = append(found, v6.found...)
	if err == nil || notFound(err) {
		err = v6.err
	}
	if notFound(err) && len(found) > 0 {
		err = nil // the name has only one address family
	}
	return found, err
}

// notFound reports whether err means that there is no address, as opposed to a failed lookup.
func notFound(err error) bool {
	var dns *net.DNSError
	var address *net.AddrError // the hosts file has only addresses of the other family
	return errors.Is(err, errNoAddress) || errors.As(err, &dns) && dns.IsNotFound || errors.As(err, &address)
}
