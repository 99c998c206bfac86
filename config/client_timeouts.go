package config

import (
	"time"

	"github.com/pyserve/pyserve/config/model"
)

// The upper bounds of client timeouts. Upgraded connections may need a drain of hours.
const (
	mostRequestHeader = 10 * time.Minute
	mostKeepAlive     = time.Hour
	mostDrain         = 24 * time.Hour
	mostShutdownDelay = time.Hour
)

var clientTimeoutsSection = section[model.ClientTimeouts]{
	form: "a mapping such as {keep_alive: 90s, drain: 20s}",
	keys: []key[model.ClientTimeouts]{
		{name: "request_header", form: "time, 1ms to 10m", initial: "30s", about: "from a request's first byte to the end of its header fields",
			read: func(r *reader, v value, t *model.ClientTimeouts) {
				r.clientTimeout(v, leastLimit, mostRequestHeader, &t.RequestHeader)
			}},
		{name: "keep_alive", form: "time, 1ms to 1h", initial: "90s", about: "how long a client connection is kept without a request",
			read: func(r *reader, v value, t *model.ClientTimeouts) {
				r.clientTimeout(v, leastLimit, mostKeepAlive, &t.KeepAlive)
			}},
		{name: "drain", form: "time, 0s to 24h", initial: "20s", about: "how long requests and upgraded connections may take to finish when a node stops, after `shutdown_delay`",
			read: func(r *reader, v value, t *model.ClientTimeouts) { r.clientTimeout(v, 0, mostDrain, &t.Drain) }},
		{name: "shutdown_delay", form: "time, 0s to 1h", initial: "5s", about: "how long a stopping node still accepts new clients while `/readyz` returns 503, so that load balancers remove it first",
			read: func(r *reader, v value, t *model.ClientTimeouts) {
				r.clientTimeout(v, 0, mostShutdownDelay, &t.ShutdownDelay)
			}},
	},
}

// clientTimeouts reads server.timeouts.
func (r *reader) clientTimeouts(v value) (model.ClientTimeouts, bool) {
	before := r.errorCount()
	t := model.DefaultClientTimeouts
	clientTimeoutsSection.read(r, v, &t)
	return t, r.errorCount() == before
}

func (r *reader) clientTimeout(v value, least, most time.Duration, into *time.Duration) {
	if d, ok := r.duration(v, least, most); ok {
		*into = d
	}
}
