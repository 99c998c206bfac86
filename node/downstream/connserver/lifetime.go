package connserver

import "time"

// unwantedLifetime is the grace period for an HTTP/2 or HTTP/3 connection opened while connections are being
// shed, as in a drain. Closing it after its first response would lose requests from browsers with no other
// server, which retry only a few times.
const unwantedLifetime = 10 * time.Second

// afterLifetime wraps stale for a new connection. If stale is already true, the result reports false for
// unwantedLifetime.
func (f *Server) afterLifetime(stale func() bool) func() bool {
	if stale == nil || !stale() {
		return stale
	}
	until := f.After(unwantedLifetime)
	return func() bool { return f.Now() >= until && stale() }
}
