package upstream

import (
	"context"
	"errors"
	"net"
	"strconv"
)

var errNoEndpoints = errors.New("no endpoints")

// connect opens the underlying TCP or Unix connection. A non-zero port overrides the backend's port.
func (b *Backend) connect(ctx context.Context, port uint32) (conn net.Conn, err error) {
	if b.spec.Socket != "" {
		return b.registry.options.DialContext(ctx, "unix", b.spec.Socket)
	}
	if b.set != nil {
		conn, err = b.connectByName(ctx, port)
	} else {
		conn, err = b.registry.dial(ctx, withPort(b.Endpoint(), port), b.spec.NoLocal)
	}
	if set := b.Configured().set; err != nil && set != nil && set.feed.watcher != nil && !errors.Is(err, context.Canceled) {
		set.feed.watcher.Refresh() // the address may have changed
	}
	return conn, err
}

// connectByName dials for a request that selected a host name backend before the name had any endpoints. It
// waits for the first DNS lookup.
func (b *Backend) connectByName(ctx context.Context, port uint32) (conn net.Conn, err error) {
	if !b.set.feed.isHost() {
		return nil, errNoEndpoints
	}
	records, err := b.set.feed.watcher.Await(ctx)
	if err != nil {
		return nil, err
	}
	conn, _, err = dialStaggered(ctx, len(records), func(ctx context.Context, i int) (net.Conn, error) {
		return b.registry.dial(ctx, withPort(records[i].Address.String(), port), b.spec.NoLocal)
	})
	return conn, err
}

// withPort replaces the port of address, unless port is 0.
func withPort(address string, port uint32) string {
	if port == 0 {
		return address
	}
	host, _, _ := net.SplitHostPort(address) // the dial reports an invalid address
	return net.JoinHostPort(host, strconv.FormatUint(uint64(port), 10))
}
