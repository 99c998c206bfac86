// Package clienthello finds the server name in the first bytes of a TLS connection, without consuming them.
package clienthello

import (
	"errors"
	"strings"

	"golang.org/x/crypto/cryptobyte"
)

// MaxSize is the maximum size of a ClientHello in bytes, including record headers. A ClientHello with a
// post-quantum key share is about 2 KiB. The limit must fit in a new connection's receive window.
const MaxSize = 32 << 10

// ErrTooLarge means that a ClientHello exceeds MaxSize.
var ErrTooLarge = errors.New("TLS ClientHello exceeds 32 KiB")

// RFC 8446 sections 4 and 5.1, and RFC 6066 section 3.
const (
	recordHeaderSize, messageHeaderSize = 5, 4
	recordHandshake, versionMajor       = 22, 3
	typeClientHello                     = 1
	extensionServerName, typeHostName   = 0, 0
	maxNameSize                         = 255
)

// A Peeker returns the start of a stream without consuming it.
type Peeker interface {
	// Peek waits until the number of available bytes reaches least, then copies up to len(b) bytes.
	Peek(b []byte, least int) (int, error)
}

// ServerName waits for a ClientHello and returns its server name in lower case. The name is empty if there is none, or
// if the stream is not valid TLS. started reports whether any data has arrived. The caller sets a deadline.
func ServerName(p Peeker) (name string, started bool, err error) {
	b := make([]byte, 2<<10)
	for need := 1; ; {
		if need > MaxSize {
			return "", true, ErrTooLarge
		}
		if need > len(b) {
			b = make([]byte, min(2*need, MaxSize))
		}
		n, err := p.Peek(b, need)
		if err != nil {
			return "", need > 1, err
		}
		message, missing := assemble(b[:n])
		if missing == 0 {
			return parse(message), true, nil
		}
		need = n + missing
	}
}

// assemble returns the body of the ClientHello, which may span records, or a lower bound on the number of missing
// bytes. Both are zero if b does not start with a ClientHello.
func assemble(b []byte) (body []byte, missing int) {
	var message []byte
	for size := messageHeaderSize; ; {
		switch {
		case len(b) > 0 && b[0] != recordHandshake, len(b) > 1 && b[1] != versionMajor:
			return nil, 0
		case len(b) < recordHeaderSize:
			return nil, recordHeaderSize - len(b) + size - len(message)
		}
		length := int(b[3])<<8 | int(b[4])
		if length == 0 {
			return nil, 0
		}
		b = b[recordHeaderSize:]
		fragment := b[:min(length, len(b))]
		message, b = append(message, fragment...), b[len(fragment):]
		if len(message) >= messageHeaderSize {
			if message[0] != typeClientHello {
				return nil, 0
			}
			size = messageHeaderSize + (int(message[1])<<16 | int(message[2])<<8 | int(message[3]))
		}
		switch {
		case len(message) >= size:
			return message[messageHeaderSize:size], 0
		case len(fragment) < length:
			return nil, size - len(message)
		}
	}
}

// parse returns the server name in the body of a ClientHello, or "".
func parse(body cryptobyte.String) string {
	const versionAndRandom = 2 + 32
	var session, ciphers, compression, extensions cryptobyte.String
	if !body.Skip(versionAndRandom) || !body.ReadUint8LengthPrefixed(&session) || !body.ReadUint16LengthPrefixed(&ciphers) ||
		!body.ReadUint8LengthPrefixed(&compression) || !body.ReadUint16LengthPrefixed(&extensions) {
		return ""
	}
	for {
		var kind uint16
		var nameType uint8
		var data, names, name cryptobyte.String
		if !extensions.ReadUint16(&kind) || !extensions.ReadUint16LengthPrefixed(&data) {
			return ""
		}
		if kind != extensionServerName {
			continue
		}
		if !data.ReadUint16LengthPrefixed(&names) || !names.ReadUint8(&nameType) || nameType != typeHostName ||
			!names.ReadUint16LengthPrefixed(&name) || len(name) > maxNameSize ||
			strings.ContainsFunc(string(name), func(c rune) bool { return c <= ' ' || c > '~' }) {
			return ""
		}
		return strings.ToLower(strings.TrimSuffix(string(name), "."))
	}
}
