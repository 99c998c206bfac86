package node

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"syscall"
)

// activatedSockets are the listening sockets passed by systemd.
type activatedSockets []*net.TCPListener

// dup returns a duplicate of the activated socket for address, or nil. The original stays open
// because a later config may use the address again.
func (a activatedSockets) dup(address string) (*net.TCPListener, error) {
	socket := a.find(address)
	if socket == nil {
		return nil, nil
	}
	file, err := socket.File()
	if err != nil {
		return nil, fmt.Errorf("cannot duplicate activated socket for %s: %w", address, err)
	}
	defer file.Close()
	duplicate, err := net.FileListener(file)
	if err != nil {
		return nil, fmt.Errorf("cannot duplicate activated socket for %s: %w", address, err)
	}
	return duplicate.(*net.TCPListener), nil
}

// find returns the activated socket for address, or nil.
func (a activatedSockets) find(address string) *net.TCPListener {
	for _, socket := range a {
		if isAddressOf(address, socket) {
			return socket
		}
	}
	return nil
}

// hint returns a suffix for a listen error message if a systemd-activated socket holds the port. Otherwise it
// returns "".
func (a activatedSockets) hint(address string, err error) string {
	if !errors.Is(err, syscall.EADDRINUSE) {
		return ""
	}
	_, port, _ := net.SplitHostPort(address)
	for _, socket := range a {
		if _, bound, _ := net.SplitHostPort(socket.Addr().String()); bound == port {
			return fmt.Sprintf("; the systemd socket unit listens on %s: configure the same address", socket.Addr())
		}
	}
	return ""
}

// warnUnused warns about activated sockets that have become unused, since the kernel still queues
// connections on them.
func (a activatedSockets) warnUnused(logger *slog.Logger, g, old *Generation) {
	uses := func(g *Generation, socket *net.TCPListener) bool {
		return slices.ContainsFunc(g.services, func(s *service) bool { return a.find(s.port.address) == socket })
	}
	for _, socket := range a {
		if !uses(g, socket) && (old == nil || uses(old, socket)) {
			logger.Warn("no listener is configured for a port of the systemd socket unit; its clients will hang",
				"address", socket.Addr())
		}
	}
}

// isAddressOf reports whether socket listens on a configured host:port. "0.0.0.0", "::" and an empty host are
// equivalent, since systemd binds both families when given only a port.
func isAddressOf(address string, socket *net.TCPListener) bool {
	host, port, err := net.SplitHostPort(address)
	bound := socket.Addr().(*net.TCPAddr).AddrPort()
	if err != nil || port != strconv.Itoa(int(bound.Port())) {
		return false
	}
	ip, err := netip.ParseAddr(host)
	if host == "" || err == nil && ip.IsUnspecified() {
		return bound.Addr().IsUnspecified()
	}
	return err == nil && ip == bound.Addr().Unmap()
}

// close closes this process's descriptors. The supervisor keeps the sockets open for the next
// process.
func (a activatedSockets) close() {
	for _, socket := range a {
		socket.Close()
	}
}
