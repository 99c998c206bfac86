package tracing

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"
)

const (
	// maxWaiting is the size of the spans that wait for the collector, in bytes. A message to a collector can have 4 MiB.
	maxWaiting = 2 << 20
	// interval is how long a span waits, so that many are sent together. They are sent earlier when half of maxWaiting is used.
	interval = time.Second
	// exportTimeout is for one message.
	exportTimeout = 10 * time.Second
	// closeTimeout is for the last spans when the node stops.
	closeTimeout = 3 * time.Second
	// The pause after a failure doubles up to maxPause.
	minPause, maxPause = time.Second, 30 * time.Second
	// steady is how long exports have to succeed before another failure is logged.
	steady = time.Minute
	// maxAttempts is how long a message is sent again. One that a collector never accepts, such as a too long one, must not block the others.
	maxAttempts = 5 * time.Minute
)

// sender sends messages to a collector.
type sender interface {
	// send sends an ExportTraceServiceRequest. The error is errRefused if the same message would fail again. rejected is how many spans the
	// collector did not accept.
	send(ctx context.Context, message []byte) (rejected int64, err error)
	close()
}

// errRefused means that the collector will not accept a message later either.
var errRefused = errors.New("the collector refused the spans")

// Exporter sends spans to a collector. Its methods may be called concurrently.
type Exporter struct {
	resource func(service string) []byte
	dial     DialFunc
	logger   *slog.Logger
	wake     chan struct{}   // capacity 1
	closing  context.Context // ended by Close
	endQueue context.CancelFunc
	done     chan struct{} // closed when the goroutine has ended; nil: it was not started

	mu      sync.Mutex
	to      *destination // nil: spans are dropped
	waiting []byte
	count   int // of the spans in waiting
	sent    uint64
	dropped uint64
}

// destination is a collector, and the service whose spans it gets.
type destination struct {
	*Collector
	resource []byte
}

// batch is a message that was not sent yet.
type batch struct {
	message []byte
	count   int
	taken   time.Time // from the queue
}

// NewExporter returns an exporter without a collector. instance is the name of the node.
func NewExporter(instance string, logger *slog.Logger) *Exporter {
	e := &Exporter{
		resource: func(service string) []byte { return newResource(service, instance) }, logger: logger, wake: make(chan struct{}, 1),
		dial: (&net.Dialer{}).DialContext,
	}
	e.closing, e.endQueue = context.WithCancel(context.Background())
	return e
}

// UseDialer makes the exporter open its connections with dial, which may limit them. Call it before SetCollector.
func (e *Exporter) UseDialer(dial DialFunc) { e.dial = dial }

// SetCollector makes the exporter send all further spans, and those that wait, to another collector. The first call starts a goroutine, which Close
// ends. It must not be called after Close.
func (e *Exporter) SetCollector(c *Collector) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.to = &destination{c, e.resource(c.Service)}
	if e.done == nil {
		e.done = make(chan struct{})
		go e.run()
	}
}

// add queues encoded spans, or drops them if the queue is full.
func (e *Exporter) add(spans []byte, count int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.to == nil || len(e.waiting)+len(spans) > maxWaiting {
		e.dropped += uint64(count)
		return
	}
	before := len(e.waiting)
	e.waiting, e.count = append(e.waiting, spans...), e.count+count
	if before < maxWaiting/2 && len(e.waiting) >= maxWaiting/2 {
		e.signal()
	}
}

// Flush sends the waiting spans soon. It does not wait.
func (e *Exporter) Flush() { e.signal() }

func (e *Exporter) signal() {
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

// Counts returns how many spans a collector has accepted, and how many were dropped.
func (e *Exporter) Counts() (sent, dropped uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.sent, e.dropped
}

// Close sends the waiting spans, for at most three seconds, and ends the goroutine.
func (e *Exporter) Close() {
	e.endQueue()
	e.mu.Lock()
	done := e.done
	e.mu.Unlock()
	if done != nil {
		<-done
	}
}

// run sends the queue until Close.
func (e *Exporter) run() {
	defer close(e.done)
	lifetime, end := context.WithCancel(context.Background())
	defer end()
	defer context.AfterFunc(e.closing, func() { time.AfterFunc(closeTimeout, end) })()
	c := courier{exporter: e}
	defer c.change(nil)
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-e.wake:
		case <-e.closing.Done():
			c.pausedUntil = time.Time{}
			for c.deliver(lifetime) {
			}
			c.drop()
			return
		}
		c.deliver(lifetime)
	}
}

func (e *Exporter) destination() *destination {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.to
}

// take returns the waiting spans as a message; its count is 0 if there are none.
func (e *Exporter) take(resource []byte) batch {
	e.mu.Lock()
	waiting, count := e.waiting, e.count
	e.waiting, e.count = nil, 0
	e.mu.Unlock()
	if count == 0 {
		return batch{}
	}
	return batch{appendExport(make([]byte, 0, len(waiting)+len(resource)+64), resource, waiting), count, time.Now()}
}

func (e *Exporter) counted(sent, dropped int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.sent, e.dropped = e.sent+uint64(sent), e.dropped+uint64(dropped)
}
