package tracing

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

const (
	// maxQueued is the maximum queue size in bytes.
	maxQueued = 2 << 20
	// maxBatch is the maximum uncompressed batch size in bytes. Some vendors reject requests of 1 MB or more.
	maxBatch = 900 << 10
	// interval is the batching delay. A full batch is sent immediately.
	interval = time.Second
	// closeTimeout is the grace period for exporting the remaining spans at shutdown.
	closeTimeout = 3 * time.Second
)

// Exporter sends spans to a collector. It is safe for concurrent use.
type Exporter struct {
	instance  string
	dial      DialFunc
	newClient func(*Collector, DialFunc) client
	logger    *slog.Logger
	wake      chan struct{}   // capacity 1
	closing   context.Context // canceled by Close
	cancel    context.CancelFunc

	mu      sync.Mutex    // guards the fields below
	done    chan struct{} // closed when run returns; nil before SetCollector
	to      *destination  // nil before SetCollector
	queue   []byte        // encoded ScopeSpans.spans fields
	count   int           // spans in queue
	sent    uint64
	dropped uint64
}

// destination is a collector and the encoded Resource to report to it.
type destination struct {
	*Collector
	resource []byte
}

// batch is an encoded ExportTraceServiceRequest.
type batch struct {
	message []byte
	count   int       // number of spans
	taken   time.Time // dequeue time
}

// NewExporter returns an exporter without a collector. instance is the node's name.
func NewExporter(instance string, logger *slog.Logger) *Exporter {
	e := &Exporter{
		instance: instance, logger: logger, wake: make(chan struct{}, 1), dial: (&net.Dialer{}).DialContext, newClient: newClient,
	}
	e.closing, e.cancel = context.WithCancel(context.Background())
	return e
}

// UseDialer sets the exporter's dial function, which may enforce a connection limit. Call it before
// SetCollector.
func (e *Exporter) UseDialer(dial DialFunc) { e.dial = dial }

// SetCollector directs queued and future spans to c. The first call starts a goroutine, which Close stops. It must not
// be called after Close.
func (e *Exporter) SetCollector(c *Collector) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.to = &destination{c, newResource(c.Service, e.instance)}
	if e.done == nil {
		e.done = make(chan struct{})
		go e.run()
	}
}

// add queues encoded spans, or drops them if the queue is full.
func (e *Exporter) add(spans []byte, count int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.to == nil || len(e.queue)+len(spans) > maxQueued {
		e.dropped += uint64(count)
		return
	}
	before := len(e.queue)
	e.queue, e.count = append(e.queue, spans...), e.count+count
	if before < maxBatch && len(e.queue) >= maxBatch {
		e.signal()
	}
}

// Flush triggers an export without waiting for it.
func (e *Exporter) Flush() { e.signal() }

func (e *Exporter) signal() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// Counts returns the number of exported and dropped spans.
func (e *Exporter) Counts() (sent, dropped uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.sent, e.dropped
}

// Close flushes the queue, waiting at most three seconds, and stops the goroutine.
func (e *Exporter) Close() {
	e.cancel()
	e.mu.Lock()
	done := e.done
	e.mu.Unlock()
	if done != nil {
		<-done
	}
}

// run exports the queued spans until Close is called.
func (e *Exporter) run() {
	defer close(e.done)
	lifetime, end := context.WithCancel(context.Background())
	defer end()
	defer context.AfterFunc(e.closing, func() { time.AfterFunc(closeTimeout, end) })()
	s := batchSender{exporter: e}
	defer s.setDestination(nil)
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	var retry <-chan time.Time
	for {
		select {
		case <-ticker.C:
		case <-retry:
		case <-e.wake:
		case <-e.closing.Done():
			s.retryAt = s.throttledUntil // skip the backoff, but honor the collector's delay
			for s.sendNext(lifetime) {
			}
			s.drop()
			return
		}
		s.sendNext(lifetime)
		if delay := time.Until(s.retryAt); delay > 0 {
			retry = time.After(delay)
		}
	}
}

func (e *Exporter) destination() *destination {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.to
}

// take dequeues up to maxBatch bytes of spans. The batch's count is 0 if the queue is empty.
func (e *Exporter) take(resource []byte) batch {
	e.mu.Lock()
	spans, count := e.queue, e.count
	e.queue, e.count = nil, 0
	if len(spans) > maxBatch {
		size, n := splitSpans(spans)
		e.queue, e.count = spans[size:], count-n
		spans, count = spans[:size], n
		e.signal()
	}
	e.mu.Unlock()
	if count == 0 {
		return batch{}
	}
	return batch{appendExport(make([]byte, 0, len(spans)+len(resource)+64), resource, spans), count, time.Now()}
}

// splitSpans returns the size and number of the leading spans that fit in maxBatch. A single span always fits,
// because attribute values are limited to maxText.
func splitSpans(spans []byte) (size, count int) {
	for {
		_, _, n := protowire.ConsumeField(spans[size:])
		if n < 0 || size+n > maxBatch {
			return size, count
		}
		size, count = size+n, count+1
	}
}

func (e *Exporter) addCounts(sent, dropped int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.sent, e.dropped = e.sent+uint64(sent), e.dropped+uint64(dropped)
}
