package forwarded

import (
	"bytes"
	"net/netip"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// element is one proxy's entry in a Forwarded header (RFC 7239). Absent parameters are empty.
type element struct {
	client, scheme, host []byte
}

// readForwarded populates c from a trusted proxy's Forwarded header, unless X-Forwarded headers are present:
// a proxy that sends those may have passed on the client's Forwarded header unchecked.
func (c *Client) readForwarded(r *http1.Request, trusted []netip.Prefix) {
	if !r.Has(http1.Forwarded) || r.Has(http1.XForwardedFor) || r.Has(http1.XForwardedProto) || r.Has(http1.XForwardedHost) {
		return
	}
	for i := r.Find(http1.Forwarded, 0); i >= 0; i = r.Find(http1.Forwarded, i+1) {
		ok := !r.List()[i].Hop
		if ok {
			c.elements, ok = appendParsed(c.elements, r.Value(i))
		}
		if !ok {
			c.elements = c.elements[:0]
			return
		}
	}
	c.walkElements(trusted)
}

// walkElements sets RealIP, Scheme and Host, scanning right to left. It stops at the first untrusted address,
// since the client may have forged earlier elements.
func (c *Client) walkElements(trusted []netip.Prefix) {
	for i := len(c.elements) - 1; i >= 0; i-- {
		e := &c.elements[i]
		c.setScheme(e.scheme)
		if len(e.host) > 0 {
			c.Host = e.host
		}
		a, ok := parseAddress(e.client)
		if !ok {
			return // "unknown", an obfuscated name (RFC 7239 section 6.3), or empty
		}
		if c.RealIP = a; !contains(trusted, a) {
			return
		}
	}
}

// appendElements appends the Forwarded addresses in X-Forwarded-For format, without ports.
func (c *Client) appendElements(out []byte) []byte {
	for i := range c.elements {
		client := c.elements[i].client
		if len(client) == 0 {
			continue
		}
		if a, ok := parseAddress(client); ok {
			out = a.AppendTo(out)
		} else {
			out = append(out, client...)
		}
		out = append(out, ", "...)
	}
	return out
}

// appendParsed appends the elements of a line; ok is false if the line is malformed.
func appendParsed(elements []element, line []byte) (_ []element, ok bool) {
	var e element
	started := false // e has a parameter
	for {
		line = bytes.TrimLeft(line, " \t")
		name := line[:tokenEnd(line)]
		line = line[len(name):]
		if len(name) > 0 {
			var value []byte
			if value, line, ok = cutValue(line); !ok {
				return elements, false
			}
			e.set(name, value)
			started = true
		}
		line = bytes.TrimLeft(line, " \t")
		if started && (len(line) == 0 || line[0] == ',') {
			elements, e, started = append(elements, e), element{}, false
		}
		if len(line) == 0 {
			return elements, true
		}
		if line[0] != ',' && line[0] != ';' {
			return elements, false
		}
		line = line[1:]
	}
}

func (e *element) set(name, value []byte) {
	switch {
	case http1.EqualFold(name, "for"):
		e.client = value
	case http1.EqualFold(name, "proto"):
		e.scheme = value
	case http1.EqualFold(name, "host"):
		if isHost(value) {
			e.host = value
		}
	}
}

// cutValue consumes "=" and a token or quoted string. It accepts unquoted IPv6 addresses, which many proxies
// send.
func cutValue(line []byte) (value, rest []byte, ok bool) {
	line, ok = bytes.CutPrefix(line, []byte("="))
	switch {
	case !ok:
		return nil, nil, false
	case len(line) == 0 || line[0] != '"':
		end := bytes.IndexAny(line, ",; \t\"")
		if end < 0 {
			end = len(line)
		}
		return line[:end], line[end:], true
	}
	escaped := false
	for i := 1; i < len(line); i++ {
		switch line[i] {
		case '\\':
			i, escaped = i+1, true
		case '"':
			if value = line[1:i]; escaped {
				value = unescape(value)
			}
			return value, line[i+1:], true
		}
	}
	return nil, nil, false
}

// unescape removes backslash escapes from a quoted string.
func unescape(s []byte) []byte {
	out := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' && i+1 < len(s) {
			i++
		}
		out = append(out, s[i])
	}
	return out
}

// tokenEnd returns the length of the token at the start of s (RFC 9110 section 5.6.2).
func tokenEnd(s []byte) int {
	for i, c := range s {
		if (c < '0' || c > '9') && (c|0x20 < 'a' || c|0x20 > 'z') && bytes.IndexByte([]byte("!#$%&'*+-.^_`|~"), c) < 0 {
			return i
		}
	}
	return len(s)
}
