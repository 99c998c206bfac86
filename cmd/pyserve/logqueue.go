package main

import (
	"bytes"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/node/telemetry/accesslog"
)

const (
	// maxQueuedLog is how many bytes wait for a blocked log. Further lines are dropped.
	maxQueuedLog = 2 << 20
	// logWait is how long a caller waits for its line. So a healthy log has the last lines before a crash.
	logWait = 10 * time.Millisecond
	// A flush ends when the log has taken nothing for flushStall, or after flushTimeout.
	flushStall, flushTimeout = 2 * time.Second, 10 * time.Second
)

// stderr is used instead of os.Stderr, whose reader may have stopped.
var stderr = &logQueue{to: os.Stderr}

// logQueue writes lines to a log without blocking on it. It is safe for concurrent use. Call flush before the process exits.
type logQueue struct {
	to      io.Writer
	writes  atomic.Uint64 // completed calls of to.Write
	dropped atomic.Uint64 // lines

	mu      sync.Mutex // guards the fields below
	pending []byte
	drained chan struct{}      // closed when the goroutine that writes has ended; nil if none runs
	stalled bool               // a caller has waited for logWait; no other waits until the queue is drained
	report  func(lines uint64) // nil if unset
	// reported is the part of dropped that was passed to report.
	reported uint64
}

// onDropped sets the function that logs the number of dropped lines once the log takes lines again.
func (q *logQueue) onDropped(report func(lines uint64)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.report = report
}

// Write queues whole lines, or drops them if the queue is full. It never fails.
func (q *logQueue) Write(p []byte) (int, error) {
	q.mu.Lock()
	if len(q.pending) >= maxQueuedLog {
		q.drop(p)
		q.mu.Unlock()
		return len(p), nil
	}
	drained, stalled := q.enqueue(p), q.stalled
	q.mu.Unlock()
	if stalled {
		return len(p), nil
	}
	select {
	case <-drained:
	case <-time.After(logWait):
		q.mu.Lock()
		q.stalled = q.drained != nil
		q.mu.Unlock()
	}
	return len(p), nil
}

func (q *logQueue) drop(lines []byte) { q.dropped.Add(uint64(bytes.Count(lines, []byte{'\n'}))) }

// enqueue returns q.drained. The caller holds mu.
func (q *logQueue) enqueue(p []byte) <-chan struct{} {
	q.pending = append(q.pending, p...)
	if q.drained == nil {
		q.drained = make(chan struct{})
		go q.drain()
	}
	return q.drained
}

func (q *logQueue) drain() {
	for healthy := false; ; {
		q.mu.Lock()
		lines, report, lost := q.pending, q.report, uint64(0)
		q.pending = nil
		if healthy && report != nil {
			lost = q.dropped.Load() - q.reported
			q.reported += lost
		}
		if len(lines) == 0 && lost == 0 {
			close(q.drained)
			q.drained, q.stalled = nil, false
			q.mu.Unlock()
			return
		}
		q.mu.Unlock()
		if lost > 0 {
			report(lost)
		}
		healthy = q.write(lines)
	}
}

// write reports whether it has written all lines.
func (q *logQueue) write(lines []byte) bool {
	for len(lines) > 0 {
		end := accesslog.AtomicLen(lines)
		n, err := q.to.Write(lines[:end])
		q.writes.Add(1)
		if err != nil {
			q.drop(lines[n:])
			return false
		}
		lines = lines[end:]
	}
	return true
}

// flush queues a last text, even if the queue is full, and waits until everything is written or the log is stuck.
func (q *logQueue) flush(last string) {
	q.mu.Lock()
	drained := q.enqueue([]byte(last))
	q.mu.Unlock()
	for range flushTimeout / flushStall {
		before := q.writes.Load()
		select {
		case <-drained:
			return
		case <-time.After(flushStall):
		}
		if q.writes.Load() == before {
			return
		}
	}
}

func (q *logQueue) collector() prometheus.Collector {
	return prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "pyserve_log_dropped_lines_total", Help: "Lines of the process log that were dropped because standard error was blocked or failed.",
	}, func() float64 { return float64(q.dropped.Load()) })
}
