package grpcweb

import (
	"bytes"
	"math"
	"strings"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Protocol is a client's RPC protocol.
type Protocol uint8

const (
	// None means that the request needs no translation.
	None Protocol = iota
	// Web is gRPC-Web.
	Web
	// WebText is base64-encoded gRPC-Web.
	WebText
	// Unary is a unary Connect call.
	Unary
	// Stream is a streaming Connect call.
	Stream
)

const (
	typeGRPC    = "application/grpc"
	typeWeb     = "application/grpc-web"
	typeWebText = "application/grpc-web-text"
	typeConnect = "application/connect"
	typeProto   = "application/proto"
	typeJSON    = "application/json"
)

// Of returns the protocol of a request.
func Of(r *http1.Request) Protocol {
	if r.Method != http1.POST {
		return None
	}
	protocol, _ := parseType(r.Get(http1.ContentType))
	return protocol
}

// parseType returns the protocol and message codec for a Content-Type. An empty codec means the gRPC default,
// "proto".
func parseType(value []byte) (p Protocol, codec string) {
	value, _, _ = bytes.Cut(value, []byte(";"))
	kind, codec, _ := strings.Cut(strings.ToLower(strings.TrimSpace(string(value))), "+")
	switch {
	case kind == typeWeb:
		return Web, codec
	case kind == typeWebText:
		return WebText, codec
	case kind == typeConnect && codec != "":
		return Stream, codec
	case kind == typeProto && codec == "", kind == typeJSON && codec == "":
		return Unary, kind[len("application/"):]
	}
	return None, ""
}

// withCodec appends a codec suffix to a media type.
func withCodec(kind, codec string) string {
	if codec == "" {
		return kind
	}
	return kind + "+" + codec
}

// isGRPC reports whether value is a gRPC Content-Type, and returns its codec.
func isGRPC(value []byte) (codec string, ok bool) {
	value, _, _ = bytes.Cut(value, []byte(";"))
	kind, codec, _ := strings.Cut(strings.ToLower(strings.TrimSpace(string(value))), "+")
	return codec, kind == typeGRPC
}

// Check returns a client-facing error message if the call cannot be translated, or "" if it can.
func Check(r *http1.Request, p Protocol) (message string) {
	if p != Unary && p != Stream {
		return ""
	}
	version, timeout := r.EndToEnd(fieldVersion), r.EndToEnd(fieldTimeout)
	switch {
	case version != nil && string(version) != "1":
		return "Connect-Protocol-Version must be 1."
	case timeout != nil && appendTimeout(nil, timeout) == nil:
		return "Connect-Timeout-Ms must be a number of at most ten digits."
	case p == Unary && r.ContentLength > math.MaxUint32:
		return "The message exceeds the maximum gRPC message size."
	}
	return ""
}

// IsGet reports whether r is a Connect GET call. These are not translated: only the service knows which
// methods are free of side effects, and any page can make a browser send a GET with the user's cookies.
func IsGet(r *http1.Request) bool {
	if r.Method != http1.GET {
		return false
	}
	query, _ := r.Query()
	for parameter := range bytes.SplitSeq(query, []byte("&")) {
		if string(parameter) == "connect=v1" {
			return true
		}
	}
	return false
}
