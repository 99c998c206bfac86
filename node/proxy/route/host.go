package route

import (
	"bytes"
	"net/netip"
)

// CanonicalHost returns the host of a request in the form that tables use as keys. Letters are in lower case, the port and a trailing dot
// are removed, and an IP address has its shortest form without brackets. Only ASCII letters are changed: host names have no others, and no
// other letter may turn into an ASCII letter. The host is not validated. An invalid one is returned in lower case, and matches no rule
// with a host.
//
// If host has this form already, the result is a part of host. Otherwise the result is written to dst[:0], which must not overlap host.
// dst is reallocated if it is too short; len(host)+6 bytes are always enough. Nothing else is allocated, and host is not modified.
func CanonicalHost(dst, host []byte) []byte {
	if len(host) > 0 && host[0] == '[' {
		inner, rest, closed := bytes.Cut(host[1:], []byte("]"))
		if closed && (len(rest) == 0 || rest[0] == ':') {
			if ip, ok := canonicalIP(dst, inner); ok {
				return ip
			}
		}
		return lower(dst, host)
	}
	name, port, _ := bytes.Cut(host, []byte(":"))
	if bytes.IndexByte(port, ':') >= 0 { // an IPv6 address that came without its brackets, or nonsense
		if ip, ok := canonicalIP(dst, host); ok {
			return ip
		}
		return lower(dst, host)
	}
	return lower(dst, bytes.TrimRight(name, "."))
}

// lower changes ASCII letters only.
func lower(dst, s []byte) []byte {
	for i, c := range s {
		if !capital(c) {
			continue
		}
		dst = append(dst[:0], s...)
		for ; i < len(dst); i++ {
			if capital(dst[i]) {
				dst[i] += 'a' - 'A'
			}
		}
		return dst
	}
	return s
}

func capital(c byte) bool { return 'A' <= c && c <= 'Z' }

// canonicalIP returns the shortest form of an IP address, and whether text is one. The address may have a zone, whose case is kept (RFC
// 4007 section 11).
func canonicalIP(dst, text []byte) ([]byte, bool) {
	if _, ok := parseIPv4(text); ok {
		return text, true // it has no other form
	}
	digits, zone, zoned := bytes.Cut(text, []byte("%"))
	address, ok := parseIPv6(digits)
	if !ok || zoned && len(zone) == 0 {
		return nil, false
	}
	var room [len("ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff")]byte
	short := netip.AddrFrom16(address).AppendTo(room[:0])
	if bytes.Equal(short, digits) {
		return text, true
	}
	dst = append(dst[:0], short...)
	return append(dst, text[len(digits):]...), true
}
