package config

import (
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// noTimeouts is the value of `timeouts: off`. The connect timeout still applies.
var noTimeouts = model.Timeouts{Connect: model.DefaultTimeouts.Connect, KeepAlive: model.DefaultTimeouts.KeepAlive}

// The connect timeout cannot be disabled, because a request cannot fail over until its connection attempt
// fails.
const (
	maxConnectTimeout = 10 * time.Minute
)

type timeoutsDecoder struct{ *syntax.Reader }

var timeoutsSection = section[timeoutsDecoder, model.Timeouts]{
	Form: "a mapping such as {connect: 5s, response_header: 60s}",
	Keys: []key[timeoutsDecoder, model.Timeouts]{
		{Name: "connect", Form: "duration, 1ms to 10m", Default: "5s",
			Doc:  "the timeout for DNS resolution, the TCP connection and the TLS handshake",
			Read: func(r timeoutsDecoder, v value, t *model.Timeouts) { r.connectTimeout(v, &t.Connect) }},
		{Name: "response_header", Form: "duration, 1ms to 8784h, or 0s", Default: "60s",
			Doc: "the timeout from the end of the request to the response headers; 0s means no limit. " +
				"gRPC calls can wait longer than the default",
			Read: func(r timeoutsDecoder, v value, t *model.Timeouts) { r.timeLimit(v, &t.ResponseHeader) }},
		{Name: "idle", Form: "duration, 1ms to 8784h, or 0s", Default: "60s",
			Doc:  "the idle timeout while reading or writing a request or response body; 0s means no limit",
			Read: func(r timeoutsDecoder, v value, t *model.Timeouts) { r.timeLimit(v, &t.Idle) }},
		{Name: "request", Form: "duration, 1ms to 8784h, or 0s", Default: "0s",
			Doc:  "the timeout from the request headers to the last byte of the response; 0s means no limit",
			Read: func(r timeoutsDecoder, v value, t *model.Timeouts) { r.timeLimit(v, &t.Request) }},
		{Name: "websocket_idle", Form: "duration, 1ms to 8784h, or 0s", Default: "1h",
			Doc:  "the idle timeout for upgraded connections, reset by traffic in either direction; 0s means no limit",
			Read: func(r timeoutsDecoder, v value, t *model.Timeouts) { r.timeLimit(v, &t.WebSocketIdle) }},
		{Name: "keep_alive", Form: "duration, 0s to 1h", Default: "60s",
			Doc: "the keep-alive timeout for idle backend connections; set it below the backend's idle timeout; " +
				"0s opens a new connection for each request",
			Read: func(r timeoutsDecoder, v value, t *model.Timeouts) {
				if d, ok := r.Duration(v, 0, maxKeepAlive); ok {
					t.KeepAlive = d
				}
			}},
	},
}

// decode reads a timeouts section, using defaults for omitted keys.
func (r timeoutsDecoder) decode(v value) (*resourcev1.Timeouts, bool) {
	before := r.ErrorCount()
	t := model.DefaultTimeouts
	timeoutsSection.Read(r, v, &t)
	return t.Resource(), r.ErrorCount() == before
}

func (r timeoutsDecoder) connectTimeout(v value, into *time.Duration) {
	if d, ok := r.Duration(v, model.MinTimeout, maxConnectTimeout); ok {
		*into = d
	}
}

// timeLimit reads a timeout. Zero means no limit.
func (r timeoutsDecoder) timeLimit(v value, into *time.Duration) {
	d, ok := r.Duration(v, 0, model.MaxTimeout)
	switch {
	case !ok:
	case d > 0 && d < model.MinTimeout:
		r.Errorf(v, "%s is out of range: expected a duration from %s to %s, or 0s for no limit",
			quote(v.Node.Value), visible.Duration(model.MinTimeout), visible.Duration(model.MaxTimeout))
	default:
		*into = d
	}
}

// Upper bounds of client timeouts. Upgraded connections may need hours to drain.
const (
	maxRequestHeaderTimeout = 10 * time.Minute
	maxKeepAlive            = time.Hour
	maxDrain                = 24 * time.Hour
	maxShutdownDelay        = time.Hour
)

var clientTimeoutsSection = section[timeoutsDecoder, model.ClientTimeouts]{
	Form: "a mapping such as {keep_alive: 90s, drain: 20s}",
	Keys: []key[timeoutsDecoder, model.ClientTimeouts]{
		{Name: "request_header", Form: "duration, 1ms to 10m", Default: "30s",
			Doc: "the timeout from a request's first byte to the end of its headers",
			Read: func(r timeoutsDecoder, v value, t *model.ClientTimeouts) {
				r.clientTimeout(v, model.MinTimeout, maxRequestHeaderTimeout, &t.RequestHeader)
			}},
		{Name: "keep_alive", Form: "duration, 1ms to 1h", Default: "90s",
			Doc: "the keep-alive timeout for idle client connections",
			Read: func(r timeoutsDecoder, v value, t *model.ClientTimeouts) {
				r.clientTimeout(v, model.MinTimeout, maxKeepAlive, &t.KeepAlive)
			}},
		{Name: "drain", Form: "duration, 0s to 24h", Default: "20s",
			Doc:  "the grace period for requests and upgraded connections when a node stops, after `shutdown_delay`",
			Read: func(r timeoutsDecoder, v value, t *model.ClientTimeouts) { r.clientTimeout(v, 0, maxDrain, &t.Drain) }},
		{Name: "shutdown_delay", Form: "duration, 0s to 1h", Default: "5s",
			Doc: "how long a stopping node keeps accepting connections while `/readyz` returns 503, " +
				"so that load balancers can remove it first",
			Read: func(r timeoutsDecoder, v value, t *model.ClientTimeouts) {
				r.clientTimeout(v, 0, maxShutdownDelay, &t.ShutdownDelay)
			}},
	},
}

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
