package requesthead

import (
	"errors"
	"slices"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// ErrMalformed means that the request's stream must be reset (RFC 9113 section 8.1.1, RFC 9114 section
// 4.1.2). All other errors are of type [http1.Reason] and result in an error response.
var ErrMalformed = errors.New("malformed request")

const (
	// MaxSize is the maximum header section size, including the per-header overhead of HTTP/2 and HTTP/3.
	MaxSize = http1.MaxHead
	// fieldOverhead is added to the size of each header (RFC 9113 section 6.5.2, RFC 9114 section 4.2.2).
	fieldOverhead = 32
	// ownLines is the number of lines reserved for generated headers: Host, Cookie, Trailer and
	// Transfer-Encoding.
	ownLines = 4
	// keptAccept is the number of Accept header bytes retained for the error response to an oversized header
	// section.
	keptAccept = 1 << 10
)

// Request pseudo-headers.
const (
	method = iota
	scheme
	authority
	path
	protocol
	pseudoCount
)

var pseudoNames = [pseudoCount]string{":method", ":scheme", ":authority", ":path", ":protocol"}

// Builder collects a request's headers. The zero value is ready to use.
type Builder struct {
	malformed bool
	rejected  http1.Reason // zero unless rejected
	full      bool         // the section is too large, so its lines are discarded

	size, count int
	regular     bool // a regular header has been seen
	given       [pseudoCount]bool
	pseudo      [pseudoCount][]byte

	hosts, lengths           int
	host, length             []byte
	expects                  bool
	accept, cookie, announce []byte // combined values of repeated headers
	lines                    []byte
}

// Reset clears the request but keeps the buffers.
func (b *Builder) Reset() {
	kept := *b
	*b = Builder{
		host: kept.host[:0], length: kept.length[:0], accept: kept.accept[:0],
		cookie: kept.cookie[:0], announce: kept.announce[:0], lines: kept.lines[:0],
	}
	for i := range kept.pseudo {
		b.pseudo[i] = kept.pseudo[i][:0]
	}
}

// Memory returns the size of the builder's buffers, in bytes.
func (b *Builder) Memory() int { return cap(b.lines) + cap(b.cookie) + cap(b.pseudo[path]) }

// reject marks the request as rejected. The first reason wins.
func (b *Builder) reject(why error) {
	if reason, ok := why.(http1.Reason); ok && b.rejected == 0 {
		b.rejected = reason
	}
}

// TooLong rejects a request whose headers were too large to read.
func (b *Builder) TooLong() { b.overflow(http1.HeadTooLong) }

// overflow rejects an oversized request and discards the header lines collected so far.
func (b *Builder) overflow(why http1.Reason) {
	b.reject(why)
	b.full, b.lines, b.cookie, b.announce = true, b.lines[:0], b.cookie[:0], b.announce[:0]
}

// Add adds a header.
func Add[T http1.Text](b *Builder, name, value T) {
	if b.size += len(name) + len(value) + fieldOverhead; b.size > MaxSize && !b.full {
		b.overflow(http1.HeadTooLong)
	}
	switch {
	case b.malformed:
	case len(name) > 0 && name[0] == ':':
		addPseudo(b, name, value)
	case !isFieldName(name):
		b.malformed = true
	default:
		b.regular = true
		addField(b, name, value)
	}
}

// isFieldName reports whether name is valid in HTTP/2 and HTTP/3, which forbid uppercase (RFC 9113 section
// 8.2.1, RFC 9114 section 4.2).
func isFieldName[T http1.Text](name T) bool {
	for i := range len(name) {
		if 'A' <= name[i] && name[i] <= 'Z' {
			return false
		}
	}
	return http1.CheckName(name) == nil
}

// hasControls reports whether value contains forbidden control characters (RFC 9110 section 5.5).
func hasControls[T http1.Text](value T) bool {
	for i := range len(value) {
		if c := value[i]; c < ' ' && c != '\t' || c == 0x7F {
			return true
		}
	}
	return false
}

// addPseudo adds a pseudo-header (RFC 9113 section 8.3). Its value is validated later, with the request line.
func addPseudo[T http1.Text](b *Builder, name, value T) {
	i := slices.IndexFunc(pseudoNames[:], func(known string) bool { return string(name) == known })
	if i < 0 || b.regular || b.given[i] || hasControls(value) {
		b.malformed = true
		return
	}
	b.given[i] = true
	switch {
	case i == path && len(value) > http1.MaxTarget:
		b.reject(http1.TargetTooLong)
		b.pseudo[i] = append(b.pseudo[i], '/')
	case !b.full:
		b.pseudo[i] = append(b.pseudo[i], value...)
	}
}

// addField adds a regular header, translating those that HTTP/1.1 expresses differently.
func addField[T http1.Text](b *Builder, name, value T) {
	switch string(name) {
	case "connection", "proxy-connection", "keep-alive", "transfer-encoding", "upgrade":
		b.malformed = true // connection-specific (RFC 9113 section 8.2.2)
		return
	case "te":
		b.malformed = string(value) != "trailers" // any other value is forbidden (RFC 9113 section 8.2.2)
	case "host":
		if b.hosts++; !b.full {
			b.host = append(b.host[:0], value...)
		}
		return
	case "content-length":
		if b.lengths++; b.lengths > 1 && string(value) != string(b.length) {
			b.reject(http1.DifferingContentLengths)
		}
		b.length = append(b.length[:0], value[:min(len(value), maxDigits)]...)
		return
	case "cookie":
		b.cookie = gather(b, b.cookie, value, "; ") // RFC 9113 section 8.2.3
		return
	case "trailer":
		b.announce = gather(b, b.announce, value, ", ")
		return
	case "expect":
		if b.expects = true; b.given[protocol] {
			return
		}
	case "sec-websocket-key":
		if b.given[protocol] {
			return // not part of the handshake (RFC 8441 section 5)
		}
	case "accept":
		if len(b.accept)+len(value) < keptAccept {
			b.accept = appendElement(b.accept, value, ", ")
		}
	}
	addLine(b, name, value)
}

// gather validates value and appends it to list, which combines repeated headers into a single header line.
func gather[T http1.Text](b *Builder, list []byte, value T, separator string) []byte {
	if http1.CheckValue(value) != nil {
		invalid(b, value)
	} else if !b.full {
		list = appendElement(list, value, separator)
	}
	return list
}

func appendElement[T http1.Text](list []byte, value T, separator string) []byte {
	if len(list) > 0 && len(value) > 0 {
		list = append(list, separator...)
	}
	return append(list, value...)
}

// invalid handles a header value that is invalid in HTTP/1.1. Control characters make the request malformed,
// while surrounding whitespace results in an error response.
func invalid[T http1.Text](b *Builder, value T) {
	if hasControls(value) {
		b.malformed = true
	} else {
		b.reject(http1.ControlInValue)
	}
}

func addLine[T http1.Text](b *Builder, name, value T) {
	if b.full {
		return
	}
	begin := len(b.lines)
	lines, err := http1.AppendField(b.lines, name, value)
	if err != nil {
		invalid(b, value)
		return
	}
	capitalize(lines[begin:][:len(name)])
	b.lines = lines
	if b.count++; b.count > http1.MaxFields-ownLines {
		b.overflow(http1.TooManyFields)
	}
}

// capitalize converts name to the canonical case that HTTP/1 servers expect.
func capitalize(name []byte) {
	first := true
	for i, c := range name {
		if first && 'a' <= c && c <= 'z' {
			name[i] = c - 'a' + 'A'
		}
		first = c == '-'
	}
}
