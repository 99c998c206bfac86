package config

import (
	"time"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	"google.golang.org/protobuf/types/known/durationpb"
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

// defaultTimeouts apply to routes without timeouts.
var defaultTimeouts = Timeouts{
	Connect:        5 * time.Second,
	ResponseHeader: time.Minute,
	Idle:           time.Minute,
	WebSocketIdle:  time.Hour,
	KeepAlive:      time.Minute,
}

// noTimeouts are those of `timeouts: off`. Connecting is always limited.
var noTimeouts = Timeouts{Connect: defaultTimeouts.Connect, KeepAlive: defaultTimeouts.KeepAlive}

// The bounds of timeouts. A shorter one could be rounded to 0, which means no limit. Connecting is always limited, because the
// request cannot go to another backend before it fails.
const (
	leastLimit, mostLimit = time.Millisecond, 366 * 24 * time.Hour
	mostConnect           = 10 * time.Minute
)

var timeoutsSection = section[Timeouts]{
	form: "a mapping such as {connect: 5s, response_header: 60s}",
	keys: []key[Timeouts]{
		{name: "connect", form: "time, 1ms to 10m", initial: "5s", about: "DNS, TCP and TLS to the backend",
			read: func(r *reader, v value, t *Timeouts) { r.connectTimeout(v, &t.Connect) }},
		{name: "response_header", form: "time, 1ms to 8784h, or 0s", initial: "60s",
			about: "from the end of the request to the response header; 0s: no limit. gRPC calls can wait longer than the default",
			read:  func(r *reader, v value, t *Timeouts) { r.timeLimit(v, &t.ResponseHeader) }},
		{name: "idle", form: "time, 1ms to 8784h, or 0s", initial: "60s", about: "how long a body may stand still without a byte, upload or response; 0s: no limit",
			read: func(r *reader, v value, t *Timeouts) { r.timeLimit(v, &t.Idle) }},
		{name: "request", form: "time, 1ms to 8784h, or 0s", initial: "0s", about: "the whole request, from its head to the last byte of the response; 0s: no limit",
			read: func(r *reader, v value, t *Timeouts) { r.timeLimit(v, &t.Request) }},
		{name: "websocket_idle", form: "time, 1ms to 8784h, or 0s", initial: "1h", about: "how long an upgraded connection may be without a byte either way; 0s: no limit",
			read: func(r *reader, v value, t *Timeouts) { r.timeLimit(v, &t.WebSocketIdle) }},
		{name: "keep_alive", form: "time, 0s to 1h", initial: "60s", about: "how long a connection to the backend is kept without a request; shorter than the backend keeps it; 0s: a new connection for each request",
			read: func(r *reader, v value, t *Timeouts) {
				if d, ok := r.duration(v, 0, mostKeepAlive); ok {
					t.KeepAlive = d
				}
			}},
	},
}

// timeouts reads a timeouts section. Keys that are left out have their defaults.
func (r *reader) timeouts(v value) (*resourcev1.Timeouts, bool) {
	before := r.errorCount()
	t := defaultTimeouts
	timeoutsSection.read(r, v, &t)
	return t.resource(), r.errorCount() == before
}

func (r *reader) connectTimeout(v value, into *time.Duration) {
	if d, ok := r.duration(v, leastLimit, mostConnect); ok {
		*into = d
	}
}

// timeLimit reads a time, or 0 for none.
func (r *reader) timeLimit(v value, into *time.Duration) {
	d, ok := r.duration(v, 0, mostLimit)
	switch {
	case !ok:
	case d > 0 && d < leastLimit:
		r.errorf(v, "%s is out of range: write a time from %s to %s, or 0s for no limit", quote(v.node.Value), span(leastLimit), span(mostLimit))
	default:
		*into = d
	}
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
		return defaultTimeouts // most routes: without the copy that is filled in below
	}
	t := defaultTimeouts
	for _, f := range timeoutFields {
		if d := *f.resource(message); d != nil {
			*f.value(&t) = d.AsDuration()
		}
	}
	return t
}

// resource returns the timeouts that differ from their defaults, or nil, so that written defaults do not change a digest.
func (t Timeouts) resource() *resourcev1.Timeouts {
	if t == defaultTimeouts {
		return nil
	}
	own, out := t, new(resourcev1.Timeouts)
	for _, f := range timeoutFields {
		if d := *f.value(&own); d != *f.value(&defaultTimeouts) {
			*f.resource(out) = durationpb.New(d)
		}
	}
	return out
}

// timeoutDetails describes the timeouts that changed; for a new route, those that are not the defaults.
func timeoutDetails(first bool, a, b Timeouts) []string {
	if a == b {
		return nil
	}
	var details []string
	before, after := a, b
	for _, f := range timeoutFields {
		from, to := *f.value(&before), *f.value(&after)
		switch {
		case from == to:
		case first:
			details = append(details, "timeouts: "+f.name+" "+f.text(to))
		default:
			details = append(details, "timeouts: "+f.name+" "+f.text(from)+" → "+f.text(to))
		}
	}
	return details
}

// text formats a value. 0 means no limit, except for keep_alive, where connections are not reused.
func (f *timeoutField) text(d time.Duration) string {
	if d == 0 && f.name != "keep_alive" {
		return "no limit"
	}
	return span(d)
}
