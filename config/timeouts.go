package config

import (
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// noTimeouts are those of `timeouts: off`. Connecting is always limited.
var noTimeouts = model.Timeouts{Connect: model.DefaultTimeouts.Connect, KeepAlive: model.DefaultTimeouts.KeepAlive}

// The bounds of timeouts. A shorter one could be rounded to 0, which means no limit. Connecting is always limited, because the
// request cannot go to another backend before it fails.
const (
	leastLimit, mostLimit = time.Millisecond, 366 * 24 * time.Hour
	mostConnect           = 10 * time.Minute
)

var timeoutsSection = section[model.Timeouts]{
	form: "a mapping such as {connect: 5s, response_header: 60s}",
	keys: []key[model.Timeouts]{
		{name: "connect", form: "time, 1ms to 10m", initial: "5s", about: "DNS, TCP and TLS to the backend",
			read: func(r *reader, v value, t *model.Timeouts) { r.connectTimeout(v, &t.Connect) }},
		{name: "response_header", form: "time, 1ms to 8784h, or 0s", initial: "60s",
			about: "from the end of the request to the response header; 0s: no limit. gRPC calls can wait longer than the default",
			read:  func(r *reader, v value, t *model.Timeouts) { r.timeLimit(v, &t.ResponseHeader) }},
		{name: "idle", form: "time, 1ms to 8784h, or 0s", initial: "60s", about: "how long a body may stand still without a byte, upload or response; 0s: no limit",
			read: func(r *reader, v value, t *model.Timeouts) { r.timeLimit(v, &t.Idle) }},
		{name: "request", form: "time, 1ms to 8784h, or 0s", initial: "0s", about: "the whole request, from its head to the last byte of the response; 0s: no limit",
			read: func(r *reader, v value, t *model.Timeouts) { r.timeLimit(v, &t.Request) }},
		{name: "websocket_idle", form: "time, 1ms to 8784h, or 0s", initial: "1h", about: "how long an upgraded connection may be without a byte either way; 0s: no limit",
			read: func(r *reader, v value, t *model.Timeouts) { r.timeLimit(v, &t.WebSocketIdle) }},
		{name: "keep_alive", form: "time, 0s to 1h", initial: "60s", about: "how long a connection to the backend is kept without a request; shorter than the backend keeps it; 0s: a new connection for each request",
			read: func(r *reader, v value, t *model.Timeouts) {
				if d, ok := r.duration(v, 0, mostKeepAlive); ok {
					t.KeepAlive = d
				}
			}},
	},
}

// timeouts reads a timeouts section. Keys that are left out have their defaults.
func (r *reader) timeouts(v value) (*resourcev1.Timeouts, bool) {
	before := r.errorCount()
	t := model.DefaultTimeouts
	timeoutsSection.read(r, v, &t)
	return t.Resource(), r.errorCount() == before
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
		r.errorf(v, "%s is out of range: write a time from %s to %s, or 0s for no limit", quote(v.node.Value), visible.Duration(leastLimit), visible.Duration(mostLimit))
	default:
		*into = d
	}
}
