package grpcweb

import (
	"net/http"
	"strings"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// response translates a gRPC response. Input and output are HTTP/1.1 messages. Non-gRPC responses, such as a
// load balancer's error page, pass through unchanged; clients derive a gRPC status from the HTTP status.
type response struct {
	call    *request
	mayHold func(size int) bool    // see Conn.MayHold; may be nil
	edited  func(name []byte) bool // see Conn.Edited; may be nil
	state   responseState
	rest    []byte // incomplete framing
	head    http1.Response
	body    http1.Body

	status     status
	hasStatus  bool
	trailers   []metadata
	hasMessage bool
	unary      unary
	stream     stream
}

type responseState uint8

const (
	atHead responseState = iota
	inBody
	ended
	verbatim
)

type metadata struct{ name, value string }

// translate appends the translation of the next part of the response. Errors are fatal.
func (a *response) translate(out, in []byte) ([]byte, error) {
	if a.state == verbatim {
		return append(out, in...), nil
	}
	if len(a.rest) > 0 {
		a.rest = append(a.rest, in...)
		in = a.rest
	}
	for a.state == atHead {
		n, err := a.head.Parse(in, http1.POST)
		if n == 0 && err == nil {
			break
		}
		switch {
		case err != nil, !a.head.Interim() && !a.isTranslated(): // the caller reports an invalid head
			a.state = verbatim
			return append(out, in...), nil
		case a.head.Interim():
			out = append(out, in[:n]...)
			a.head.Reset()
		default:
			out = a.appendHead(out)
			a.body.Reset(&a.head.Head)
			a.state = inBody
		}
		in = in[n:]
	}
	if a.state == inBody {
		var err error
		if out, in, err = a.translateBody(out, in); err != nil {
			return out, err
		}
	}
	a.rest = append(a.rest[:0], in...)
	return out, nil
}

// isTranslated reports whether the response is a gRPC response and so must be translated. Intermediaries may
// send a gRPC status with a non-200 HTTP status or without a Content-Type.
func (a *response) isTranslated() bool {
	_, typed := isGRPC(a.head.Get(http1.ContentType))
	if a.isTrailersOnly() {
		return typed || a.head.Framing == http1.None || a.head.ContentLength == 0
	}
	return typed && a.head.Status == http.StatusOK
}

// isTrailersOnly reports whether this is a Trailers-Only response, which has grpc-status in its headers. gRPC
// clients treat all headers of such a response as trailers.
func (a *response) isTrailersOnly() bool { return a.head.Lookup("grpc-status", 0) >= 0 }

// translateBody translates as much of the body as possible and returns the unconsumed input.
func (a *response) translateBody(out, in []byte) (_, rest []byte, err error) {
	for !a.body.Done() {
		data, n, err := a.body.Next(in)
		if err != nil {
			return out, in, err
		}
		if n == 0 {
			return out, in, nil
		}
		in = in[n:]
		if out, err = a.appendData(out, data); err != nil {
			return out, in, err
		}
	}
	a.state = ended
	a.readTrailers(a.body.Trailer())
	out, err = a.appendEnd(out)
	return out, in, err
}

// appendHead appends the response head, unless the head depends on the gRPC status of a unary call.
func (a *response) appendHead(out []byte) []byte {
	r, lines := &a.head, []byte(nil)
	trailersOnly := a.isTrailersOnly() && a.call.protocol != Unary // a unary error carries its metadata in the head anyway
	for i, f := range r.List() {
		if f.Hop || f.ID == http1.ContentLength || f.ID == http1.ContentType || f.ID == http1.Trailer {
			continue
		}
		name := strings.ToLower(string(r.Name(i)))
		if a.readStatus(name, r.Value(i)) {
			continue
		}
		if name == "grpc-encoding" && a.call.protocol == Unary {
			a.unary.encoding = string(r.Value(i))
			continue
		}
		if renamed := fieldsFromGRPC[a.call.protocol][name]; renamed != "" {
			lines = appendLine(lines, renamed, r.Value(i))
			continue
		}
		isMetadata := trailersOnly && !isTransportHeader(name) && (a.edited == nil || !a.edited(r.Name(i)))
		if isMetadata {
			a.addTrailer(name, string(r.Value(i)))
		}
		if !isMetadata || f.ID != http1.Other { // browsers honor headers such as Set-Cookie only in the head
			lines = r.AppendLine(lines, i)
		}
	}
	if a.call.protocol == Unary {
		a.unary.lines = lines
		return out
	}
	out = append(append(out, "HTTP/1.1 200 OK\r\n"...), lines...)
	out = appendLine(out, "Content-Type", a.call.responseType())
	return append(out, "Transfer-Encoding: chunked\r\n\r\n"...)
}

// addTrailer adds trailing metadata. HttpOnly cookies are omitted because browser scripts can read the metadata.
func (a *response) addTrailer(name, value string) {
	if name != "set-cookie" || !strings.Contains(strings.ToLower(value), "httponly") {
		a.trailers = append(a.trailers, metadata{name, value})
	}
}

// isTransportHeader reports whether the lower-case name denotes a transport header rather than call metadata.
func isTransportHeader(name string) bool {
	switch name {
	case "date", "server", "vary", "via", "alt-svc", "strict-transport-security", "grpc-encoding", "grpc-accept-encoding":
		return true
	}
	return strings.HasPrefix(name, "access-control-")
}

// responseType returns the response Content-Type for the call.
func (q *request) responseType() string {
	switch {
	case q.protocol == Unary:
		return "application/" + q.codec
	case q.protocol == Stream:
		return withCodec(typeConnect, q.codec)
	case q.textReply:
		return withCodec(typeWebText, q.codec)
	}
	return withCodec(typeWeb, q.codec)
}

// fieldsFromGRPC maps gRPC headers to their names in the client's protocol, where they differ.
var fieldsFromGRPC = map[Protocol]map[string]string{
	Unary:  {"grpc-accept-encoding": "Accept-Encoding"},
	Stream: {"grpc-encoding": "Connect-Content-Encoding", "grpc-accept-encoding": "Connect-Accept-Encoding"},
}

func (a *response) readStatus(name string, value []byte) bool {
	if !a.status.read(name, value) {
		return false
	}
	a.hasStatus = a.hasStatus || name == "grpc-status"
	return true
}

func (a *response) readTrailers(t *http1.Fields) {
	if a.hasStatus && t.Lookup("grpc-status", 0) >= 0 {
		a.status = status{} // discard the message and details from the head
	}
	for i, f := range t.List() {
		name := strings.ToLower(string(t.Name(i)))
		if !f.Hop && !a.readStatus(name, t.Value(i)) {
			a.addTrailer(name, string(t.Value(i)))
		}
	}
	if !a.hasStatus {
		a.status, a.hasStatus = status{code: codeUnknown, message: "The backend sent no gRPC status."}, true
	}
}

// appendData appends the translation of message data.
func (a *response) appendData(out, data []byte) ([]byte, error) {
	a.hasMessage = a.hasMessage || len(data) > 0
	if a.call.protocol == Unary {
		return a.unary.appendData(a, out, data)
	}
	return a.stream.appendData(a.call, out, data), nil
}

// appendStreamed appends data as a chunk. Each chunk is base64-encoded separately so that the client can
// decode it immediately.
func (q *request) appendStreamed(out, data []byte) []byte {
	if q.textReply {
		data = appendText(nil, data)
	}
	return appendChunk(out, data)
}

// appendEnd appends the status and trailers in the client's format.
func (a *response) appendEnd(out []byte) ([]byte, error) {
	if a.call.protocol == Unary {
		return a.unary.appendEnd(a, out)
	}
	switch {
	case a.stream.left > 0:
		return out, errPartialMessage
	case len(a.stream.held) > 0 && a.status.code == codeOK:
		a.status = status{code: codeInternal, message: "The backend sent an incomplete message."}
	}
	return a.appendLastMessage(out), nil
}

// appendLastMessage appends the final message, which carries the status and trailers, and terminates the
// body.
func (a *response) appendLastMessage(out []byte) []byte {
	return append(a.call.appendStreamed(out, a.call.lastMessage(&a.status, a.trailers)), "0\r\n\r\n"...)
}

// lastMessage returns the message that ends a stream.
func (q *request) lastMessage(s *status, trailers []metadata) []byte {
	if q.protocol == Stream {
		text := endOfStream(s, trailers)
		return append(appendPrefix(nil, flagEndStream, len(text)), text...)
	}
	lines := s.appendTrailer(nil)
	for _, t := range trailers {
		lines = appendLine(lines, t.name, t.value)
	}
	return append(appendPrefix(nil, flagTrailer, len(lines)), lines...)
}

// endOfStream returns the JSON end-of-stream message for Connect.
func endOfStream(s *status, trailers []metadata) []byte {
	end := struct {
		Error    *connectError       `json:"error,omitempty"`
		Metadata map[string][]string `json:"metadata,omitempty"`
	}{}
	if s.code != codeOK {
		end.Error = s.connect()
	}
	for _, t := range trailers {
		if end.Metadata == nil {
			end.Metadata = make(map[string][]string, len(trailers))
		}
		end.Metadata[t.name] = append(end.Metadata[t.name], t.value)
	}
	return marshal(end)
}
