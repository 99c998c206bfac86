// Package compression implements the compression option: it selects the responses to compress and their coding, adjusts
// their headers, and pools the encoders.
package compression

import (
	"bytes"
	"slices"
	"strings"
	"unicode"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Coding is a content coding. The zero value means no compression.
type Coding = resourcev1.Coding

// numCodings is the number of Coding values, including the zero value.
const numCodings = resourcev1.Coding_CODING_GZIP + 1

// Name returns the coding's name in Content-Encoding.
func Name(c Coding) string { return names[c] }

var names = map[Coding]string{resourcev1.Coding_CODING_ZSTD: "zstd", resourcev1.Coding_CODING_BR: "br",
	resourcev1.Coding_CODING_GZIP: "gzip"}

// Policy is the compiled compression section of a route. It is immutable and safe for concurrent use.
type Policy struct {
	codings []Coding // in order of preference
	types   []string // if empty, isText decides
	least   int64
}

// New compiles a policy.
func New(c *resourcev1.Compression) *Policy {
	return &Policy{codings: slices.Clone(c.GetAlgorithms()), types: slices.Clone(c.GetTypes()), least: int64(c.GetMinBytes())}
}

// MeetsMinLength reports whether a body of this length is worth compressing.
func (p *Policy) MeetsMinLength(length int64) bool { return length > 0 && length >= p.least }

// Varies reports whether the response is compressed for some clients, in which case caches must key on
// Accept-Encoding. This includes 206, 304 and HEAD responses whose full body would be compressed.
func (p *Policy) Varies(r *filter.Response) bool {
	var mediaType []byte
	for name, value := range r.Header.All {
		switch {
		case http1.EqualFold(name, "content-type") && mediaType == nil:
			mediaType = value
		case http1.EqualFold(name, "content-length") && r.Status != 304 && r.Status != 206 && !p.MeetsMinLength(r.Length),
			http1.EqualFold(name, "content-encoding") && len(value) > 0 && !http1.EqualFold(value, "identity"),
			isDigest(name):
			return false
		}
	}
	switch {
	case r.Status < 200, r.Header.HasToken("cache-control", "no-transform"): // RFC 9111 section 5.2.2.6
		return false
	case mediaType == nil:
		return r.Status == 304 // a 304 usually has no Content-Type
	}
	return p.covers(mediaType)
}

// isDigest reports whether a header is a checksum of the body (RFC 9530, RFC 1864). Removing such a header could
// invalidate a message signature that covers it.
func isDigest(name []byte) bool {
	return http1.EqualFold(name, "content-digest") || http1.EqualFold(name, "repr-digest") ||
		http1.EqualFold(name, "digest") || http1.EqualFold(name, "content-md5")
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

// covers reports whether bodies of a media type are compressed.
func (p *Policy) covers(kind []byte) bool {
	kind, _, _ = bytes.Cut(kind, []byte(";"))
	if kind = bytes.TrimSpace(kind); bytes.ContainsFunc(kind, unicode.IsUpper) {
		kind = bytes.ToLower(kind)
	}
	// gRPC and Connect compress each message themselves.
	if bytes.HasPrefix(kind, []byte("application/grpc")) || bytes.HasPrefix(kind, []byte("application/connect+")) {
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

// isText reports whether a media type is compressed by default. Event streams are excluded, because each stream
// would hold an encoder for as long as the client stays connected.
func isText(kind string) bool {
	switch kind {
	case "text/event-stream":
		return false
	case "application/json", "application/javascript", "application/x-javascript", "application/xml",
		"application/x-ndjson", "application/wasm",
		"application/yaml", "application/toml", "application/sql", "application/graphql", "application/x-www-form-urlencoded",
		"application/vnd.ms-fontobject", "font/ttf", "font/otf", "image/bmp", "image/x-icon", "image/vnd.microsoft.icon":
		return true
	}
	return strings.HasPrefix(kind, "text/") || strings.HasSuffix(kind, "+json") || strings.HasSuffix(kind, "+xml")
}
