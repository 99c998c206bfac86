package cache

import (
	"bytes"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// isPerRequest reports whether a response header describes one exchange rather than the resource.
func isPerRequest(name []byte) bool {
	return oneOf(name, "age", "content-length", "set-cookie", "set-cookie2", "authentication-info", "x-request-id",
		"request-id", "x-correlation-id", "traceparent", "tracestate", "traceresponse", "x-trace-id", "x-amzn-trace-id",
		"server-timing") || hasPrefix(name, "ratelimit") || hasPrefix(name, "x-ratelimit") || hasPrefix(name, "x-b3-")
}

func oneOf(name []byte, lower ...string) bool {
	return slices.ContainsFunc(lower, func(other string) bool { return http1.EqualFold(name, other) })
}

func hasPrefix(name []byte, lower string) bool {
	return len(name) >= len(lower) && http1.EqualFold(name[:len(lower)], lower)
}

// echoes reports whether any response header that would normally be stored has requestID as its value.
func echoes(h *filter.Header, requestID []byte) bool {
	for name, value := range h.All {
		if bytes.Equal(bytes.TrimSpace(value), requestID) && !isPerRequest(name) {
			return true
		}
	}
	return false
}

// storedHeader returns the response header lines to cache, including a Date header. Headers that echo requestID
// are omitted.
func storedHeader(h *filter.Header, requestID []byte, received time.Time) []byte {
	const dateLine = len("Date: " + http.TimeFormat + "\r\n")
	out := filter.Header{Buf: slices.Grow([]byte(nil), len(h.Buf)-h.Start+dateLine)}
	for line := range bytes.Lines(h.Buf[h.Start:]) {
		name, value, _ := bytes.Cut(line, []byte(":"))
		if !isPerRequest(name) && !bytes.Equal(bytes.TrimSpace(value), requestID) {
			out.Buf = append(out.Buf, line...)
		}
	}
	if !out.Has("date") {
		out.Add("Date", received.UTC().Format(http.TimeFormat))
	}
	return out.Buf
}

// updatedHeader returns the stored headers updated with the headers of a 304 response (RFC 9111 section 3.2).
// Headers that describe the stored bytes are not updated.
func updatedHeader(stored []byte, update *filter.Header) filter.Header {
	update.DelFunc(func(name []byte) bool {
		return oneOf(name, "content-length", "content-encoding", "content-range", "content-md5", "content-digest", "etag")
	})
	replaced := map[string]bool{"date": true}
	for name := range update.All {
		replaced[strings.ToLower(string(name))] = true
	}
	out := filter.Header{Buf: slices.Clone(stored)}
	out.DelFunc(func(name []byte) bool { return replaced[strings.ToLower(string(name))] })
	out.Buf = append(out.Buf, update.Buf[update.Start:]...)
	return out
}

// tagsOf returns a response's purge tags, taken from its Cache-Tag and Surrogate-Key headers and separated by
// spaces.
func tagsOf(h *filter.Header) string {
	var tags []string
	for name, value := range h.All {
		if oneOf(name, "cache-tag", "surrogate-key") {
			tags = append(tags, strings.FieldsFunc(string(value), isSeparator)...)
		}
	}
	return strings.Clone(strings.Join(tags, " "))
}
