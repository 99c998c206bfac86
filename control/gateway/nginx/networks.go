package nginx

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// parseNetworks parses a list of at least one network or address.
func parseNetworks(text string) (networks []netip.Prefix, err error) {
	for _, item := range list(text) {
		network, err := netip.ParsePrefix(item)
		if address, notAddress := netip.ParseAddr(item); notAddress == nil && address.Zone() == "" {
			network = netip.PrefixFrom(address, address.BitLen())
		} else if err != nil {
			return nil, fmt.Errorf("%s is not an address or network", visible.Quote(item))
		}
		if bits := network.Bits() - 96; network.Addr().Is4In6() && bits >= 0 {
			network = netip.PrefixFrom(network.Addr().Unmap(), bits)
		}
		networks = append(networks, network.Masked())
	}
	if networks == nil {
		return nil, errors.New("the list is empty")
	}
	return networks, nil
}

func networkTexts(networks []netip.Prefix) (texts []string) {
	for _, network := range networks {
		texts = append(texts, network.String())
	}
	return texts
}

// complement returns all addresses that are in none of the networks.
func complement(networks []netip.Prefix) []netip.Prefix {
	return slices.Concat(outside(netip.PrefixFrom(netip.IPv4Unspecified(), 0), networks),
		outside(netip.PrefixFrom(netip.IPv6Unspecified(), 0), networks))
}

func subtract(from, networks []netip.Prefix) []netip.Prefix {
	return complement(slices.Concat(complement(from), networks))
}

// outside returns the parts of whole that are in none of the networks.
func outside(whole netip.Prefix, networks []netip.Prefix) []netip.Prefix {
	var inside []netip.Prefix
	for _, network := range networks {
		if network.Overlaps(whole) && network.Bits() <= whole.Bits() {
			return nil
		} else if network.Overlaps(whole) {
			inside = append(inside, network)
		}
	}
	if inside == nil {
		return []netip.Prefix{whole}
	}

	bytes := whole.Addr().AsSlice()
	bytes[whole.Bits()/8] |= 0x80 >> (whole.Bits() % 8)
	upper, _ := netip.AddrFromSlice(bytes)
	return append(outside(netip.PrefixFrom(whole.Addr(), whole.Bits()+1), inside),
		outside(netip.PrefixFrom(upper, whole.Bits()+1), inside)...)
}

// CheckDestination returns an error if the author of an Ingress must not direct nodes to a host
// and port. Nodes check the addresses of host names when they connect.
func CheckDestination(host, port string) error {
	if number, _ := strconv.Atoi(port); translate.IsOwnPort(number) {
		return fmt.Errorf("PyServe itself uses port %d", number)
	}

	name := "." + strings.TrimSuffix(strings.ToLower(host), ".")
	address, _ := netip.ParseAddr(name[1:])
	address = address.Unmap()
	if strings.HasSuffix(name, ".localhost") || address.IsLoopback() ||
		address.IsLinkLocalUnicast() || address.IsUnspecified() {
		return fmt.Errorf("%s is a loopback or link-local address", host)
	}
	return nil
}
