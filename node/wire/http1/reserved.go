package http1

// Reserve makes a field one that only the proxy sends. It removes all fields with this name, in any case and also with underscores instead of
// hyphens, and then adds one with value, unless that is nil. It also makes a Body drop trailers with the name.
//
// To add a field, Reserve copies the head to space, which it returns for the next request. The value must be valid, see [CheckValue].
func (h *Head) Reserve(name string, value, space []byte) []byte {
	kept := h.list[:0]
	for i := range h.list {
		if l := h.list[i]; int(l.nameEnd-l.name) != len(name) || !looksLike(h.Name(i), name) {
			kept = append(kept, l)
		}
	}
	h.list, h.reserved = kept, append(h.reserved, name)
	if value == nil {
		return space
	}
	space = append(space[:0], h.buf...)
	start := len(space)
	space = append(append(append(append(space, name...), ": "...), value...), "\r\n"...)
	h.buf = space
	id := IDOf(name)
	switch id {
	case Forwarded, XForwardedPort, XForwardedOther, Lookalike: // a client's field with this ID may be dropped
		id = Other
	}
	h.list = append(h.list, Field{
		ID: id, tidy: true, name: uint32(start), nameEnd: uint32(start + len(name)),
		value: uint32(start + len(name) + len(": ")), valueEnd: uint32(len(space) - len("\r\n")), end: uint32(len(space)),
	})
	return space
}

// looksLike compares names of the same length. An underscore is equal to a hyphen, as for CGI programs.
func looksLike(b []byte, name string) bool {
	fold := func(c byte) byte {
		if c == '_' {
			return '-'
		}
		return lowerByte(c)
	}
	for i := range b {
		if fold(b[i]) != fold(name[i]) {
			return false
		}
	}
	return true
}
