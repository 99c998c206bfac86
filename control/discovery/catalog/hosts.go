package catalog

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	hostCacheTime = time.Minute
	lookupTimeout = time.Second
)

// lookupFunc returns the IP addresses of a host name.
type lookupFunc func(name string) []netip.Addr

// hostCache resolves and caches the control nodes' advertised host names. The addresses also identify nodes that
// run on the same machines as the control nodes. The zero value is ready to use.
type hostCache struct {
	mu    sync.Mutex // guards names; held during a lookup
	names map[string]cachedHost
}

type cachedHost struct {
	addresses []netip.Addr
	expires   time.Time
}

// lookup resolves a name, falling back to its previous addresses on error.
func (h *hostCache) lookup(name string) []netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	cached := h.names[name]
	if time.Now().Before(cached.expires) {
		return cached.addresses
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	if found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name); err == nil {
		for i := range found {
			found[i] = found[i].Unmap()
		}
		cached.addresses = found
	}
	if h.names == nil {
		h.names = map[string]cachedHost{}
	}
	h.names[name] = cachedHost{cached.addresses, time.Now().Add(hostCacheTime)}
	return cached.addresses
}
