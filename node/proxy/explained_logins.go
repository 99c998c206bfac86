package proxy

import (
	"sync"
	"time"
)

// explainedLogins limits how many credentials are checked for explanations. The rate limit of a route does not count them, so that operators who may only
// read could guess passwords.
type explainedLogins struct {
	mu     sync.Mutex // guards what follows
	minute time.Time  // when it began
	count  int
}

const maxExplainedLogins = 10

// allow counts credentials, and reports whether they may be checked.
func (l *explainedLogins) allow() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); now.Sub(l.minute) >= time.Minute {
		l.minute, l.count = now, 0
	}
	l.count++
	return l.count <= maxExplainedLogins
}

// hasCredentials reports whether the request may have credentials for its route.
func (x *Exchange) hasCredentials() bool {
	_, hasQuery := x.Request.Query()
	return !x.route.access.Auth.Lacks(func(name string) bool { return x.Request.Lookup(name, 0) >= 0 }, func(string) bool { return hasQuery })
}
