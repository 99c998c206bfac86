package connserver

import "time"

// unwantedLifetime is how long an HTTP/2 or HTTP/3 connection is used that began while connections must end, as during a drain. If it ended with its
// first response, a browser that has no other server would lose requests: it repeats a request on another connection only a few times.
const unwantedLifetime = 10 * time.Second

// afterLifetime returns stale for a connection that begins now. It returns false for unwantedLifetime if stale returns true already.
func (f *Server) afterLifetime(stale func() bool) func() bool {
	if stale == nil || !stale() {
		return stale
	}
	until := f.After(unwantedLifetime)
	return func() bool { return f.Now() >= until && stale() }
}
