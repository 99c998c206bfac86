package main

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// advertised is the value of an --advertise flag: HOST or HOST:PORT. The port defaults to the listener's
// port. The zero value means that the flag is unset.
type advertised struct{ host, port string }

func parseAdvertised(flag, value string) (a advertised, err error) {
	if value == "" {
		return a, nil
	}
	if host, port, err := net.SplitHostPort(value); err == nil {
		a = advertised{host, port}
		if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
			return a, fmt.Errorf("--%s: invalid port in %q: must be between 1 and 65535", flag, value)
		}
	} else {
		a.host = strings.TrimSuffix(strings.TrimPrefix(value, "["), "]")
	}
	ip := net.ParseIP(a.host)
	if a.host == "" || ip == nil && strings.ContainsAny(a.host, ":/ ,") || ip != nil && ip.IsUnspecified() {
		return a, fmt.Errorf("--%s: %q is not a reachable address: expected HOST or HOST:PORT", flag, value)
	}
	return a, nil
}

// String returns the address in the format of cluster.Options.Advertise.
func (a advertised) String() string {
	if a.port == "" {
		return a.host
	}
	return net.JoinHostPort(a.host, a.port)
}

// withPort returns host:port, using port as the default.
func (a advertised) withPort(port string) string {
	return net.JoinHostPort(a.host, cmp.Or(a.port, port))
}

// advertisedEndpoint returns the flag's address, or else the listen address. An unspecified IP is replaced
// with a local interface address.
func advertisedEndpoint(flag string, listening net.Addr) (a advertised, err error) {
	if a, err = parseAdvertised("advertise", flag); err != nil {
		return a, err
	}
	if a.host == "" {
		a.host, err = reachableAddress(listening.(*net.TCPAddr).IP)
	}
	a.port = cmp.Or(a.port, strconv.Itoa(listening.(*net.TCPAddr).Port))
	return a, err
}

// reachableAddress returns ip or, if ip is unspecified, a local interface address.
func reachableAddress(ip net.IP) (string, error) {
	if !ip.IsUnspecified() {
		return ip.String(), nil
	}
	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return "", fmt.Errorf("cannot list interface addresses: %w", err)
	}
	for _, a := range addresses {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() && (n.IP.To4() != nil || ip.To4() == nil) {
			return n.IP.String(), nil
		}
	}
	return "127.0.0.1", nil
}

// gossipAdvertise returns the address to advertise for gossip. It returns flag if set, otherwise host if gossip
// is bound to the unspecified address, and otherwise "", which selects the bind address.
func gossipAdvertise(flag, bind, host string) (string, error) {
	if a, err := parseAdvertised("advertise-gossip", flag); err != nil || a.host != "" {
		return a.String(), err
	}
	bound, _, err := net.SplitHostPort(bind)
	if err != nil {
		return "", fmt.Errorf("--gossip: invalid address %q: expected HOST:PORT", bind)
	}
	if ip := net.ParseIP(bound); bound == "" || ip != nil && ip.IsUnspecified() {
		return host, nil
	}
	return "", nil
}

// raftAdvertise returns the address to advertise for replication. It returns "" if --raft has no fixed
// port, in which case no other control node can join.
func raftAdvertise(flag, bind, host string) (string, error) {
	a, err := parseAdvertised("advertise-raft", flag)
	if err != nil {
		return "", err
	}
	if bind == "" {
		return "", nil
	}
	bound, port, err := net.SplitHostPort(bind)
	if err != nil {
		return "", fmt.Errorf("--raft: invalid address %q: expected HOST:PORT", bind)
	}
	if port == "0" {
		return "", nil
	}
	switch ip := net.ParseIP(bound); {
	case a.host != "":
		return a.withPort(port), nil
	case bound != "" && (ip == nil || !ip.IsUnspecified()):
		host = bound
	}
	return net.JoinHostPort(host, port), nil
}

// deriveGossipBind returns the addresses to listen on if --gossip is unset: host, with the port of the default
// address loopback, and loopback's IP as well. It returns only loopback if host is a loopback address or cannot be bound.
func deriveGossipBind(loopback, host string, logger *slog.Logger) (bind string, extra netip.Addr) {
	ip := net.ParseIP(host)
	if ip.IsLoopback() {
		return loopback, extra
	}
	local := netip.MustParseAddrPort(loopback)
	bind = net.JoinHostPort(host, strconv.Itoa(int(local.Port())))
	if err := checkTCPAndUDP(bind); err != nil {
		logger.Warn("cannot bind the derived gossip address; other machines will not share health and limits with "+
			"this one until you set --gossip", "using", loopback, "error", err)
		return loopback, extra
	}
	if !ip.IsUnspecified() {
		extra = local.Addr()
	}
	return bind, extra
}

func checkTCPAndUDP(address string) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	defer l.Close()
	conn, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	return conn.Close()
}

// localAddressFor returns the source address of connections to the control nodes, without sending anything. It
// prefers a non-loopback address, and falls back to an interface address if no name resolves.
func localAddressFor(controls []string) (address string) {
	for _, control := range controls {
		conn, err := net.DialTimeout("udp", control, 2*time.Second) // bounds the DNS lookup
		if err != nil {
			continue
		}
		ip := conn.LocalAddr().(*net.UDPAddr).IP
		conn.Close()
		if !ip.IsLoopback() {
			return ip.String()
		}
		address = cmp.Or(address, ip.String())
	}
	if address == "" {
		address, _ = reachableAddress(net.IPv4zero)
	}
	return cmp.Or(address, "127.0.0.1")
}

func checkPublicAddresses(addresses []string) error {
	for _, text := range addresses {
		if a, err := netip.ParseAddr(text); err != nil || a.IsUnspecified() || a.IsMulticast() || a.Zone() != "" {
			return fmt.Errorf("--public-address: %q is not a unicast IP address: use an address such as "+
				"203.0.113.7, without a port", text)
		}
	}
	return nil
}
