package proxy

import (
	"bytes"
	"context"
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/node/telemetry/failurelog"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// foreignHost returns the Host for b if it differs from a WebSocket's Origin, although the client connects to its own site. Servers
// that compare the two (RFC 6455 section 10.2) respond with 403. Empty: Host and Origin match.
func (x *Exchange) foreignHost(b *upstream.Backend) string {
	if !x.target.upgrade || !x.Request.Has(http1.Origin) {
		return ""
	}
	_, site, absolute := bytes.Cut(x.Request.Get(http1.Origin), []byte("://"))
	own := bytes.EqualFold(site, x.Request.Authority()) || bytes.EqualFold(site, x.client.Host)
	if sent := x.appendHost(nil, b); absolute && own && !bytes.EqualFold(site, sent) {
		return string(sent)
	}
	return ""
}

// closedForOrigin reports whether the backend has closed the connection, probably because of a WebSocket's Origin: libwebsockets does so instead of
// a response with 403.
func (x *Exchange) closedForOrigin(f *Failure) bool {
	return x.target.upgrade && f.Class == ClassUpstreamBefore && !f.responded && !f.unsent && !f.timeout && x.attempt.backend != nil &&
		x.foreignHost(x.attempt.backend) != ""
}

// logForeignOrigin logs the probable reason for which a backend has rejected a WebSocket. status is that of the response to the client.
func (x *Exchange) logForeignOrigin(status int) {
	sent := x.foreignHost(x.attempt.backend)
	if sent == "" || !x.Logger.Enabled(context.Background(), slog.LevelWarn) {
		return
	}
	if _, ok := x.failures.Admit(failurelog.Kind{Route: x.route.name, Class: "websocket_origin"}, slog.LevelWarn, time.Now()); !ok {
		return
	}
	x.Logger.Warn("backend refused a WebSocket, probably because its Origin is not the Host that the backend was sent: write preserve_host: true",
		"route", x.route.name, "backend", x.attempt.backend.Address(), "status", status,
		"origin", string(x.Request.Get(http1.Origin)), "host", sent, "request_id", string(x.client.RequestID))
}
