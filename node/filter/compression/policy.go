// Package compression compresses response bodies: it decides which responses are compressed for which clients, and owns the encoders.
//
// It does not write heads or bodies. The order of calls for a response: [Policy.Varies], [Policy.Select], [Encoders.Start], Write and Flush or
// Close, [Encoder.Release].
package compression

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Coding is a content coding. The zero value is none.
type Coding = resourcev1.Coding

// numCodings is the number of values, with that of no coding.
const numCodings = resourcev1.Coding_CODING_GZIP + 1

// Name returns the coding as Content-Encoding has it.
func Name(c Coding) string { return names[c] }

var names = map[Coding]string{resourcev1.Coding_CODING_ZSTD: "zstd", resourcev1.Coding_CODING_BR: "br", resourcev1.Coding_CODING_GZIP: "gzip"}

// Policy is the compiled compression section of a route. It is immutable and safe for concurrent use.
type Policy struct {
	codings []Coding // in the order of preference
	types   []string // empty: isText decides
	least   int64
}

// New compiles a policy.
func New(c *resourcev1.Compression) *Policy {
	return &Policy{codings: slices.Clone(c.GetAlgorithms()), types: slices.Clone(c.GetTypes()), least: int64(c.GetMinBytes())}
}

// IsLong reports whether a body with this length is long enough.
func (p *Policy) IsLong(length int64) bool { return length > 0 && length >= p.least }

// Varies reports whether the response to some clients is compressed, so that caches must compare Accept-Encoding. It is also true for responses
// that describe such a response without its body, to HEAD or with status 304, and for parts of it.
func (p *Policy) Varies(a *http1.Response) bool {
	switch {
	case a.Status < 200, a.ContentLength >= 0 && a.Status != 304 && a.Status != 206 && !p.IsLong(a.ContentLength), isEncoded(a), hasDigest(a):
		return false
	case hasDirective(&a.Head, "no-transform"): // RFC 9111 section 5.2.2.6
		return false
	}
	kind := a.Get(http1.ContentType)
	if kind == nil {
		return a.Status == 304 // it usually has no type
	}
	return p.covers(kind)
}

// isEncoded reports whether the body has a content coding already.
func isEncoded(a *http1.Response) bool {
	coding := a.Get(http1.ContentEncoding)
	return len(coding) > 0 && !http1.EqualFold(coding, "identity")
}

// hasDigest reports whether the backend has sent a checksum of the bytes (RFC 9530, RFC 1864). Without its field, a signature of the head would
// no longer be valid either.
func hasDigest(a *http1.Response) bool {
	for _, name := range []string{"content-digest", "repr-digest", "digest", "content-md5"} {
		if a.Lookup(name, 0) >= 0 {
			return true
		}
	}
	return false
}

func hasDirective(h *http1.Head, directive string) bool {
	for i := h.Find(http1.CacheControl, 0); i >= 0; i = h.Find(http1.CacheControl, i+1) {
		for element, rest := http1.NextElement(h.Value(i)); element != nil; element, rest = http1.NextElement(rest) {
			if http1.EqualFold(element, directive) {
				return true
			}
		}
	}
	return false
}

// covers reports whether bodies of a type are compressed.
func (p *Policy) covers(kind []byte) bool {
	kind, _, _ = bytes.Cut(kind, []byte(";"))
	kind = bytes.ToLower(bytes.TrimSpace(kind))
	if bytes.HasPrefix(kind, []byte("application/grpc")) || bytes.HasPrefix(kind, []byte("application/connect+")) { // their messages are compressed one by one
		return false
	}
	if len(p.types) == 0 {
		return isText(string(kind))
	}
	return slices.ContainsFunc(p.types, func(listed string) bool {
		major, isEvery := strings.CutSuffix(listed, "*")
		return string(kind) == listed || isEvery && bytes.HasPrefix(kind, []byte(major))
	})
}

// isText reports whether a type is compressed by default. Event streams are not: each would keep its encoder for as long as a page is open.
func isText(kind string) bool {
	switch kind {
	case "text/event-stream":
		return false
	case "application/json", "application/javascript", "application/x-javascript", "application/xml", "application/x-ndjson", "application/wasm",
		"application/yaml", "application/toml", "application/sql", "application/graphql", "application/x-www-form-urlencoded",
		"application/vnd.ms-fontobject", "font/ttf", "font/otf", "image/bmp", "image/x-icon", "image/vnd.microsoft.icon":
		return true
	}
	return strings.HasPrefix(kind, "text/") || strings.HasSuffix(kind, "+json") || strings.HasSuffix(kind, "+xml")
}
