// Package failurelog rate-limits logs about failed requests, since a backend outage can cause thousands per
// second. It also keeps the most recent failures in memory.
//
// Call [Log.Admit] for each failure, and run [Log.Run] in the background.
package failurelog

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	// logInterval is the minimum interval between log lines for the same kind of failure.
	logInterval = 10 * time.Second
	// logGrace is an additional delay before a summary is logged. If another failure occurs in that time, its
	// more informative log line replaces the summary.
	logGrace = time.Second
)

// Kind is the key by which failures are grouped.
type Kind struct {
	Route string
	Class string // failure class, as logged
}

// state is the rate limit state for one Kind.
type state struct {
	level    slog.Level
	next     time.Time // earliest time for the next line
	withheld uint64    // failures suppressed since the last line
}

// Log logs the first failure of each kind immediately, then one per logInterval with a count of suppressed
// failures. Inactive kinds are evicted. Logger is required. A Log is safe for concurrent use.
type Log struct {
	Logger *slog.Logger

	// mu guards kinds. It is not held while logging.
	mu    sync.Mutex
	kinds map[Kind]*state
}

// Admit reports whether to log a failure and, if so, returns the number of failures of that kind suppressed
// since the last log line. All calls must use the same clock.
func (n *Log) Admit(s Kind, level slog.Level, now time.Time) (withheld uint64, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	known := n.kinds[s]
	switch {
	case known == nil:
		if n.kinds == nil {
			n.kinds = make(map[Kind]*state)
		}
		n.kinds[s] = &state{level: level, next: now.Add(logInterval)}
		return 0, true
	case now.Before(known.next):
		known.withheld++
		return 0, false
	}
	withheld = known.withheld
	*known = state{level: level, next: now.Add(logInterval)}
	return withheld, true
}

// summary holds the count of suppressed failures that no log line has reported yet.
type summary struct {
	Kind
	state
}

// dueSummaries returns the summaries that are due, and removes inactive kinds.
func (n *Log) dueSummaries(now time.Time) []summary {
	n.mu.Lock()
	defer n.mu.Unlock()
	var lines []summary
	for s, known := range n.kinds {
		switch {
		case now.Before(known.next.Add(logGrace)):
		case known.withheld == 0:
			delete(n.kinds, s)
		default:
			lines = append(lines, summary{s, *known})
			known.next, known.withheld = now.Add(logInterval), 0
		}
	}
	return lines
}

// report logs the summaries of suppressed failures that are due at now.
func (n *Log) report(now time.Time) {
	for _, line := range n.dueSummaries(now) {
		n.Logger.Log(context.Background(), line.level, "further requests failed", "class", line.Class, "route", line.Route,
			"withheld", line.withheld)
	}
}

// Run logs summaries of suppressed failures until done is closed, then flushes the pending summaries.
func (n *Log) Run(done <-chan struct{}) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-done:
			n.report(time.Now().Add(logInterval + logGrace))
			return
		case now := <-ticker.C:
			n.report(now)
		}
	}
}
