// Package failurelog limits the log lines about failed requests, since a backend that is down fails thousands of them a second. It does not decide
// what is a failure, or at which level it is logged.
//
// Order of calls: Admit for each failure, from any goroutine; Run beside them.
package failurelog

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

const (
	// logInterval is the time between two log lines about the same kind of failure: a backend that is down fails thousands of
	// requests a second, and the metrics count them.
	logInterval = 10 * time.Second
	// logGrace is how long a summary waits for the next failure, whose line says more.
	logGrace = time.Second
)

// Kind is what failures are grouped by.
type Kind struct {
	Route string
	Class string // the cause, as it is logged
}

// state is the state of one kind.
type state struct {
	level    slog.Level
	next     time.Time // no line is written before
	withheld uint64    // failures without a line since the last one
}

// Log needs only a Logger. The first failure of a kind is logged at once, then one in logInterval, with the
// number of those between. It forgets kinds without recent failures. Its methods may be called concurrently.
type Log struct {
	Logger *slog.Logger

	// mu guards about. Nothing is logged while it is held.
	mu    sync.Mutex
	about map[Kind]*state
}

// Admit reports whether a failure is logged, and how many were not since the last line. All calls must use the same clock.
func (n *Log) Admit(s Kind, level slog.Level, now time.Time) (withheld uint64, ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	known := n.about[s]
	switch {
	case known == nil:
		if n.about == nil {
			n.about = make(map[Kind]*state)
		}
		n.about[s] = &state{level: level, next: now.Add(logInterval)}
		return 0, true
	case now.Before(known.next):
		known.withheld++
		return 0, false
	}
	withheld = known.withheld
	*known = state{level: level, next: now.Add(logInterval)}
	return withheld, true
}

// owed is a summary of failures that no later line has counted.
type owed struct {
	Kind
	state
}

// settle returns the summaries that are due, and removes kinds without new failures.
func (n *Log) settle(now time.Time) []owed {
	n.mu.Lock()
	defer n.mu.Unlock()
	var lines []owed
	for s, known := range n.about {
		switch {
		case now.Before(known.next.Add(logGrace)):
		case known.withheld == 0:
			delete(n.about, s)
		default:
			lines = append(lines, owed{s, *known})
			known.next, known.withheld = now.Add(logInterval), 0
		}
	}
	return lines
}

// report writes the summaries that are due.
func (n *Log) report(now time.Time) {
	for _, line := range n.settle(now) {
		n.Logger.Log(context.Background(), line.level, "further requests failed", "class", line.Class, "route", line.Route,
			"withheld", line.withheld)
	}
}

// Run writes summaries until done is closed, and then all that are left.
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
