package model

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Timeouts holds a route's timeouts; see [TimeoutsOf]. Zero means no limit unless noted.
type Timeouts struct {
	// Connect covers DNS, TCP and TLS to the backend. It is positive.
	Connect time.Duration
	// ResponseHeader runs from the end of the request to the response headers.
	ResponseHeader time.Duration
	// Idle limits a stall in the request or response body.
	Idle time.Duration
	// Request runs from the request headers to the end of the response.
	Request time.Duration
	// WebSocketIdle is the idle timeout of an upgraded connection.
	WebSocketIdle time.Duration
	// KeepAlive is the idle timeout of a backend connection. Zero disables reuse.
	KeepAlive time.Duration
}

// DefaultTimeouts applies to routes that configure none.
var DefaultTimeouts = Timeouts{
	Connect:        5 * time.Second,
	ResponseHeader: time.Minute,
	Idle:           time.Minute,
	WebSocketIdle:  time.Hour,
	KeepAlive:      time.Minute,
}

type timeoutField struct {
	name     string
	value    func(*Timeouts) *time.Duration
	resource func(*resourcev1.Timeouts) **durationpb.Duration
}

var timeoutFields = []timeoutField{
	{"connect", func(t *Timeouts) *time.Duration { return &t.Connect },
		func(m *resourcev1.Timeouts) **durationpb.Duration { return &m.Connect }},
	{"response_header", func(t *Timeouts) *time.Duration { return &t.ResponseHeader },
		func(m *resourcev1.Timeouts) **durationpb.Duration { return &m.ResponseHeader }},
	{"idle", func(t *Timeouts) *time.Duration { return &t.Idle },
		func(m *resourcev1.Timeouts) **durationpb.Duration { return &m.Idle }},
	{"request", func(t *Timeouts) *time.Duration { return &t.Request },
		func(m *resourcev1.Timeouts) **durationpb.Duration { return &m.Request }},
	{"websocket_idle", func(t *Timeouts) *time.Duration { return &t.WebSocketIdle },
		func(m *resourcev1.Timeouts) **durationpb.Duration { return &m.WebsocketIdle }},
	{"keep_alive", func(t *Timeouts) *time.Duration { return &t.KeepAlive },
		func(m *resourcev1.Timeouts) **durationpb.Duration { return &m.KeepAlive }},
}

// TimeoutsOf returns a route's timeouts with defaults filled in. route may be nil. Bounds are not checked.
func TimeoutsOf(route *resourcev1.Route) Timeouts {
	message := route.GetTimeouts()
	if message == nil {
		return DefaultTimeouts // fast path
	}
	t := DefaultTimeouts
	for _, f := range timeoutFields {
		if d := *f.resource(message); d != nil {
			*f.value(&t) = d.AsDuration()
		}
	}
	return t
}

// Resource returns the non-default timeouts or nil, so that explicit defaults do not change the digest.
func (t Timeouts) Resource() *resourcev1.Timeouts {
	if t == DefaultTimeouts {
		return nil
	}
	own, out := t, new(resourcev1.Timeouts)
	for _, f := range timeoutFields {
		if d := *f.value(&own); d != *f.value(&DefaultTimeouts) {
			*f.resource(out) = durationpb.New(d)
		}
	}
	return out
}

// Timeout is a timeout's config key and formatted value.
type Timeout struct{ Key, Value string }

// List returns all timeouts.
func (t Timeouts) List() (all []Timeout) {
	for _, f := range timeoutFields {
		value := visible.Duration(*f.value(&t))
		if *f.value(&t) == 0 && f.name != "keep_alive" { // a zero keep_alive disables reuse
			value = "no limit"
		}
		all = append(all, Timeout{f.name, value})
	}
	return all
}

const MinTimeout, MaxTimeout = time.Millisecond, 366 * 24 * time.Hour
