package http1

import "bytes"

// Message limits. They are not configurable, because a node with a higher limit would accept messages that
// the next hop rejects.
const (
	MaxHead      = 64 << 10 // bytes per head, including leading and trailing empty lines
	MaxFields    = 1024     // headers per head
	MaxTrailer   = 16 << 10 // bytes of request trailers, including the final CRLF; responses use MaxHead
	MaxTrailers  = 128      // trailers per message
	MaxMethod    = 64       // bytes per method
	MaxTarget    = 32 << 10 // bytes per request target
	MaxChunkLine = 1024     // bytes per chunk header, including extensions and CRLF
	MaxOptions   = 64       // Connection options per message
)

// Field is one header line. Use [Fields] to get its name and value.
type Field struct {
	ID ID
	// Hop is set if the header must not be forwarded, because it is hop-by-hop or not allowed as a trailer.
	// See [Head].
	Hop bool

	tidy                 bool // the line is exactly "name: value" and CRLF
	name, nameEnd        uint32
	value, valueEnd, end uint32 // end is after the CRLF
}

// Fields is an ordered list of headers or trailers. It stores offsets instead of slices, so the garbage
// collector has no pointers to follow and the buffer may move during parsing.
type Fields struct {
	buf  []byte
	list []Field
	seen set

	next     int // offset of the first unparsed line
	searched int // offset at which to resume the search for its line ending

	tolerant bool // the message is from a backend; see the package comment
	bareLF   bool // a line may end with LF only
}

// maxPooledFields limits the capacity retained between messages, so that one large head does not permanently
// bloat a pool.
const maxPooledFields = 256

func (f *Fields) reset() {
	list := f.list[:0]
	if cap(list) > maxPooledFields {
		list = nil
	}
	*f = Fields{list: list}
}

// List returns the headers in order. Callers may modify only Hop.
func (f *Fields) List() []Field { return f.list }

// Len returns the number of headers.
func (f *Fields) Len() int { return len(f.list) }

// Name returns the name of header i as received.
func (f *Fields) Name(i int) []byte {
	l := &f.list[i]
	return f.buf[l.name:l.nameEnd:l.nameEnd]
}

// Value returns the value of header i without surrounding whitespace. It contains no control characters
// except tabs. Bytes above 0x7F are unchanged.
func (f *Fields) Value(i int) []byte {
	l := &f.list[i]
	return f.buf[l.value:l.valueEnd:l.valueEnd]
}

// Has reports whether a header with the given ID is present. It does not support Other.
func (f *Fields) Has(id ID) bool { return f.seen.has(id) }

// Find returns the index of the first header with the given ID at or after i, or -1. It takes constant time
// if the header is absent.
func (f *Fields) Find(id ID, i int) int {
	if !f.seen.has(id) {
		return -1
	}
	for ; i < len(f.list); i++ {
		if f.list[i].ID == id {
			return i
		}
	}
	return -1
}

// Get returns the value of the first header with the given ID, or nil.
func (f *Fields) Get(id ID) []byte {
	if i := f.Find(id, 0); i >= 0 {
		return f.Value(i)
	}
	return nil
}

// Lookup returns the index of the first header with the given case-insensitive name at or after i, or -1.
func (f *Fields) Lookup(name string, i int) int {
	for ; i < len(f.list); i++ {
		if l := &f.list[i]; int(l.nameEnd-l.name) == len(name) && sameName(f.Name(i), name) {
			return i
		}
	}
	return -1
}

// EndToEnd returns the value of the first end-to-end header with the given case-insensitive name, or nil.
func (f *Fields) EndToEnd(name string) []byte {
	for i := f.Lookup(name, 0); i >= 0; i = f.Lookup(name, i+1) {
		if !f.list[i].Hop {
			return f.Value(i)
		}
	}
	return nil
}

func sameName(b []byte, name string) bool {
	for i := range len(b) {
		if lowerByte(b[i]) != lowerByte(name[i]) {
			return false
		}
	}
	return true
}

// AppendLine appends header i as received, with a single space before the value.
func (f *Fields) AppendLine(dst []byte, i int) []byte {
	l := &f.list[i]
	if l.tidy {
		return append(dst, f.buf[l.name:l.end]...)
	}
	dst = append(dst, f.buf[l.name:l.nameEnd]...)
	dst = append(dst, ": "...)
	dst = append(dst, f.buf[l.value:l.valueEnd]...)
	return append(dst, "\r\n"...)
}

// isIncomplete reports, without parsing, whether the next line in buf is still unterminated. It returns false
// once buf reaches limit bytes, so that syntax errors take precedence over the length error.
func (f *Fields) isIncomplete(buf []byte, limit int) bool {
	if f.searched <= f.next || len(buf) >= limit || bytes.IndexByte(buf[f.searched:], '\n') >= 0 {
		return false
	}
	f.searched = len(buf)
	return true
}

// orIncomplete returns r unchanged unless r is needMore. For needMore, it returns tooLong if window has reached
// limit bytes, and otherwise the Reason constant none.
func (f *Fields) orIncomplete(r Reason, window []byte, limit int, tooLong Reason) Reason {
	switch {
	case r != needMore:
		return r
	case len(window) >= limit:
		return tooLong
	}
	f.searched = len(window)
	return none
}

// line parses the line at f.next and adds it to the list. It returns needMore if the line is incomplete, and
// endOfSection once it has consumed the terminating empty line.
func (f *Fields) line(buf []byte, most int, tooMany Reason) Reason {
	start := f.next
	if start >= len(buf) {
		return needMore
	}
	i, class := start, uint8(0)
	for i < len(buf) {
		c := classes[buf[i]]
		if c&inToken == 0 {
			break
		}
		class |= c
		i++
	}
	nameEnd := i
	if i == len(buf) {
		return needMore
	}
	if buf[i] != ':' && f.tolerant && i > start { // RFC 9112 section 5.1: a proxy removes the whitespace from a response
		for i < len(buf) && isBlank(buf[i]) {
			i++
		}
		if i == len(buf) {
			return needMore
		}
	}
	if i == start || buf[i] != ':' {
		return f.fieldError(buf, i)
	}
	i++
	for i < len(buf) && isBlank(buf[i]) {
		i++
	}
	value := i
	for {
		if i = skipText(buf, i); i == len(buf) {
			return needMore
		}
		if buf[i] != '\t' {
			break
		}
		i++
	}
	ending := len("\r\n")
	if buf[i] != '\r' || i+1 == len(buf) || buf[i+1] != '\n' {
		var r Reason
		if ending, r = lineEnding(buf, i, f.bareLF, ControlInValue); r != none {
			return r
		}
	}
	valueEnd := i
	for valueEnd > value && isBlank(buf[valueEnd-1]) {
		valueEnd--
	}
	if len(f.list) >= most {
		return tooMany
	}
	id, hop := identify(buf[start:nameEnd]), false
	if id == Other && class&underscore != 0 {
		if of := lookalike(buf[start:nameEnd]); of != Other {
			id, hop = Lookalike, (alwaysHop | rewritten).has(of)
		}
	}
	if buf[nameEnd] != ':' && forbiddenTrailers.has(id) {
		return SpaceBeforeColon // many parsers would ignore this framing header
	}
	f.seen |= 1 << id
	f.list = append(f.list, Field{
		ID: id, Hop: hop,
		tidy: value == nameEnd+2 && buf[nameEnd+1] == ' ' && valueEnd == i && ending == len("\r\n"),
		name: uint32(start), nameEnd: uint32(nameEnd), value: uint32(value), valueEnd: uint32(valueEnd), end: uint32(i + ending),
	})
	f.next = i + ending
	return none
}

// fieldError returns the reason a line is not a valid header, or endOfSection. i is the index after the name.
func (f *Fields) fieldError(buf []byte, i int) Reason {
	first := i == f.next
	switch c := buf[i]; {
	case (c == '\r' || c == '\n') && first:
		n, r := lineEnding(buf, i, f.bareLF, none)
		if r == none {
			f.next = i + n
			return endOfSection
		}
		return r
	case c == '\r' || c == '\n':
		if _, r := lineEnding(buf, i, f.bareLF, none); r != none {
			return r
		}
		return NoColon
	case isBlank(c) && first:
		return ObsFold
	case isBlank(c):
		return SpaceBeforeColon
	case c == ':':
		return EmptyName
	}
	return BadName
}

// lineEnding is like endOfLine but also returns the length of the line ending. If bareLF is set, it accepts a
// lone LF (RFC 9112 section 2.2).
func lineEnding(buf []byte, i int, bareLF bool, other Reason) (n int, r Reason) {
	if bareLF && buf[i] == '\n' {
		return 1, none
	}
	return len("\r\n"), endOfLine(buf, i, other)
}

// endOfLine checks for a CRLF at buf[i] and returns none, meaning no error, if it is present. If buf[i] is
// neither CR nor LF, it returns other.
func endOfLine(buf []byte, i int, other Reason) Reason {
	switch {
	case buf[i] == '\n':
		return BareLF
	case buf[i] != '\r':
		return other
	case i+1 == len(buf):
		return needMore
	case buf[i+1] != '\n':
		return BareCR
	}
	return none
}
