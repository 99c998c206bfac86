package model

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Timeouts are how long the parts of a route's requests may take. The zero value limits nothing. [TimeoutsOf] returns
// those of a route, with defaults.
type Timeouts struct {
	// DNS, TCP and TLS to the backend. More than 0.
	Connect time.Duration
	// From the end of the request to the head of the response. 0: no limit.
	ResponseHeader time.Duration
	// How long a body, the request's or the response's, may stand still without a byte. 0: no limit.
	Idle time.Duration
	// The whole request, from its head to the last byte of the response. 0: no limit.
	Request time.Duration
	// How long an upgraded connection may be without a byte either way. 0: no limit.
	WebSocketIdle time.Duration
	// How long a connection to the backend is kept without a request. 0: it is used once.
	KeepAlive time.Duration
}

// DefaultTimeouts apply to routes without timeouts.
var DefaultTimeouts = Timeouts{
	Connect:        5 * time.Second,
	ResponseHeader: time.Minute,
	Idle:           time.Minute,
	WebSocketIdle:  time.Hour,
	KeepAlive:      time.Minute,
}

// timeoutField is a timeout in each of its forms.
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

// TimeoutsOf returns a route's timeouts with defaults filled in. A nil route has all defaults. [Parse] checks the bounds;
// TimeoutsOf does not.
func TimeoutsOf(route *resourcev1.Route) Timeouts {
	message := route.GetTimeouts()
	if message == nil {
		return DefaultTimeouts // most routes: without the copy that is filled in below
	}
	t := DefaultTimeouts
	for _, f := range timeoutFields {
		if d := *f.resource(message); d != nil {
			*f.value(&t) = d.AsDuration()
		}
	}
	return t
}

// Resource returns the timeouts that differ from their defaults, or nil, so that written defaults do not change a digest.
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
