package accesslog

import (
	"encoding/binary"
	"net/netip"
	"time"
	"unicode/utf8"
)

// Entry describes a request. All fields are optional, and strings may contain any bytes.
type Entry struct {
	// Time is when the request started.
	Time time.Time
	// Client is the client's address. IPv4-mapped IPv6 addresses are logged as IPv4.
	Client netip.Addr
	Method []byte
	Host   []byte
	// Target is the path and query as received.
	Target []byte
	// Proto is the protocol version, such as "HTTP/1.1".
	Proto string
	// Status is the response status; 0 means that no response was sent.
	Status int
	// Received and Sent are body bytes from and to the client.
	Received, Sent int64
	// Took is the request duration, and UpstreamTook is the time spent waiting for the backend. Both are
	// truncated to microseconds.
	Took, UpstreamTook time.Duration
	Route              string
	Backend            string
	RequestID          []byte
	// User is the authenticated user name, if any.
	User      string
	UserAgent []byte
	Referer   []byte
	// Class is the failure class, or empty if the request succeeded.
	Class string
	// Retries is the number of attempts after the first.
	Retries int
	// GRPCStatus is the gRPC status name, if any.
	GRPCStatus string
	Listener   string
	// TraceID is the trace ID in hex, if any.
	TraceID []byte
	// Cache is the cache result, such as "hit", or empty if the request did not reach a cache.
	Cache string
	// Endpoint is the address at which Backend was contacted.
	Endpoint string
	// Part is the 1-based index of the traffic split entry that served the request, or 0 if the route has no
	// split.
	Part int
}

// A record is the binary form of a queued entry. It consists of 8-byte numeric fields, the client address, and
// length-prefixed values.
const (
	recordNumbers = 9
	recordValues  = 17
	recordFixed   = recordNumbers*8 + 1 + 16 + recordValues*2

	// truncatedFlag is set in the length of a truncated value. No valid length reaches this bit.
	truncatedFlag = 1 << 15
)

// Address family in a record.
const (
	noAddress = iota
	ipv4
	ipv6
)

// size returns an upper bound for the number of bytes that encode appends.
func (e *Entry) size(limit int) int {
	return recordFixed + min(len(e.Cache), limit) +
		min(len(e.Client.Zone()), limit) +
		min(len(e.Method), limit) + min(len(e.Host), limit) + min(len(e.Target), limit) + min(len(e.Proto), limit) +
		min(len(e.Route), limit) + min(len(e.Backend), limit) + min(len(e.RequestID), limit) +
		min(len(e.UserAgent), limit) + min(len(e.Referer), limit) + min(len(e.Class), limit) + min(len(e.User), limit) +
		min(len(e.GRPCStatus), limit) + min(len(e.Listener), limit) + min(len(e.TraceID), limit) + min(len(e.Endpoint), limit)
}

// encode appends e to b, truncating values longer than limit. The field order must match decode.
func (e *Entry) encode(b []byte, limit int) []byte {
	for _, n := range [recordNumbers]int64{
		e.Time.Unix(), int64(e.Time.Nanosecond()), int64(e.Status), e.Received, e.Sent, int64(e.Took), int64(e.UpstreamTook),
		int64(e.Retries), int64(e.Part),
	} {
		b = binary.LittleEndian.AppendUint64(b, uint64(n))
	}
	b = appendAddress(b, e.Client)
	b = appendValue(b, e.Client.Zone(), limit)
	b = appendValue(b, e.Method, limit)
	b = appendValue(b, e.Host, limit)
	b = appendValue(b, e.Target, limit)
	b = appendValue(b, e.Proto, limit)
	b = appendValue(b, e.Route, limit)
	b = appendValue(b, e.Backend, limit)
	b = appendValue(b, e.Endpoint, limit)
	b = appendValue(b, e.RequestID, limit)
	b = appendValue(b, e.UserAgent, limit)
	b = appendValue(b, e.Referer, limit)
	b = appendValue(b, e.Class, limit)
	b = appendValue(b, e.User, limit)
	b = appendValue(b, e.GRPCStatus, limit)
	b = appendValue(b, e.Listener, limit)
	b = appendValue(b, e.Cache, limit)
	return appendValue(b, e.TraceID, limit)
}

func appendAddress(b []byte, a netip.Addr) []byte {
	kind := byte(noAddress)
	switch a = a.Unmap(); {
	case a.Is4():
		kind = ipv4
	case a.Is6():
		kind = ipv6
	}
	b = append(b, kind)
	if kind == noAddress {
		return append(b, make([]byte, 16)...)
	}
	bytes := a.As16()
	return append(b, bytes[:]...)
}

func appendValue[T string | []byte](b []byte, v T, limit int) []byte {
	if len(v) <= limit {
		b = binary.LittleEndian.AppendUint16(b, uint16(len(v)))
		return append(b, v...)
	}
	end := truncateAt(v, limit)
	b = binary.LittleEndian.AppendUint16(b, uint16(end)|truncatedFlag)
	return append(b, v[:end]...)
}

// truncateAt returns limit, reduced by up to three bytes to avoid splitting a rune.
func truncateAt[T string | []byte](v T, limit int) int {
	end := limit
	for end > 0 && end > limit-utf8.UTFMax+1 && !utf8.RuneStart(v[end]) {
		end--
	}
	if v[end] < utf8.RuneSelf || !utf8.RuneStart(v[end]) {
		return limit // no valid character crosses the limit
	}
	return end
}

// record is a decoded entry. Its values point into the queue.
type record struct {
	seconds, nanoseconds      int64
	status                    int64
	received, sent            int64
	took, upstreamTook        time.Duration
	retries, part             int64
	client                    netip.Addr // without its zone
	zone                      value
	method, host, target      value
	proto                     value
	endpoint                  value
	route, backend, id        value
	userAgent, referer, class value
	cache                     value
	user, grpcStatus          value
	listener, traceID         value
}

type value struct {
	bytes     []byte
	truncated bool
}

func (r *record) decode(b []byte) {
	var numbers [recordNumbers]int64
	for i := range numbers {
		numbers[i] = int64(binary.LittleEndian.Uint64(b[i*8:]))
	}
	r.seconds, r.nanoseconds, r.status, r.received, r.sent = numbers[0], numbers[1], numbers[2], numbers[3], numbers[4]
	r.took, r.upstreamTook, r.retries, r.part = time.Duration(numbers[5]), time.Duration(numbers[6]), numbers[7], numbers[8]
	b = b[recordNumbers*8:]
	r.client = decodeAddress(b[0], [16]byte(b[1:17]))
	b = b[17:]
	for _, v := range [recordValues]*value{
		&r.zone, &r.method, &r.host, &r.target, &r.proto, &r.route, &r.backend, &r.endpoint, &r.id,
		&r.userAgent, &r.referer, &r.class, &r.user, &r.grpcStatus, &r.listener, &r.cache, &r.traceID,
	} {
		length := binary.LittleEndian.Uint16(b)
		end := 2 + int(length&^truncatedFlag)
		v.bytes, v.truncated = b[2:end], length&truncatedFlag != 0
		b = b[end:]
	}
}

func decodeAddress(kind byte, bytes [16]byte) netip.Addr {
	switch kind {
	case ipv4:
		return netip.AddrFrom16(bytes).Unmap()
	case ipv6:
		return netip.AddrFrom16(bytes)
	}
	return netip.Addr{}
}
