package connserver

import "time"

// unwantedLifetime is the grace period for an HTTP/2 or HTTP/3 connection opened while connections are being
// shed, as in a drain. Closing such a connection after its first response would lose requests, because a browser
// that has no other server to fail over to retries only a few times.
const unwantedLifetime = 10 * time.Second

// afterLifetime wraps the stale callback of a new connection. If stale already returns true, the wrapper returns
// false until unwantedLifetime has elapsed.
func (f *Server) afterLifetime(stale func() bool) func() bool {
	if stale == nil || !stale() {
		return stale
	}
	until := f.After(unwantedLifetime)
	return func() bool { return f.Now() >= until && stale() }
}
