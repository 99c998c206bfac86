package http1

import "bytes"

// Form is the form of a request target (RFC 9112 section 3.2).
type Form uint8

const (
	OriginForm    Form = iota // /path?query
	AbsoluteForm              // http://host/path?query
	AuthorityForm             // host:port, only for CONNECT
	AsteriskForm              // *, only for OPTIONS
)

// Target is a request target. Methods of [Request] return its parts.
type Target struct {
	Form Form
	// HTTPS reports whether a target in absolute-form has the scheme https. For other forms, the connection determines
	// the scheme.
	HTTPS bool

	hasQuery                       bool
	target, authority, path, query span
}

// parse parses the target in the given span, which must be non-empty and free of control characters.
func (t *Target) parse(buf []byte, where span, method Method) Reason {
	t.target = where
	b := buf[where.start:where.end]
	if bytes.IndexByte(b, '#') >= 0 {
		// Some parsers end the target at "#", and others include it in the path.
		return FragmentInTarget
	}
	switch {
	case method == CONNECT:
		return t.authorityForm(b)
	case b[0] == '/':
		t.Form = OriginForm
		t.split(b, where.start)
		return none
	case len(b) == 1 && b[0] == '*' && method == OPTIONS:
		t.Form, t.path = AsteriskForm, where
		return none
	}
	return t.absoluteForm(b)
}

// split sets path and query from b, which begins at offset at.
func (t *Target) split(b []byte, at uint32) {
	end := at + uint32(len(b))
	t.path = span{at, end}
	t.query = span{end, end}
	if mark := bytes.IndexByte(b, '?'); mark >= 0 {
		t.path.end, t.query.start, t.hasQuery = at+uint32(mark), at+uint32(mark)+1, true
	}
}

// authorityForm reads host ":" port, both required (RFC 9112 section 3.2.3).
func (t *Target) authorityForm(b []byte) Reason {
	host, port, ok := splitAuthority(b)
	if !ok || len(host) == 0 || len(port) == 0 {
		return BadAuthority
	}
	t.Form, t.authority = AuthorityForm, t.target
	t.path = span{t.target.end, t.target.end}
	t.query = t.path
	return none
}

// absoluteForm reads an http or https URI (RFC 9110 section 4.2).
func (t *Target) absoluteForm(b []byte) Reason {
	const plain, secure = "http://", "https://"
	size := len(plain)
	switch {
	case len(b) >= len(plain) && sameName(b[:len(plain)], plain):
	case len(b) >= len(secure) && sameName(b[:len(secure)], secure):
		t.HTTPS = true
		size = len(secure)
	default:
		return BadTarget
	}
	t.Form = AbsoluteForm
	end := size
	for end < len(b) && b[end] != '/' && b[end] != '?' {
		end++
	}
	if !validAuthority(b[size:end]) {
		return BadAuthority
	}
	t.authority = span{t.target.start + uint32(size), t.target.start + uint32(end)}
	t.split(b[end:], t.authority.end)
	return none
}

// validAuthority reports whether b is a host with an optional port.
func validAuthority(b []byte) bool {
	host, _, ok := splitAuthority(b)
	return ok && len(host) > 0
}

// splitAuthority splits host [":" port]. ok reports whether both are valid. The port may be empty (RFC 3986 section
// 3.2.3).
func splitAuthority(b []byte) (host, port []byte, ok bool) {
	end := 0
	if len(b) > 0 && b[0] == '[' {
		closing := bytes.IndexByte(b, ']')
		if closing < 0 || !validIPv6(b[1:closing]) {
			return nil, nil, false
		}
		end = closing + 1
	} else {
		for end < len(b) && is(b[end], inHost) {
			end++
		}
	}
	if end == len(b) {
		return b, nil, true
	}
	if b[end] != ':' {
		return nil, nil, false
	}
	return b[:end], b[end+1:], validPort(b[end+1:])
}

// validPort reports whether b is a port of up to five digits. Leading zeros are allowed.
func validPort(b []byte) bool {
	n := 0
	for _, c := range b {
		if !is(c, isDigit) {
			return false
		}
		n = n*10 + int(c-'0')
	}
	return len(b) <= 5 && n <= 0xFFFF
}

// validIPv6 reports whether b is an IPv6 address without a zone (RFC 3986 section 3.2.2).
func validIPv6(b []byte) bool {
	groups, gap := 0, false
	if len(b) >= 2 && b[0] == ':' && b[1] == ':' {
		gap, b = true, b[2:]
	}
	for len(b) > 0 {
		digits := 0
		for digits < len(b) && is(b[digits], isHex) {
			digits++
		}
		if digits < len(b) && b[digits] == '.' {
			return validIPv4(b) && isComplete(groups+2, gap)
		}
		if digits == 0 || digits > 4 {
			return false
		}
		groups++
		if b = b[digits:]; len(b) == 0 {
			break
		}
		if b[0] != ':' || len(b) == 1 { // the last group may not be empty
			return false
		}
		b = b[1:]
		if b[0] == ':' {
			if gap {
				return false
			}
			gap, b = true, b[1:]
		}
	}
	return isComplete(groups, gap)
}

// isComplete reports whether the groups of an IPv6 address add up to 128 bits. gap reports whether the address
// contains "::", which stands for at least one group.
func isComplete(groups int, gap bool) bool { return !gap && groups == 8 || gap && groups < 8 }

func validIPv4(b []byte) bool {
	parts := 0
	for {
		n, digits := 0, 0
		for digits < len(b) && digits < 4 && is(b[digits], isDigit) {
			n = n*10 + int(b[digits]-'0')
			digits++
		}
		if digits == 0 || digits > 3 || n > 255 || digits > 1 && b[0] == '0' {
			return false
		}
		parts++
		if b = b[digits:]; len(b) == 0 {
			return parts == 4
		}
		if b[0] != '.' || parts == 4 {
			return false
		}
		b = b[1:]
	}
}
