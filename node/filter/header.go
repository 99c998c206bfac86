package filter

import (
	"bytes"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Header is a header section in wire format: Buf[Start:] holds lines of the form "Name: value\r\n". Lookup
// methods take lower-case names. The Add methods do not validate their input.
type Header struct {
	Buf   []byte
	Start int
}

// All yields the name and value of each line. Lines added during the iteration are not visited.
func (h *Header) All(yield func(name, value []byte) bool) {
	for line := range bytes.Lines(h.Buf[h.Start:]) {
		colon := bytes.IndexByte(line, ':')
		if !yield(line[:colon], bytes.TrimSpace(line[colon+1:])) {
			return
		}
	}
}

// Get returns the first value of a header, and whether it is present. The value is valid until a line is deleted.
func (h *Header) Get(name string) (value []byte, ok bool) {
	for line := range bytes.Lines(h.Buf[h.Start:]) {
		if len(line) > len(name) && line[len(name)] == ':' && http1.EqualFold(line[:len(name)], name) {
			return bytes.TrimSpace(line[len(name)+1:]), true
		}
	}
	return nil, false
}

// Has reports whether a header is present.
func (h *Header) Has(name string) bool {
	_, ok := h.Get(name)
	return ok
}

// HasToken reports whether a comma-separated header lists token, ignoring case.
func (h *Header) HasToken(name, token string) bool {
	for n, list := range h.All {
		if !http1.EqualFold(n, name) {
			continue
		}
		for element, rest := http1.NextElement(list); element != nil; element, rest = http1.NextElement(rest) {
			if bytes.EqualFold(element, []byte(token)) {
				return true
			}
		}
	}
	return false
}

// Add appends a header line.
func (h *Header) Add(name, value string) {
	h.Buf = append(append(append(append(h.Buf, name...), ": "...), value...), "\r\n"...)
}

// AddBytes is like Add, but takes the value as a byte slice.
func (h *Header) AddBytes(name string, value []byte) {
	h.Buf = append(append(append(append(h.Buf, name...), ": "...), value...), "\r\n"...)
}

// AddRetryAfter adds Retry-After, rounded up to whole seconds.
func (h *Header) AddRetryAfter(d time.Duration) {
	h.Add("Retry-After", strconv.FormatInt(int64((d+time.Second-1)/time.Second), 10))
}

// AddContentType adds the Content-Type of a body that the proxy generates. It appends charset=utf-8 to text
// media types.
func (h *Header) AddContentType(mediaType string) {
	if strings.HasPrefix(mediaType, "text/") {
		mediaType += "; charset=utf-8"
	}
	h.Add("Content-Type", mediaType)
}

// AddVary adds a header name to Vary, unless Vary already covers it.
func (h *Header) AddVary(name string) {
	if !h.Has("vary") || !h.HasToken("vary", name) && !h.HasToken("vary", "*") {
		h.Add("Vary", name)
	}
}

// Del deletes all lines of a header.
func (h *Header) Del(name string) {
	h.DelFunc(func(n []byte) bool { return http1.EqualFold(n, name) })
}

// DelFunc deletes the lines whose name satisfies del.
func (h *Header) DelFunc(del func(name []byte) bool) {
	kept := h.Start
	for line := range bytes.Lines(h.Buf[h.Start:]) {
		if !del(line[:bytes.IndexByte(line, ':')]) {
			kept += copy(h.Buf[kept:], line)
		}
	}
	h.Buf = h.Buf[:kept]
}

// Rewrite replaces each value of a header with the bytes that edit appends to out. The rewritten lines move
// to the end.
func (h *Header) Rewrite(name string, edit func(out, value []byte) []byte) {
	end := len(h.Buf)
	for n, value := range h.All {
		if http1.EqualFold(n, name) {
			h.Buf = append(edit(append(append(h.Buf, n...), ": "...), value), "\r\n"...)
		}
	}
	old := Header{Buf: h.Buf[:end], Start: h.Start}
	old.Del(name)
	h.Buf = append(old.Buf, h.Buf[end:]...)
}

// MakePrivate prevents shared caches from storing the response.
func (h *Header) MakePrivate() {
	kept := make([]byte, 0, 128)
	for name, value := range h.All {
		for http1.EqualFold(name, "cache-control") && len(value) > 0 {
			var directive []byte
			directive, value = nextDirective(value)
			key, _, _ := bytes.Cut(directive, []byte("="))
			shared := http1.EqualFold(key, "public") || http1.EqualFold(key, "s-maxage")
			if len(key) > 0 && !shared && !http1.EqualFold(key, "private") {
				kept = append(append(kept, directive...), ", "...)
			}
		}
	}

	h.Del("cache-control")
	h.DelFunc(overridesCacheControl)
	h.AddBytes("Cache-Control", append(kept, "private"...))
}

// MakePrivateUnlessPublic is like MakePrivate, but leaves a public response alone.
func (h *Header) MakePrivateUnlessPublic() {
	switch {
	case h.HasToken("cache-control", "no-store"):
		h.DelFunc(overridesCacheControl)
	case !h.HasToken("cache-control", "public") || h.HasToken("cache-control", "private"):
		h.MakePrivate()
	}
}

// overridesCacheControl reports whether some shared caches prefer a header to Cache-Control, as with
// CDN-Cache-Control (RFC 9213) and its vendor variants.
func overridesCacheControl(name []byte) bool {
	const suffix = "-cache-control"
	return len(name) > len(suffix) && http1.EqualFold(name[len(name)-len(suffix):], suffix) ||
		http1.EqualFold(name, "surrogate-control") || http1.EqualFold(name, "x-accel-expires")
}

// nextDirective splits off a Cache-Control directive, whose quoted argument may contain commas.
func nextDirective(list []byte) (directive, rest []byte) {
	for i := 0; i < len(list); i++ {
		switch list[i] {
		case '"':
			i += bytes.IndexByte(list[i+1:], '"') + 1
		case ',', ' ', '\t':
			return list[:i], list[i+1:]
		}
	}
	return list, nil
}
