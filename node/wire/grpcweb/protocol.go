package grpcweb

import (
	"bytes"
	"math"
	"strings"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Protocol is what a client speaks.
type Protocol uint8

const (
	// None: the request is not a call that the package translates.
	None Protocol = iota
	// Web is gRPC-Web.
	Web
	// WebText is gRPC-Web in base64.
	WebText
	// Unary is a call of the Connect protocol with one request and one response message.
	Unary
	// Stream is a streaming call of the Connect protocol.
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

// parseType returns the protocol that a Content-Type stands for, and the codec of the messages: "proto", "json" or another one. An empty codec is the
// default of gRPC, "proto".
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

// withCodec appends a codec to a type.
func withCodec(kind, codec string) string {
	if codec == "" {
		return kind
	}
	return kind + "+" + codec
}

// isGRPC reports whether a Content-Type is that of gRPC, and returns the codec.
func isGRPC(value []byte) (codec string, ok bool) {
	value, _, _ = bytes.Cut(value, []byte(";"))
	kind, codec, _ := strings.Cut(strings.ToLower(strings.TrimSpace(string(value))), "+")
	return codec, kind == typeGRPC
}

// Check returns a sentence for the client if a call cannot be translated, or an empty text.
func Check(r *http1.Request, p Protocol) (refusal string) {
	if p != Unary && p != Stream {
		return ""
	}
	version, timeout := r.EndToEnd(fieldVersion), r.EndToEnd(fieldTimeout)
	switch {
	case version != nil && string(version) != "1":
		return "The Connect-Protocol-Version of the call is not 1."
	case timeout != nil && appendTimeout(nil, timeout) == nil:
		return "The Connect-Timeout-Ms of the call is not a number of up to ten digits."
	case p == Unary && r.ContentLength > math.MaxUint32:
		return "The message of the call is longer than gRPC allows."
	}
	return ""
}

// IsGet reports whether a request is a Connect call with the method GET. Such calls are not translated: only the service knows which of its methods
// have no side effects, and any page can make a browser send a GET request with the user's cookies.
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
