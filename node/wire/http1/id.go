package http1

import "encoding/binary"

// ID identifies a well-known header name. The zero value, Other, represents all other names.
type ID uint8

const (
	Other ID = iota

	Accept
	AcceptEncoding
	Authorization
	CacheControl
	Connection
	ContentEncoding
	ContentLength
	ContentLocation
	ContentRange
	ContentType
	Cookie
	Date
	Expect
	Forwarded
	Host
	HTTP2Settings
	KeepAlive
	Location
	MaxForwards
	Origin
	ProxyAuthenticate
	ProxyAuthenticationInfo
	ProxyAuthorization
	ProxyConnection
	Referer
	RetryAfter
	SecWebSocketAccept
	SecWebSocketExtensions
	SecWebSocketKey
	SecWebSocketProtocol
	SecWebSocketVersion
	Server
	SetCookie
	TE
	Trailer
	TransferEncoding
	Upgrade
	UserAgent
	Vary
	Via
	WWWAuthenticate
	XForwardedFor
	XForwardedHost
	XForwardedPort
	XForwardedProto
	XRealIP
	XRequestID

	// XForwardedOther is any other name that begins with "X-Forwarded-".
	XForwardedOther
	// Lookalike is a well-known header name spelled with underscores in place of hyphens. CGI maps both forms to
	// the same variable (RFC 3875 section 4.1.18), so a backend would treat "X_Forwarded_For" as
	// X-Forwarded-For.
	Lookalike

	numIDs int = iota
)

// names maps each ID to its lower-case name.
var names = [numIDs]string{
	Accept: "accept", AcceptEncoding: "accept-encoding", Authorization: "authorization", CacheControl: "cache-control",
	Connection: "connection", ContentEncoding: "content-encoding", ContentLength: "content-length",
	ContentLocation: "content-location", ContentRange: "content-range", ContentType: "content-type", Cookie: "cookie",
	Date: "date", Expect: "expect", Forwarded: "forwarded", Host: "host", HTTP2Settings: "http2-settings",
	KeepAlive: "keep-alive", Location: "location", MaxForwards: "max-forwards", Origin: "origin",
	ProxyAuthenticate: "proxy-authenticate", ProxyAuthenticationInfo: "proxy-authentication-info",
	ProxyAuthorization: "proxy-authorization", ProxyConnection: "proxy-connection", Referer: "referer",
	RetryAfter: "retry-after", SecWebSocketAccept: "sec-websocket-accept",
	SecWebSocketExtensions: "sec-websocket-extensions", SecWebSocketKey: "sec-websocket-key",
	SecWebSocketProtocol: "sec-websocket-protocol", SecWebSocketVersion: "sec-websocket-version", Server: "server",
	SetCookie: "set-cookie", TE: "te", Trailer: "trailer", TransferEncoding: "transfer-encoding", Upgrade: "upgrade",
	UserAgent: "user-agent", Vary: "vary", Via: "via", WWWAuthenticate: "www-authenticate", XForwardedFor: "x-forwarded-for",
	XForwardedHost: "x-forwarded-host", XForwardedPort: "x-forwarded-port", XForwardedProto: "x-forwarded-proto",
	XRealIP: "x-real-ip", XRequestID: "x-request-id",
}

// set is a set of IDs, one bit each.
type set uint64

func (s set) has(id ID) bool { return s>>id&1 != 0 }

// slot is a hash table entry for a well-known header name, preprocessed for identify.
type slot struct {
	id    ID
	size  uint8
	words [4]uint64 // complete eight-byte blocks
	last  uint64    // last eight bytes, or the whole name if shorter
}

// slots is a perfect hash table of the well-known header names. TestIdentify fails if two names collide.
var slots = func() (table [256]slot) {
	for id, name := range names {
		if name == "" {
			continue
		}
		s := slot{id: ID(id), size: uint8(len(name))}
		for i := 0; i+8 <= len(name); i += 8 {
			s.words[i/8] = binary.LittleEndian.Uint64([]byte(name[i:]))
		}
		first := wordOf([]byte(name[:min(8, len(name))]))
		s.last = wordOf([]byte(name[max(0, len(name)-8):]))
		table[slotOf(first, s.last)] = s
	}
	return table
}()

// slotOf hashes the first and last eight bytes of a name. The multiplier was chosen to avoid collisions.
func slotOf(first, last uint64) uint8 {
	return uint8((first + last<<1) * 0x3099fdf5ab99254b >> 56)
}

// wordOf returns up to eight bytes as a little-endian number, padded with zeros.
func wordOf(b []byte) (w uint64) {
	for i, c := range b {
		w |= uint64(c) << (8 * i)
	}
	return w
}

// identify returns the ID of name, which must be a token. It folds case by setting each byte's case bit,
// which leaves digits and "-" unchanged and maps no other token byte to a letter, digit or "-".
func identify(name []byte) ID {
	var first, last uint64
	if n := len(name); n >= 8 {
		first = binary.LittleEndian.Uint64(name) | caseBits
		last = binary.LittleEndian.Uint64(name[n-8:]) | caseBits
	} else {
		first = wordOf(name) | caseBits>>(64-8*n)
		last = first
	}
	s := &slots[slotOf(first, last)]
	if int(s.size) == len(name) && s.last == last && sameBlocks(s, name) {
		return s.id
	}
	if len(name) > len(xForwarded) && first == xForwardedWord && EqualFold(name[:len(xForwarded)], xForwarded) {
		return XForwardedOther
	}
	return Other
}

const (
	xForwarded     = "x-forwarded-"
	xForwardedWord = 'x' | '-'<<8 | 'f'<<16 | 'o'<<24 | 'r'<<32 | 'w'<<40 | 'a'<<48 | 'r'<<56
)

// sameBlocks reports whether name's complete eight-byte blocks match s.
func sameBlocks(s *slot, name []byte) bool {
	for i := 0; i+8 <= len(name); i += 8 {
		if s.words[i/8] != binary.LittleEndian.Uint64(name[i:])|caseBits {
			return false
		}
	}
	return true
}

// longestName is greater than the length of every well-known header name, so that a truncated name never
// matches.
const longestName = 32

// IDOf returns the ID of name, or Other if name is invalid.
func IDOf(name string) ID {
	var b [longestName]byte
	n := copy(b[:], name)
	for i := range n {
		if !is(b[i], inToken) {
			return Other
		}
	}
	id := identify(b[:n])
	if id == Other && lookalike(b[:n]) != Other {
		return Lookalike
	}
	return id
}

// lookalike returns the ID of name after replacing underscores with hyphens.
func lookalike(name []byte) ID {
	var hyphens [longestName]byte
	n := copy(hyphens[:], name)
	for i, c := range hyphens[:n] {
		if c == '_' {
			hyphens[i] = '-'
		}
	}
	return identify(hyphens[:n])
}
