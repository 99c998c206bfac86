package main

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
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

// localAddressFor returns the source address of connections to a control node, without sending anything. It
// falls back to an interface address if the name does not resolve.
func localAddressFor(control string) string {
	conn, err := net.Dial("udp", control)
	if err != nil {
		if address, err := reachableAddress(net.IPv4zero); err == nil {
			return address
		}
		return "127.0.0.1"
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).IP.String()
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
