package requesthead

import (
	"crypto/rand"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"fmt"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// ErrProtocol is returned for an extended CONNECT with a protocol other than WebSocket.
var ErrProtocol = errors.New("unsupported CONNECT protocol")

// Handshake translates an extended CONNECT WebSocket handshake (RFC 8441, RFC 9220) into an HTTP/1.1 upgrade
// with a new key. The zero value means no handshake.
type Handshake struct{ key string }

// Begun reports whether Append has started a handshake.
func (h *Handshake) Begun() bool { return h.key != "" }

// Append appends the additional headers that HTTP/1.1 requires (RFC 6455 section 4.1). The only possible
// error is [ErrProtocol].
func (h *Handshake) Append(out, protocol []byte) ([]byte, error) {
	if string(protocol) != "websocket" {
		return out, fmt.Errorf("%w: %q", ErrProtocol, protocol)
	}
	var nonce [16]byte
	rand.Read(nonce[:]) // never fails
	h.key = base64.StdEncoding.EncodeToString(nonce[:])
	out = append(out, "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: "...)
	return append(append(out, h.key...), "\r\n"...), nil
}

// Accepted reports whether the backend's 101 response is valid for the handshake's Sec-WebSocket-Key (RFC 6455
// section 4.2.2).
func (h *Handshake) Accepted(r *http1.Response) bool {
	sum := sha1.Sum([]byte(h.key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	return h.Begun() && r.WebSocket && string(r.Get(http1.SecWebSocketAccept)) == base64.StdEncoding.EncodeToString(sum[:])
}
