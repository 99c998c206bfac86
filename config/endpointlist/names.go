package endpointlist

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// ServicePrefix is prepended to a service's name to form the key of the service's endpoint list.
const ServicePrefix = "service:"

// CheckService validates a service's name, which may have one prefix that ends in a slash.
func CheckService(name string) error {
	for _, part := range strings.SplitN(name, "/", 2) {
		if err := model.CheckServiceName(part); err != nil {
			return err
		}
	}
	return nil
}

func isHostName(s string) bool {
	return s != "" && len(s) <= 253 && s[0] != '.' && s[0] != '-' && !strings.ContainsFunc(s, func(r rune) bool {
		return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '.' || r == '-' || r == '_')
	})
}

// ParseAddress returns the canonical form of HOST:PORT.
func ParseAddress(address string) (string, error) {
	host, portText, err := net.SplitHostPort(address)
	if err != nil || strings.Contains(address, "/") {
		return "", fmt.Errorf("invalid address %.300q: must be HOST:PORT", address)
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || port == 0 {
		return "", fmt.Errorf("invalid address %.300q: port must be 1 to 65535", address)
	}
	ip, err := netip.ParseAddr(host)
	switch ip = ip.Unmap(); {
	case err == nil && !ip.IsUnspecified() && !ip.IsMulticast() && ip.Zone() == "":
		host = ip.String()
	case err == nil, !isHostName(host), strings.Trim(host, "0123456789.") == "":
		return "", fmt.Errorf("invalid address %.300q: host must be a unicast IP address or a host name", address)
	}
	return net.JoinHostPort(strings.ToLower(host), strconv.FormatUint(port, 10)), nil
}

// Normalize sorts endpoints by address in place and removes duplicates. Among duplicates, it keeps the endpoint
// whose state is most eligible for traffic.
func Normalize(endpoints []model.Endpoint) []model.Endpoint {
	slices.SortFunc(endpoints, func(a, b model.Endpoint) int {
		if order := strings.Compare(a.Address, b.Address); order != 0 {
			return order
		}
		return cmp.Or(cmp.Compare(rank(a.State), rank(b.State)), cmp.Compare(b.Weight, a.Weight))
	})
	return slices.CompactFunc(endpoints, func(a, b model.Endpoint) bool { return a.Address == b.Address })
}

func rank(s model.EndpointState) int {
	return slices.Index([]model.EndpointState{
		model.EndpointActive, model.EndpointMissing, model.EndpointTerminating, model.EndpointPending,
	}, s)
}

// Backends returns the backends in b that need an endpoint list, keyed by discovery key. b may be nil.
func Backends(b *bundle.Bundle) map[string]*resourcev1.Backend {
	backends := map[string]*resourcev1.Backend{}
	if b == nil || !usesDiscovery(b) {
		return backends
	}
	var pace bundle.Pace
	pools := b.Section(model.KindPool)
	for i := range pools.Len() {
		pace.Step()
		pool := &resourcev1.Pool{}
		if pools.At(i).Decode(pool) != nil {
			continue // no node serves such a bundle
		}
		for _, backend := range pool.GetBackends() {
			if key := model.DiscoveryKey(backend); key != "" {
				backends[key] = backend
			}
		}
	}
	return backends
}

// usesDiscovery reports whether b may have discovered backends, without decoding its pools.
func usesDiscovery(b *bundle.Bundle) bool {
	options := b.Section(model.KindOption)
	for i := range options.Len() {
		for _, key := range []string{".consul", ".kubernetes", ".service"} {
			if strings.Contains(options.At(i).Name, key) {
				return true
			}
		}
	}
	return false
}
