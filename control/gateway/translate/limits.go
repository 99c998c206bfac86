package translate

import "regexp/syntax"

const (
	maxHostsPerRoute  = 200
	maxMatchesPerPath = 999 // one more is for a default backend
)

// Quantities that are limited for each Gateway.
const (
	portCount = iota
	listenerCount
	tlsListenerCount
	certificateCount
	certificateHostBytes
	certificateBytes
	routeCount
	tcpRouteCount
	serviceCount
	routeBytes
	tcpRouteBytes
	fileBytes
	regexInstructions
	quantities
)

// limits divides the limits of a config between listeners and routes. A listener may need a route of its own.
// The config's text may exceed the parser's size limit, because only its parts are parsed.
var limits = [quantities]struct {
	max  int
	unit string
}{
	portCount:            {100, "ports"},
	listenerCount:        {2000, "listeners"},
	tlsListenerCount:     {200, "TLS listeners"},
	certificateCount:     {10_000, "certificates"},
	certificateHostBytes: {2 << 20, "bytes of certificate names and hosts"},
	certificateBytes:     {64 << 20, "bytes of certificates"},
	routeCount:           {50_000, "matches"},
	tcpRouteCount:        {700, "TLS and TCP routes"},
	serviceCount:         {15_000, "Service ports"},
	routeBytes:           {48 << 20, "bytes of routes"},
	tcpRouteBytes:        {7 << 20, "bytes of TLS and TCP routes"},
	fileBytes:            {32 << 20, "bytes of policies and CA certificates in routes"},
	regexInstructions:    {950_000, "regex instructions"},
}

type usage [quantities]int

func (u *usage) add(cost usage) {
	for i := range u {
		u[i] += cost[i]
	}
}

// check verifies that adding cost stays within 1/divisor of the limits.
func (u *usage) check(cost usage, divisor int, reason string) *problem {
	for i, limit := range limits {
		if u[i]+cost[i] <= limit.max/divisor {
			continue
		}
		if divisor > 1 {
			return problemf(reason, "the Gateway is full, and the namespace has used its share of %d %s", limit.max/divisor, limit.unit)
		}
		return problemf(reason, "the Gateway's limit of %d %s is reached", limit.max, limit.unit)
	}
	return nil
}

func certificateUsage(certificates ...certificate) (u usage) {
	for _, c := range certificates {
		u[certificateCount]++
		u[certificateHostBytes] += len(c.certFile) + len(c.keyFile) + len(hostList(c.hosts))
		u[certificateBytes] += len(c.certPEM) + len(c.keyPEM)
	}
	return u
}

func totalSize(files map[string][]byte) (size int) {
	for _, content := range files {
		size += len(content)
	}
	return size
}

// regexSizes returns the total size of the regexes in a section of a config.
func regexSizes(value any) (size int) {
	switch v := value.(type) {
	case mapping:
		if text, ok := v["regex"].(string); ok {
			if parsed, err := syntax.Parse(text, syntax.Perl); err == nil {
				size = regexSize(parsed)
			}
		}
		for _, item := range v {
			size += regexSizes(item)
		}
	case []any:
		for _, item := range v {
			size += regexSizes(item)
		}
	}
	return size
}

// regexSize is an upper bound of the instruction count that package config estimates.
func regexSize(e *syntax.Regexp) int {
	size := 0
	for _, sub := range e.Sub {
		size += regexSize(sub)
	}
	if e.Op == syntax.OpLiteral {
		return len(e.Rune)
	}
	return size*max(1, e.Min, e.Max) + 1
}
