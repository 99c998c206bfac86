package model

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Timeouts holds a route's timeouts; see [TimeoutsOf]. Zero means no limit unless noted.
type Timeouts struct {
	// Connect is the timeout for connecting to the backend, including the DNS lookup and TLS handshake. It is
	// positive.
	Connect time.Duration
	// ResponseHeader limits the time from the end of the request to the receipt of the response headers.
	ResponseHeader time.Duration
	// Idle is the inactivity timeout of the request and response bodies.
	Idle time.Duration
	// Request limits the time from the receipt of the request headers to the end of the response.
	Request time.Duration
	// WebSocketIdle is the idle timeout of an upgraded connection.
	WebSocketIdle time.Duration
	// KeepAlive is the idle timeout of a backend connection. Zero disables reuse.
	KeepAlive time.Duration
}

// DefaultTimeouts holds the timeouts for routes that do not configure their own.
var DefaultTimeouts = Timeouts{
	Connect:        5 * time.Second,
	ResponseHeader: time.Minute,
	Idle:           time.Minute,
	WebSocketIdle:  time.Hour,
	KeepAlive:      time.Minute,
}

// Bounds of a route timeout. A timeout below MinTimeout could be rounded to zero, which means no limit.
const MinTimeout, MaxTimeout = time.Millisecond, 366 * 24 * time.Hour

// timeoutField pairs a timeout with its field in a resource.
type timeoutField struct {
	key    string
	value  *time.Duration
	stored **durationpb.Duration
}

func (t *Timeouts) fields(m *resourcev1.Timeouts) []timeoutField {
	return []timeoutField{
		{"connect", &t.Connect, &m.Connect},
		{"response_header", &t.ResponseHeader, &m.ResponseHeader},
		{"idle", &t.Idle, &m.Idle},
		{"request", &t.Request, &m.Request},
		{"websocket_idle", &t.WebSocketIdle, &m.WebsocketIdle},
		{"keep_alive", &t.KeepAlive, &m.KeepAlive},
	}
}

func loadTimeouts(fields []timeoutField) {
	for _, f := range fields {
		if *f.stored != nil {
			*f.value = (*f.stored).AsDuration()
		}
	}
}

func storeTimeouts(fields, defaults []timeoutField) {
	for i, f := range fields {
		if *f.value != *defaults[i].value {
			*f.stored = durationpb.New(*f.value)
		}
	}
}

// TimeoutsOf returns a route's timeouts with defaults filled in. route may be nil. Bounds are not checked.
func TimeoutsOf(route *resourcev1.Route) Timeouts {
	if route.GetTimeouts() == nil {
		return DefaultTimeouts // avoid allocating t
	}
	t := DefaultTimeouts
	loadTimeouts(t.fields(route.Timeouts))
	return t
}

// Resource returns the non-default timeouts, or nil if there are none, so that explicit defaults do not
// change the digest.
func (t Timeouts) Resource() *resourcev1.Timeouts {
	if t == DefaultTimeouts {
		return nil
	}
	m := new(resourcev1.Timeouts)
	storeTimeouts(t.fields(m), DefaultTimeouts.fields(m))
	return m
}

// Timeout is a timeout's config key, its description, such as "5s" or "no limit", and its duration.
type Timeout struct {
	Key, Value string
	Duration   time.Duration
}

// List returns all timeouts.
func (t Timeouts) List() (all []Timeout) {
	for _, f := range t.fields(new(resourcev1.Timeouts)) {
		value := visible.Duration(*f.value)
		if *f.value == 0 && f.key != "keep_alive" {
			value = "no limit"
		}
		all = append(all, Timeout{f.key, value, *f.value})
	}
	return all
}

// ClientTimeouts holds a listener's timeouts; see [ClientTimeoutsOf].
type ClientTimeouts struct {
	// RequestHeader limits the time from a request's first byte to the end of its headers. It is positive.
	RequestHeader time.Duration
	// KeepAlive is the idle timeout between requests. It is positive.
	KeepAlive time.Duration
	// Drain is the grace period for requests and upgraded connections after ShutdownDelay. Zero aborts them.
	Drain time.Duration
	// ShutdownDelay is the period after SIGTERM during which a node still accepts connections but /readyz
	// returns 503.
	ShutdownDelay time.Duration
}

var DefaultClientTimeouts = ClientTimeouts{
	RequestHeader: 30 * time.Second,
	KeepAlive:     90 * time.Second,
	Drain:         20 * time.Second,
	ShutdownDelay: 5 * time.Second,
}

func (t *ClientTimeouts) fields(m *resourcev1.ClientTimeouts) []timeoutField {
	return []timeoutField{
		{"request_header", &t.RequestHeader, &m.RequestHeader},
		{"keep_alive", &t.KeepAlive, &m.KeepAlive},
		{"drain", &t.Drain, &m.Drain},
		{"shutdown_delay", &t.ShutdownDelay, &m.ShutdownDelay},
	}
}

// ClientTimeoutsOf returns a listener's timeouts with defaults filled in. listener may be nil.
func ClientTimeoutsOf(listener *resourcev1.Listener) ClientTimeouts {
	t := DefaultClientTimeouts
	if m := listener.GetTimeouts(); m != nil {
		loadTimeouts(t.fields(m))
	}
	return t
}

// Resource returns the non-default timeouts, or nil if there are none. See [Timeouts.Resource].
func (t ClientTimeouts) Resource() *resourcev1.ClientTimeouts {
	if t == DefaultClientTimeouts {
		return nil
	}
	m := new(resourcev1.ClientTimeouts)
	storeTimeouts(t.fields(m), DefaultClientTimeouts.fields(m))
	return m
}

// List returns all timeouts.
func (t ClientTimeouts) List() (all []Timeout) {
	for _, f := range t.fields(new(resourcev1.ClientTimeouts)) {
		all = append(all, Timeout{f.key, visible.Duration(*f.value), *f.value})
	}
	return all
}
