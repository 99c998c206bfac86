package cache

import (
	"bytes"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// A cache key is a sequence of NUL-terminated fields; no part of a request can contain NUL. The key starts with
// the URL, in the form "host NUL path?query". Invalidation and purging match on that prefix.

// appendURL appends the first two fields of a key.
func (rt *Route) appendURL(out, host, path, query []byte, hasQuery bool) []byte {
	out = append(append(append(out, host...), 0), path...)
	return rt.appendQuery(out, query, hasQuery)
}

// appendQuery appends the parameters that belong to the key, in their original order and spelling.
func (rt *Route) appendQuery(out, query []byte, present bool) []byte {
	switch {
	case !present || rt.noQuery:
		return out
	case len(rt.query) == 0:
		return append(append(out, '?'), query...)
	}
	separator := byte('?')
	for parameter := range bytes.SplitSeq(query, []byte("&")) {
		for part := range bytes.SplitSeq(parameter, []byte(";")) { // some backends also split at semicolons
			if mayMatch(part, rt.query) {
				out, separator = append(append(out, separator), parameter...), '&'
				break
			}
		}
	}
	return out
}

// mayMatch reports whether a backend could interpret the name in a name=value pair as one of names. Backends
// differ in decoding, case and array syntax, and any spelling omitted from the cache key would let a client
// poison the cache.
func mayMatch(pair []byte, names []string) bool {
	name, _, _ := bytes.Cut(pair, []byte("="))
	if bytes.ContainsAny(name, "%+") {
		decoded, err := url.QueryUnescape(string(name))
		if err != nil || slices.Contains(names, string(name)) {
			return true
		}
		name = []byte(decoded)
	}
	name = bytes.TrimSpace(name)
	for _, want := range names {
		if n := len(want); len(name) >= n && similar(name[:n], want) && (len(name) == n || name[n] == '[') {
			return true
		}
	}
	return false
}

// similar reports whether name equals want, ignoring case and treating '-', '.' and ' ' as underscores, as CGI
// and PHP do.
func similar(name []byte, want string) bool {
	fold := func(c byte) byte {
		switch {
		case c == '-', c == '.', c == ' ':
			return '_'
		case 'A' <= c && c <= 'Z':
			return c + 'a' - 'A'
		}
		return c
	}
	if len(name) != len(want) {
		return false
	}
	for i, c := range name {
		if fold(c) != fold(want[i]) {
			return false
		}
	}
	return true
}

// appendOrigin appends to the cache key the other request properties that can affect the backend's response,
// such as the scheme, the authority, the rewritten path and the traffic split part.
func (rt *Route) appendOrigin(out []byte, c *filter.Context, part int) []byte {
	out = append(append(append(out, 0), c.Target.Host...), 0)
	out = append(append(out, c.Request.Authority()...), 0)
	out = append(append(out, c.Client.Host...), 0)
	out = append(append(out, c.Client.Scheme...), 0)
	out = append(strconv.AppendUint(out, uint64(c.Client.Port(c.Request)), 10), 0) // routes may send {port}
	out = append(strconv.AppendInt(out, int64(part), 10), 0)
	out = append(append(out, c.Target.Rewritten...), 0)
	out = append(rt.appendQuery(out, c.Target.Query, c.Target.Query != nil), 0)
	if c.Client.Trusted {
		for i, f := range c.Request.List() {
			if !f.Hop && (f.ID == http1.XForwardedPort || f.ID == http1.XForwardedOther) {
				out = c.Request.AppendLine(out, i)
			}
		}
	}
	return append(out, 0)
}

// appendHeaders appends the names and values of the named headers. An absent header differs from an empty one.
func appendHeaders(out []byte, h *filter.Header, names []string) []byte {
	for _, want := range names {
		out = append(out, want...)
		separator := byte(':')
		for name, value := range h.All {
			if !similar(name, want) {
				continue
			}
			if !http1.EqualFold(name, want) {
				out = append(append(out, '\n'), name...)
			}
			out, separator = appendNormalized(append(out, separator), want, value), ','
		}
		out = append(out, 0)
	}
	return out
}

// appendNormalized appends value without insignificant differences (RFC 9111 section 4.1): case and whitespace
// in the headers whose syntax is known, and the space after a comma, which depends on how lines were combined.
func appendNormalized(out []byte, name string, value []byte) []byte {
	if name == "accept-encoding" || name == "accept-language" {
		for _, c := range value {
			if 'A' <= c && c <= 'Z' {
				c += 'a' - 'A'
			}
			if c != ' ' && c != '\t' {
				out = append(out, c)
			}
		}
		return out
	}
	if name == "cookie" || name == "authorization" || strings.HasPrefix(name, "x-") || bytes.IndexByte(value, '"') >= 0 {
		return append(out, value...) // may identify a user
	}
	for {
		element, rest, more := bytes.Cut(value, []byte(","))
		if out = append(out, bytes.Trim(element, " \t")...); !more {
			return out
		}
		out, value = append(out, ','), rest
	}
}

// appendCookies appends the cookies that are part of the cache key, and reports whether the backend receives any
// other cookies.
func (rt *Route) appendCookies(out []byte, h *filter.Header) (_ []byte, others bool) {
	for name, value := range h.All {
		if !http1.EqualFold(name, "cookie") {
			continue
		}
		for cookie := range bytes.SplitSeq(value, []byte(";")) {
			cookie = bytes.TrimSpace(cookie)
			name, _, _ := bytes.Cut(cookie, []byte("="))
			if rt.keysCookie(cookie) {
				out = append(append(out, cookie...), ';')
			} else if len(cookie) > 0 && (len(name) == 0 || string(name) != rt.stickyCookie) {
				others = true
			}
		}
	}
	return append(out, 0), others && !slices.Contains(rt.headers, "cookie")
}

// keysCookie reports whether a cookie is part of the cache key. It also splits the cookie at commas and spaces,
// because some backends do.
func (rt *Route) keysCookie(cookie []byte) bool {
	if len(rt.cookies) == 0 {
		return false
	}
	for part := range bytes.FieldsFuncSeq(cookie, isSeparator) {
		if mayMatch(part, rt.cookies) {
			return true
		}
	}
	return false
}
