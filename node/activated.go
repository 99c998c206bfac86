package node

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"syscall"
)

// activatedSocket returns a duplicate of the activated socket for address, or nil. The original stays open
// because a later config may use the address again.
func (n *Node) activatedSocket(address string) (*net.TCPListener, error) {
	socket := n.activatedFor(address)
	if socket == nil {
		return nil, nil
	}
	file, err := socket.File()
	if err != nil {
		return nil, fmt.Errorf("duplicate the socket of %s: %w", address, err)
	}
	defer file.Close()
	duplicate, err := net.FileListener(file)
	if err != nil {
		return nil, fmt.Errorf("duplicate the socket of %s: %w", address, err)
	}
	return duplicate.(*net.TCPListener), nil
}

// activatedFor returns the activated socket for address, or nil.
func (n *Node) activatedFor(address string) *net.TCPListener {
	for _, socket := range n.activated {
		if isAddressOf(address, socket) {
			return socket
		}
	}
	return nil
}

// activatedHint returns a suffix for a listen error if an activated socket holds the port, or "".
func (n *Node) activatedHint(address string, err error) string {
	if !errors.Is(err, syscall.EADDRINUSE) {
		return ""
	}
	_, port, _ := net.SplitHostPort(address)
	for _, socket := range n.activated {
		if _, bound, _ := net.SplitHostPort(socket.Addr().String()); bound == port {
			return fmt.Sprintf("; the systemd socket unit has %s: write the same address in both", socket.Addr())
		}
	}
	return ""
}

// warnOfUnusedSockets warns about activated sockets that have become unused, since the kernel still queues
// connections on them.
func (n *Node) warnOfUnusedSockets(g, old *Generation) {
	uses := func(g *Generation, socket *net.TCPListener) bool {
		return slices.ContainsFunc(g.services, func(s *service) bool { return n.activatedFor(s.port.address) == socket })
	}
	for _, socket := range n.activated {
		if !uses(g, socket) && (old == nil || uses(old, socket)) {
			n.logger.Warn("no listener is configured for a port of the systemd socket unit; its clients will hang",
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

// closeActivated closes this process's descriptors. The supervisor keeps the sockets open for the next
// process.
func (n *Node) closeActivated() {
	for _, socket := range n.activated {
		socket.Close()
	}
}
