package cache

import (
	"bytes"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/compression"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// maxPosition is the upper bound to which byte positions in a range are clamped.
const maxPosition = 1 << 58

// respond serves the stored response that lookup has found.
func (t *transaction) respond() *filter.Response {
	e := t.entry
	t.served = e
	r := t.respondWith(e.status, e.header, t.body)
	t.reader.entry, t.reader.shard = e, t.shard
	r.Header.Buf = strconv.AppendInt(append(r.Header.Buf, "Age: "...), int64(e.age(t.now)/time.Second), 10)
	r.Header.Buf = append(r.Header.Buf, "\r\n"...)
	return r
}

// respondWith builds a response from a cached status, header and body, applying the request's preconditions and
// Range header (RFC 9110 section 13.2.2).
func (t *transaction) respondWith(status int, header []byte, b *body) *filter.Response {
	t.reader = reader{body: b, rest: b.data}
	r := t.c.Stream(status, &t.reader, 0)
	r.Kind, r.Header.Buf = filter.Proxied, append(r.Header.Buf, header...)
	switch {
	case status == http.StatusNoContent:
		return r
	case status != http.StatusOK:
	case t.conditional && t.notModified(&r.Header):
		r.Status, t.reader.rest = http.StatusNotModified, nil
		r.Header.DelFunc(describesBody)
		return r
	case t.ranged && t.c.Request.Method == http1.GET && t.meetsIfRange(&r.Header):
		t.selectRange(r)
	}
	r.Length = int64(len(t.reader.rest))
	r.Header.Buf = http1.AppendContentLength(r.Header.Buf, r.Length)
	return r
}

// describesBody reports whether a header describes the response body and is therefore omitted from a 304
// response (RFC 9110 section 15.4.5).
func describesBody(name []byte) bool {
	return oneOf(name, "content-length", "content-type", "content-encoding", "content-language", "content-range")
}

// notModified reports whether the client already has the response (RFC 9111 section 4.3.2).
func (t *transaction) notModified(h *filter.Header) bool {
	r := t.c.Request
	i := r.Lookup("if-none-match", 0)
	if i < 0 {
		since, valid := parseDate(r.EndToEnd("if-modified-since"))
		modified, known := dateOf(h, "last-modified")
		if !known {
			modified, known = dateOf(h, "date")
		}
		return valid && known && !modified.After(since)
	}
	tag, _ := h.Get("etag")
	for ; i >= 0; i = r.Lookup("if-none-match", i+1) {
		list := r.Value(i)
		if t.route.compresses {
			t.scratch = compression.AppendOriginals(t.scratch[:0], list)
			list = t.scratch
		}
		for len(list) > 0 {
			var sent []byte
			sent, list = cutElement(list)
			if string(sent) == "*" || len(tag) > 0 && bytes.Equal(opaqueTag(sent), opaqueTag(tag)) {
				return true
			}
		}
	}
	return false
}

func opaqueTag(tag []byte) []byte { return bytes.TrimPrefix(tag, []byte("W/")) }

// meetsIfRange reports whether If-Range is absent or strongly matches the response (RFC 9110 section 13.1.5).
func (t *transaction) meetsIfRange(h *filter.Header) bool {
	validator := t.c.Request.EndToEnd("if-range")
	if validator == nil {
		return true
	}
	name := "last-modified"
	if bytes.HasPrefix(validator, []byte(`"`)) {
		name = "etag"
	}
	value, ok := h.Get(name)
	return ok && bytes.Equal(value, validator)
}

// selectRange applies the request's Range header, turning r into a 206 or 416 response. It ignores a Range
// header that is malformed or lists multiple ranges (RFC 9110 section 14.2).
func (t *transaction) selectRange(r *filter.Response) {
	size := int64(len(t.reader.rest))
	start, end, ok := parseRange(t.c.Request.EndToEnd("range"), size)
	if !ok || size == 0 {
		return
	}
	r.Header.DelFunc(func(name []byte) bool { return oneOf(name, "content-range", "content-md5", "content-digest") })
	if start >= end {
		r.Status, t.reader.rest = http.StatusRequestedRangeNotSatisfiable, nil
		r.Header.Buf = fmt.Appendf(r.Header.Buf[:0], "Content-Range: bytes */%d\r\n", size)
		return
	}
	r.Status, t.reader.rest = http.StatusPartialContent, t.reader.rest[start:end]
	out := strconv.AppendInt(append(r.Header.Buf, "Content-Range: bytes "...), start, 10)
	out = strconv.AppendInt(append(out, '-'), end-1, 10)
	r.Header.Buf = append(strconv.AppendInt(append(out, '/'), size, 10), "\r\n"...)
}

// parseRange parses a Range header with a single byte range. end is exclusive, and the range is unsatisfiable if
// start >= end.
func parseRange(value []byte, size int64) (start, end int64, ok bool) {
	if !hasPrefix(value, "bytes=") {
		return 0, 0, false
	}
	from, to, found := bytes.Cut(bytes.TrimSpace(value[len("bytes="):]), []byte("-"))
	first, hasFirst := parseNumber(from, maxPosition)
	last, hasLast := parseNumber(to, maxPosition)
	switch {
	case len(from) == 0 && hasLast:
		return max(size-last, 0), size, true
	case hasFirst && found && len(to) == 0:
		return first, size, true
	}
	return first, min(last+1, size), hasFirst && hasLast && first <= last
}

// completeLength returns the size of the whole body, from the Content-Range of a 206.
func completeLength(h *filter.Header) (int64, bool) {
	value, _ := h.Get("content-range")
	_, size, _ := bytes.Cut(value, []byte("/"))
	return parseNumber(size, maxPosition)
}
