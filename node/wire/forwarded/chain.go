package forwarded

import (
	"bytes"
	"net/netip"
	"strings"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// readForwardedFor sets RealIP from AddressHeader or X-Forwarded-For. Multiple lines form one list
// (RFC 9110 section 5.3), which is read right to left, nearest proxy first.
func (c *Client) readForwardedFor(r *http1.Request, trusted []netip.Prefix) {
	for i := r.Len() - 1; i >= 0; i-- {
		listsClients := r.List()[i].ID == http1.XForwardedFor
		if c.AddressHeader != "" {
			listsClients = http1.EqualFold(r.Name(i), c.AddressHeader)
		}
		if !listsClients || r.List()[i].Hop {
			continue
		}
		nearest, more := nearestUntrusted(r.Value(i), c.RealIP, trusted)
		if c.RealIP = nearest; !more {
			return
		}
	}
}

// nearestUntrusted scans an X-Forwarded-For line right to left and returns the first address that is not a
// trusted proxy. Each entry it reads is reliable because a trusted proxy wrote it. If all entries are trusted
// proxies, it returns the leftmost address and sets more, since the chain may continue on the previous line. An
// invalid entry ends the chain.
func nearestUntrusted(line []byte, nearest netip.Addr, trusted []netip.Prefix) (_ netip.Addr, more bool) {
	for unread := true; unread; {
		entry := line
		if comma := bytes.LastIndexByte(line, ','); comma >= 0 {
			line, entry = line[:comma], line[comma+1:]
		} else {
			unread = false
		}
		if entry = bytes.Trim(entry, " \t"); len(entry) == 0 && !unread {
			return nearest, true // an empty line
		}
		a, ok := parseAddress(entry)
		if !ok {
			return nearest, false
		}
		if nearest = a; !contains(trusted, a) {
			return a, false
		}
	}
	return nearest, true
}

// appendForwardedFor appends a trusted proxy's X-Forwarded-For values, each followed by a comma.
func appendForwardedFor(out []byte, r *http1.Request) []byte {
	for i := r.Find(http1.XForwardedFor, 0); i >= 0; i = r.Find(http1.XForwardedFor, i+1) {
		if value := r.Value(i); len(value) > 0 && !r.List()[i].Hop {
			out = append(out, value...)
			out = append(out, ", "...)
		}
	}
	return out
}

// parseAddress parses an IP address with an optional port or brackets.
func parseAddress(b []byte) (netip.Addr, bool) {
	if a, ok := parseIPv4(b); ok {
		return a, true
	}
	s := string(b)
	if a, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		return a.Unmap().WithZone(""), true
	}
	if at, err := netip.ParseAddrPort(s); err == nil {
		return at.Addr().Unmap().WithZone(""), true
	}
	return netip.Addr{}, false
}

// parseIPv4 parses the common case, a plain IPv4 address, without allocating. It accepts nothing that
// net/netip rejects.
func parseIPv4(b []byte) (netip.Addr, bool) {
	var out [4]byte
	part, n, digits := 0, 0, 0
	for _, c := range b {
		switch {
		case '0' <= c && c <= '9' && digits < 3 && !(digits == 1 && n == 0):
			n = n*10 + int(c-'0')
			digits++
		case c == '.' && digits > 0 && part < 3 && n <= 255:
			out[part] = byte(n)
			part, n, digits = part+1, 0, 0
		default:
			return netip.Addr{}, false
		}
	}
	if part != 3 || digits == 0 || n > 255 {
		return netip.Addr{}, false
	}
	out[3] = byte(n)
	return netip.AddrFrom4(out), true
}
