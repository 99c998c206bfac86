package accesslog

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"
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
	TraceID    []byte `log:"trace_id"`    // [trace](../guides/monitoring.md#traces) ID; empty if `server.tracing` is off
	Cache      string `log:"cache"`       // `hit`, `stale`, `revalidated`, `miss` or `bypass`; empty if the route has no cache
	Endpoint   string `log:"endpoint"`    // address of the last endpoint tried
	// subject of the verified [client certificate](../guides/access.md#client-certificates)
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

// fields lists the fields of Entry in order.
var fields = func() (all []field) {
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
	}
	return all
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
