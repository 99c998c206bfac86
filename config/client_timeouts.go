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

var clientTimeoutsSection = section[timeoutsDecoder, model.ClientTimeouts]{
	Form: "a mapping such as {keep_alive: 90s, drain: 20s}",
	Keys: []key[timeoutsDecoder, model.ClientTimeouts]{
		{Name: "request_header", Form: "time, 1ms to 10m", Default: "30s", Doc: "from a request's first byte to the end of its header fields",
			Read: func(r timeoutsDecoder, v value, t *model.ClientTimeouts) {
				r.clientTimeout(v, model.MinTimeout, mostRequestHeader, &t.RequestHeader)
			}},
		{Name: "keep_alive", Form: "time, 1ms to 1h", Default: "90s", Doc: "how long a client connection is kept without a request",
			Read: func(r timeoutsDecoder, v value, t *model.ClientTimeouts) {
				r.clientTimeout(v, model.MinTimeout, mostKeepAlive, &t.KeepAlive)
			}},
		{Name: "drain", Form: "time, 0s to 24h", Default: "20s", Doc: "how long requests and upgraded connections may take to finish when a node stops, after `shutdown_delay`",
			Read: func(r timeoutsDecoder, v value, t *model.ClientTimeouts) { r.clientTimeout(v, 0, mostDrain, &t.Drain) }},
		{Name: "shutdown_delay", Form: "time, 0s to 1h", Default: "5s", Doc: "how long a stopping node still accepts new clients while `/readyz` returns 503, so that load balancers remove it first",
			Read: func(r timeoutsDecoder, v value, t *model.ClientTimeouts) {
				r.clientTimeout(v, 0, mostShutdownDelay, &t.ShutdownDelay)
			}},
	},
}

// decodeClient reads server.timeouts.
func (r timeoutsDecoder) decodeClient(v value) (model.ClientTimeouts, bool) {
	before := r.ErrorCount()
	t := model.DefaultClientTimeouts
	clientTimeoutsSection.Read(r, v, &t)
	return t, r.ErrorCount() == before
}

func (r timeoutsDecoder) clientTimeout(v value, least, most time.Duration, into *time.Duration) {
	if d, ok := r.Duration(v, least, most); ok {
		*into = d
	}
}
