package gossip

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// Transport carries packets and streams between members. The aliases let tests implement a transport without importing
// memberlist.
type (
	Transport = memberlist.NodeAwareTransport
	Packet    = memberlist.Packet
	Address   = memberlist.Address
)

// socketTransport extends memberlist's transport to close its streams on shutdown and to share its TCP port
// through a connMux.
type socketTransport struct {
	*memberlist.NetTransport
	ctx    context.Context
	cancel context.CancelFunc
	mux    *connMux
	// stopped is closed to stop mux. running tracks the mux goroutine.
	stopped chan struct{}
	running sync.WaitGroup
	once    sync.Once
}

// openTransport returns o.Transport or opens sockets. The returned function closes the transport's streams.
func openTransport(o Options, logger *log.Logger) (Transport, context.CancelFunc, error) {
	if o.Transport != nil {
		return o.Transport, func() {}, nil
	}
	sockets, err := listen(o, logger)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	t := &socketTransport{
		NetTransport: sockets, ctx: ctx, cancel: cancel,
		mux: newConnMux(sockets.StreamCh(), o.HandleTLS), stopped: make(chan struct{}),
	}
	t.running.Go(func() { t.mux.run(ctx, t.stopped) })
	return t, cancel, nil
}

// StreamCh returns the non-TLS connections.
func (t *socketTransport) StreamCh() <-chan net.Conn { return t.mux.streams }

// Shutdown closes the sockets. The mux stops last, because the listener blocks until its connections are received.
func (t *socketTransport) Shutdown() error {
	t.cancel()
	err := t.NetTransport.Shutdown()
	t.once.Do(func() { close(t.stopped) })
	t.running.Wait()
	return err
}

// portTries limits the attempts to find a port that is free for both TCP and UDP.
const portTries = 10

func listen(o Options, logger *log.Logger) (*memberlist.NetTransport, error) {
	tries := 1
	if o.Bind.Port() == 0 {
		tries = portTries
	}
	addresses, description := []string{o.Bind.Addr().String()}, o.Bind.String()
	if o.ExtraBind.IsValid() {
		addresses = append(addresses, o.ExtraBind.String())
		description += " and " + netip.AddrPortFrom(o.ExtraBind, o.Bind.Port()).String()
	}
	var failure error
	for range tries {
		sockets, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: addresses,
			BindPort:  int(o.Bind.Port()),
			Logger:    logger,
		})
		if err == nil {
			return sockets, nil
		}
		failure = fmt.Errorf("cannot listen on %s: %s", description, listenReason(err))
	}
	return nil, failure
}

// listenReason extracts the cause, such as "address already in use", from memberlist's error string, which
// does not wrap the original error.
func listenReason(err error) string {
	text := err.Error()
	if i := strings.LastIndex(text, ": "); i >= 0 {
		return text[i+2:]
	}
	return text
}

// advertise sets the advertised address in c and returns it. A custom Transport supplies its own address.
func advertise(c *memberlist.Config, t Transport, o Options) (netip.AddrPort, error) {
	sockets, ok := t.(*socketTransport)
	if !ok {
		ip, port, err := t.FinalAdvertiseAddr("", 0)
		if err != nil {
			return netip.AddrPort{}, fmt.Errorf("cannot determine advertise address: %w", err)
		}
		addr, _ := netip.AddrFromSlice(ip)
		c.BindPort = port
		return netip.AddrPortFrom(addr.Unmap(), uint16(port)), nil
	}
	c.BindPort = sockets.GetAutoBindPort()
	port := cmp.Or(int(o.Advertise.Port()), c.BindPort)
	c.AdvertiseAddr, c.AdvertisePort = o.Advertise.Addr().String(), port
	return netip.AddrPortFrom(o.Advertise.Addr().Unmap(), uint16(port)), nil
}

// DialAddressTimeout opens a stream that is closed when the transport shuts down.
func (t *socketTransport) DialAddressTimeout(a Address, timeout time.Duration) (net.Conn, error) {
	dialer := net.Dialer{Timeout: timeout}
	conn, err := dialer.DialContext(t.ctx, "tcp", a.Addr)
	if err != nil {
		return nil, err
	}
	forget := context.AfterFunc(t.ctx, func() { _ = conn.Close() })
	return &stream{Conn: conn, forget: forget}, nil
}

// DialTimeout is like DialAddressTimeout, but takes an address without a member name.
func (t *socketTransport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(Address{Addr: address}, timeout)
}

// stream is a connection that unregisters its shutdown hook when closed.
type stream struct {
	net.Conn
	forget func() bool
}

// Close implements net.Conn.
func (s *stream) Close() error {
	s.forget()
	return s.Conn.Close()
}
