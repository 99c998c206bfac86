package proxy_test

import (
	"context"
	"net"
	"syscall"
)

// dialing returns a dial function that passes each new connection through wrap.
func dialing(wrap func(net.Conn) net.Conn) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return wrap(c), nil
	}
}

// deaf is a connection that the peer has reset.
type deaf struct{ net.Conn }

func (deaf) Write([]byte) (int, error) { return 0, syscall.ECONNRESET }

func (deaf) Read([]byte) (int, error) { return 0, syscall.ECONNRESET }
