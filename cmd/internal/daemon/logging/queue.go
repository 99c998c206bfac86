package logging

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
	// maxQueuedLog is the queue's capacity in bytes. Lines are dropped while it is full.
	maxQueuedLog = 2 << 20
	// logWait is the maximum time that Write blocks. Waiting ensures that no lines are lost in a crash, as long
	// as the log's reader keeps up.
	logWait = 10 * time.Millisecond
	// A flush gives up after flushStall without progress, or after flushTimeout in total.
	flushStall, flushTimeout = 2 * time.Second, 10 * time.Second
)

// Stderr is a non-blocking replacement for os.Stderr, which blocks if its reader stalls.
var Stderr = &Queue{to: os.Stderr}

// Queue is a non-blocking log writer. It is safe for concurrent use. Call Flush before exiting.
type Queue struct {
	to      io.Writer
	writes  atomic.Uint64 // completed calls of to.Write
	dropped atomic.Uint64 // number of dropped lines

	mu      sync.Mutex // guards the fields below
	pending []byte
	drained chan struct{}      // closed when the writer goroutine exits; nil if it is not running
	stalled bool               // a Write timed out; later calls do not wait until the queue drains
	report  func(lines uint64) // nil if unset
	// reported is the number of dropped lines that have already been passed to the report callback.
	reported uint64
}

// NewQueue returns a queue that writes to w.
func NewQueue(w io.Writer) *Queue { return &Queue{to: w} }

// onDropped sets a callback that receives the number of dropped lines once the log recovers.
func (q *Queue) onDropped(report func(lines uint64)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.report = report
}

// Write queues whole lines, or drops them if the queue is full. It never fails.
func (q *Queue) Write(p []byte) (int, error) {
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

func (q *Queue) drop(lines []byte) { q.dropped.Add(uint64(bytes.Count(lines, []byte{'\n'}))) }

// enqueue queues p and returns q.drained. The caller must hold mu.
func (q *Queue) enqueue(p []byte) <-chan struct{} {
	q.pending = append(q.pending, p...)
	if q.drained == nil {
		q.drained = make(chan struct{})
		go q.drain()
	}
	return q.drained
}

func (q *Queue) drain() {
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

// write writes lines to the output and reports whether it succeeded. After a write error, the remaining lines
// are dropped.
func (q *Queue) write(lines []byte) bool {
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

// Flush appends the final message, last, even if the queue is full, and waits until the queue drains or stalls.
func (q *Queue) Flush(last string) {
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

// Collector returns the counter of dropped lines.
func (q *Queue) Collector() prometheus.Collector {
	return prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "pyserve_log_dropped_lines_total", Help: "Process log lines dropped because standard error was blocked or failed.",
	}, func() float64 { return float64(q.dropped.Load()) })
}
