package grpcweb

import (
	"encoding/binary"
	"errors"
	"net/http"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// maxHeld is the size in bytes up to which a unary response is always buffered until its status arrives.
// Connect sends the status and trailers before the message, whereas gRPC sends them after it. Larger messages
// are subject to Conn.MayHold.
const maxHeld = 256 << 10

var errLateStatus = errors.New("backend reported an error after a large unary response was partly sent")

// unary is the response message of a unary Connect call.
type unary struct {
	// lines holds the response header lines except Content-Encoding, which is sent only if the message is
	// compressed.
	lines    []byte
	encoding string
	prefix   []byte // message prefix, up to prefixSize bytes
	left     int    // message bytes not yet received
	data     []byte // message bytes not yet sent
	sent     bool   // the head was sent
	extra    bool   // a second message was received
}

func (u *unary) size() int { return int(binary.BigEndian.Uint32(u.prefix[1:])) }

func (u *unary) appendData(a *response, out, data []byte) ([]byte, error) {
	for len(data) > 0 {
		if len(u.prefix) < prefixSize {
			n := min(prefixSize-len(u.prefix), len(data))
			u.prefix, data = append(u.prefix, data[:n]...), data[n:]
			if len(u.prefix) == prefixSize {
				if u.left = u.size(); u.left > maxHeld && (a.mayHold == nil || !a.mayHold(u.left)) {
					out = u.appendHead(a, out)
				}
			}
			continue
		}
		if u.left == 0 {
			u.extra = true
			return out, nil
		}
		n := min(u.left, len(data))
		u.data, data, u.left = append(u.data, data[:n]...), data[n:], u.left-n
		if u.sent && u.left > 0 { // hold back the last part until the status arrives, so that the client can detect an error
			out, u.data = append(out, u.data...), u.data[:0]
		}
	}
	return out, nil
}

// appendHead appends the head of a successful response.
func (u *unary) appendHead(a *response, out []byte) []byte {
	u.sent = true
	out = append(append(out, "HTTP/1.1 200 OK\r\n"...), u.lines...)
	out = appendLine(out, "Content-Type", a.call.responseType())
	if u.prefix[0]&flagCompressed != 0 {
		out = appendLine(out, "Content-Encoding", u.encoding)
	}
	out = appendTrailers(out, a.trailers)
	return http1.AppendHeadEnd(http1.AppendContentLength(out, int64(u.size())))
}

// appendEnd appends the unsent remainder of the response.
func (u *unary) appendEnd(a *response, out []byte) ([]byte, error) {
	s := a.status
	if s.code == codeOK {
		switch {
		case u.extra:
			s = status{code: codeUnimplemented, message: "The backend sent several messages: the method is streaming."}
		case len(u.prefix) < prefixSize || u.left > 0:
			s = status{code: codeInternal, message: "The backend sent no complete message."}
		}
	}
	a.status = s
	switch {
	case s.code == codeOK && !u.sent:
		return append(u.appendHead(a, out), u.data...), nil
	case s.code == codeOK:
		return append(out, u.data...), nil
	case u.sent:
		return out, errLateStatus
	}
	text := marshal(s.connect())
	out, err := http1.AppendStatusLine(out, connectCodes[s.known()].http, http.StatusText(connectCodes[s.known()].http))
	if err != nil {
		return out, err
	}
	out = appendLine(append(out, u.lines...), "Content-Type", typeJSON)
	out = http1.AppendContentLength(appendTrailers(out, a.trailers), int64(len(text)))
	return append(http1.AppendHeadEnd(out), text...), nil
}

// appendTrailers appends trailers as headers, as Connect requires for unary responses.
func appendTrailers(out []byte, trailers []metadata) []byte {
	for _, t := range trailers {
		out = appendLine(out, "Trailer-"+t.name, t.value)
	}
	return out
}
