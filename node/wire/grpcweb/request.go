package grpcweb

import (
	"encoding/binary"
	"errors"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Connect protocol header names, in lower case.
const (
	fieldVersion = "connect-protocol-version"
	fieldTimeout = "connect-timeout-ms"
)

// prefixSize is the size of the gRPC message prefix: a flags byte and a length.
const prefixSize = 5

// Message flags.
const (
	flagCompressed = 1 << 0
	flagEndStream  = 1 << 1 // marks the final Connect message, which carries the status
	flagTrailer    = 1 << 7 // marks the final gRPC-Web message
)

// request translates a gRPC-Web or Connect request to a gRPC request. The input and output are both in HTTP/1.1
// format.
type request struct {
	protocol Protocol
	begun    []byte // incomplete head
	head     http1.Request
	inBody   bool
	text     *textBody // nil unless the body is base64

	// State needed to translate the response.
	codec     string
	textReply bool // the client wants a base64 response
}

var errUnsized = errors.New("unary Connect call has unknown length")

// translate appends the translation of the next part of the request. errBase64 indicates a client error.
func (q *request) translate(out, in []byte) ([]byte, error) {
	if !q.inBody {
		if len(q.begun) > 0 {
			q.begun = append(q.begun, in...)
			in = q.begun
		}
		n, err := q.head.Parse(in)
		switch {
		case err != nil: // the backend connection parses it too and reports the error
			q.inBody = true
			return append(out, in...), nil
		case n == 0:
			q.begun = append(q.begun[:0], in...)
			return out, nil
		}
		if out, err = q.appendHead(out); err != nil {
			return out, err
		}
		in, q.inBody = in[n:], true
	}
	if q.text != nil {
		return q.text.translate(out, in)
	}
	return append(out, in...), nil
}

// appendHead appends the head of the gRPC request and, for a unary call, the message prefix.
func (q *request) appendHead(out []byte) ([]byte, error) {
	r := &q.head
	q.readTypes(r)
	out = append(append(append(append(out, r.MethodName()...), ' '), r.RawTarget()...), " HTTP/1.1\r\n"...)
	flags := byte(0)
	for i, f := range r.List() {
		if f.Hop || f.ID == http1.ContentLength || f.ID == http1.ContentType || f.ID == http1.Accept {
			continue
		}
		name := strings.ToLower(string(r.Name(i)))
		if name == fieldTimeout {
			out = appendTimeout(out, r.Value(i))
			continue
		}
		renamed, known := fieldsToGRPC[q.protocol][name]
		switch {
		case !known:
			out = r.AppendLine(out, i)
		case renamed == "Grpc-Accept-Encoding":
			out = appendAccepted(out, r.Value(i))
		case renamed != "":
			out = appendLine(out, renamed, r.Value(i))
		}
		if q.protocol == Unary && f.ID == http1.ContentEncoding && !http1.EqualFold(r.Value(i), "identity") && r.ContentLength > 0 {
			flags = flagCompressed // an empty body is not decompressed
		}
	}
	out = append(append(out, "Content-Type: "...), withCodec(typeGRPC, q.codec)...)
	out = append(out, "\r\nTE: trailers\r\nConnection: TE\r\n"...)
	return q.appendFraming(out, flags)
}

// readTypes determines the message codec and the response encoding.
func (q *request) readTypes(r *http1.Request) {
	_, q.codec = parseType(r.Get(http1.ContentType))
	if q.protocol == Web || q.protocol == WebText {
		accept := strings.ToLower(string(r.Get(http1.Accept)))
		q.textReply = strings.Contains(accept, typeWebText) || q.protocol == WebText && !strings.Contains(accept, typeWeb)
	}
}

// appendFraming finishes the head and, for a unary call, appends the message prefix.
func (q *request) appendFraming(out []byte, flags byte) ([]byte, error) {
	r := &q.head
	switch {
	case q.protocol == Unary:
		if r.Framing == http1.Chunked {
			return out, errUnsized
		}
		size := max(r.ContentLength, 0)
		out = http1.AppendHeadEnd(http1.AppendContentLength(out, prefixSize+size))
		return appendPrefix(out, flags, int(size)), nil
	case r.Framing == http1.None:
		out = http1.AppendContentLength(out, 0)
	case q.protocol == WebText:
		q.text = newTextBody(&r.Head)
		out = append(out, "Transfer-Encoding: chunked\r\n"...)
	case r.Framing == http1.Chunked:
		out = append(out, "Transfer-Encoding: chunked\r\n"...)
	default:
		out = http1.AppendContentLength(out, r.ContentLength)
	}
	return http1.AppendHeadEnd(out), nil
}

func appendPrefix(out []byte, flags byte, size int) []byte {
	return binary.BigEndian.AppendUint32(append(out, flags), uint32(size))
}

// fieldsToGRPC maps client headers to their gRPC names; "" drops the header. In gRPC-Web, Accept-Encoding
// applies to the whole body, whereas gRPC compresses individual messages.
var fieldsToGRPC = map[Protocol]map[string]string{
	Web:     {"accept-encoding": "", "x-grpc-web": ""},
	WebText: {"accept-encoding": "", "x-grpc-web": ""},
	Unary: {
		fieldVersion: "", "content-encoding": "Grpc-Encoding", "accept-encoding": "Grpc-Accept-Encoding",
		"grpc-timeout": "", "grpc-encoding": "", "grpc-accept-encoding": "",
	},
	Stream: {
		fieldVersion: "", "connect-content-encoding": "Grpc-Encoding", "connect-accept-encoding": "Grpc-Accept-Encoding",
		"accept-encoding": "", "grpc-timeout": "", "grpc-encoding": "", "grpc-accept-encoding": "",
	},
}

// appendAccepted converts Accept-Encoding to Grpc-Accept-Encoding, dropping parameters. It appends nothing if
// no encodings remain.
func appendAccepted(out, value []byte) []byte {
	var names []string
	for element, rest := http1.NextElement(value); element != nil; element, rest = http1.NextElement(rest) {
		name, weight, weighted := strings.Cut(string(element), ";")
		excluded := weighted && strings.Trim(weight, " \tqQ=0.") == "" // q=0
		if name = strings.TrimSpace(name); name != "*" && !excluded {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return out
	}
	return appendLine(out, "Grpc-Accept-Encoding", strings.Join(names, ","))
}

func appendLine[T http1.Text](out []byte, name string, value T) []byte {
	out = append(append(out, name...), ": "...)
	return append(append(out, value...), "\r\n"...)
}

// appendTimeout converts Connect-Timeout-Ms to Grpc-Timeout. Connect allows ten digits and gRPC only eight,
// so long timeouts are rounded up to seconds. It returns out unchanged if the value is invalid.
func appendTimeout(out, value []byte) []byte {
	ms, err := strconv.ParseUint(string(value), 10, 64)
	if err != nil || len(value) > 10 {
		return out
	}
	if ms < 1e8 {
		return appendLine(out, "Grpc-Timeout", strconv.FormatUint(ms, 10)+"m")
	}
	return appendLine(out, "Grpc-Timeout", strconv.FormatUint((ms+999)/1000, 10)+"S")
}
