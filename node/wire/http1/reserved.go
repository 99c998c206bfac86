package http1

// Reserve prevents the client from supplying the named header. It removes all occurrences, including case and
// underscore variants, and makes Body drop such trailers. If value is non-nil, it adds the header with that
// value, which must satisfy [CheckValue].
//
// To add the header, Reserve copies the head into space, which it returns for reuse.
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
	case Forwarded, XForwardedPort, XForwardedOther, Lookalike: // client headers with these IDs may be dropped
		id = Other
	}
	h.list = append(h.list, Field{
		ID: id, tidy: true, name: uint32(start), nameEnd: uint32(start + len(name)),
		value: uint32(start + len(name) + len(": ")), valueEnd: uint32(len(space) - len("\r\n")), end: uint32(len(space)),
	})
	return space
}

// IsReserved reports whether header i has a name that was passed to Reserve, so that the client did
// not send it.
func (h *Head) IsReserved(i int) bool {
	name := h.Name(i)
	for _, reserved := range h.reserved {
		if len(name) == len(reserved) && looksLike(name, reserved) {
			return true
		}
	}
	return false
}

// looksLike compares names of equal length, ignoring case and treating underscores as hyphens, as CGI does.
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
