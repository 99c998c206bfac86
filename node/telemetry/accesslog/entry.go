package accesslog

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
	"unsafe"
)

// Entry describes a request. All fields are optional, and strings may contain any bytes.
//
// This declaration is the only list of the log's fields. A tag gives the field's name, and a comment its description in
// docs/reference/access-log.md. Add new fields at the end, which keeps the order of existing lines. Their type is string,
// []byte, int, int64 or time.Duration.
type Entry struct {
	Time     time.Time  `log:"time"`   // request start time, in UTC
	Client   netip.Addr `log:"client"` // client IP address, resolved through trusted proxies
	Method   []byte     `log:"method"`
	Host     []byte     `log:"host"`     // requested host
	Target   []byte     `log:"target"`   // path and query, as received; API keys are redacted
	Proto    string     `log:"proto"`    // HTTP version, such as `HTTP/1.1`
	Status   int        `log:"status"`   // response status; 0 if the request was aborted without a response
	Received int64      `log:"received"` // request body bytes
	Sent     int64      `log:"sent"`     // response body bytes
	// seconds from receiving the request headers to the end of the response, or to the upgrade
	Took         time.Duration `log:"took"`
	UpstreamTook time.Duration `log:"upstream_took"` // seconds until the backend started responding, over all attempts
	Route        string        `log:"route"`         // route name; `none` if no route matched
	Backend      string        `log:"backend"`       // last backend tried, as configured; empty if the proxy generated the response
	RequestID    []byte        `log:"request_id"`    // `X-Request-ID`, as shown on error pages and accepted by `pyservectl why`
	UserAgent    []byte        `log:"user_agent"`
	Referer      []byte        `log:"referer"`
	// failure class: `client`, `upstream_before_bytes`, `upstream_after_bytes` or `ours`; empty on success
	Class      string `log:"class"`
	Retries    int    `log:"retries"`     // attempts after the first
	Part       int    `log:"part"`        // 1-based part of the route's `split`; 0 without a split
	User       string `log:"user"`        // authenticated user name
	GRPCStatus string `log:"grpc_status"` // gRPC status, such as `UNAVAILABLE`
	Listener   string `log:"listener"`    // listener that accepted the connection
	TraceID    []byte `log:"trace_id"`    // [trace](../guides/tracing.md) ID; empty if `server.tracing` is off
	Cache      string `log:"cache"`       // `hit`, `stale`, `revalidated`, `miss` or `bypass`; empty if the route has no cache
	Endpoint   string `log:"endpoint"`    // address of the last endpoint tried
	// subject of the verified [client certificate](../guides/client-certificates.md)
	ClientSubject []byte `log:"client_subject"`
}

// field describes a field of Entry.
type field struct {
	name   string
	kind   kind
	offset uintptr
}

type kind uint8

const (
	textKind kind = iota
	intKind
	int64Kind
	durationKind
	timeKind
	clientKind
)

// maxFields is an upper bound for len(fields).
const maxFields = 64

// fields lists the fields of Entry in order. textOffsets lists the offsets of the strings and byte slices.
var fields, textOffsets = func() (all []field, texts []uintptr) {
	kinds := map[reflect.Type]kind{
		reflect.TypeFor[string](): textKind, reflect.TypeFor[[]byte](): textKind,
		reflect.TypeFor[int](): intKind, reflect.TypeFor[int64](): int64Kind, reflect.TypeFor[time.Duration](): durationKind,
		reflect.TypeFor[time.Time](): timeKind, reflect.TypeFor[netip.Addr](): clientKind,
	}
	for f := range reflect.TypeFor[Entry]().Fields() {
		kind, ok := kinds[f.Type]
		if !ok || f.Tag.Get("log") == "" || kind == timeKind && f.Name != "Time" || kind == clientKind && f.Name != "Client" {
			panic("accesslog: Entry." + f.Name + " has an unsupported type or no log tag")
		}
		all = append(all, field{f.Tag.Get("log"), kind, f.Offset})
		if kind == textKind {
			texts = append(texts, f.Offset)
		}
	}
	return all, texts
}()

// load returns the field of e at an offset, without the cost of reflection. A []byte may be loaded as a string, since both
// start with a pointer and a length.
func load[T string | int | int64](e *Entry, offset uintptr) T {
	return *(*T)(unsafe.Add(unsafe.Pointer(e), offset))
}

// fieldIndex returns the index of the named field in fields, or -1.
func fieldIndex(name string) int {
	return slices.IndexFunc(fields, func(f field) bool { return f.name == name })
}

func fieldNames() (names []string) {
	for _, f := range fields {
		names = append(names, f.name)
	}
	return names
}

// ParseFields validates field names for Options.Fields.
func ParseFields(names []string) error {
	for i, name := range names {
		if fieldIndex(name) < 0 {
			return fmt.Errorf("unknown access log field %q: must be one of %s", name, strings.Join(fieldNames(), ", "))
		}
		if slices.Contains(names[:i], name) {
			return fmt.Errorf("field %q is listed twice", name)
		}
	}
	return nil
}

// A record is the binary form of a queued entry: the time, the client address and its zone, and then the other fields as
// 8-byte numbers and length-prefixed values.
var (
	recordValues = 1 + len(textOffsets)
	recordFixed  = 2*8 + 1 + 16 + (len(fields)-len(textOffsets)-2)*8 + recordValues*2
)

// truncatedFlag is set in the length of a truncated value. No valid length reaches this bit.
const truncatedFlag = 1 << 15

// Address family in a record.
const (
	noAddress = iota
	ipv4
	ipv6
)

// size returns an upper bound for the number of bytes that encode appends.
func (e *Entry) size(limit int) int {
	size := recordFixed + min(len(e.Client.Zone()), limit)
	for _, offset := range textOffsets {
		size += min(len(load[string](e, offset)), limit)
	}
	return size
}

// encode appends e to b, truncating values longer than limit.
func (e *Entry) encode(b []byte, limit int) []byte {
	b = binary.LittleEndian.AppendUint64(b, uint64(e.Time.Unix()))
	b = binary.LittleEndian.AppendUint64(b, uint64(e.Time.Nanosecond()))
	b = appendValue(appendAddress(b, e.Client), e.Client.Zone(), limit)
	for i := range fields {
		switch f := &fields[i]; f.kind {
		case textKind:
			b = appendValue(b, load[string](e, f.offset), limit)
		case intKind:
			b = binary.LittleEndian.AppendUint64(b, uint64(load[int](e, f.offset)))
		case int64Kind, durationKind:
			b = binary.LittleEndian.AppendUint64(b, uint64(load[int64](e, f.offset)))
		}
	}
	return b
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

func appendValue(b []byte, v string, limit int) []byte {
	if len(v) <= limit {
		b = binary.LittleEndian.AppendUint16(b, uint16(len(v)))
		return append(b, v...)
	}
	end := truncateAt(v, limit)
	b = binary.LittleEndian.AppendUint16(b, uint16(end)|truncatedFlag)
	return append(b, v[:end]...)
}

// truncateAt returns limit, reduced by up to three bytes to avoid splitting a rune.
func truncateAt(v string, limit int) int {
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
	seconds, nanoseconds int64
	client               netip.Addr // without its zone
	zone                 value
	values               [maxFields]value // parallel to fields
}

// value is a text or a number.
type value struct {
	bytes     []byte
	truncated bool
	number    int64
}

func (r *record) decode(b []byte) {
	r.seconds, r.nanoseconds = int64(binary.LittleEndian.Uint64(b)), int64(binary.LittleEndian.Uint64(b[8:]))
	r.client = decodeAddress(b[16], [16]byte(b[17:33]))
	b = r.zone.decodeText(b[33:])
	for i := range fields {
		switch fields[i].kind {
		case textKind:
			b = r.values[i].decodeText(b)
		case intKind, int64Kind, durationKind:
			r.values[i].number, b = int64(binary.LittleEndian.Uint64(b)), b[8:]
		}
	}
}

// decodeText reads the output of appendValue, and returns the rest of b.
func (v *value) decodeText(b []byte) []byte {
	length := binary.LittleEndian.Uint16(b)
	end := 2 + int(length&^truncatedFlag)
	v.bytes, v.truncated = b[2:end], length&truncatedFlag != 0
	return b[end:]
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
