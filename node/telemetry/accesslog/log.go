package accesslog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/bits"
	"sync"
	"sync/atomic"
	"time"
)

const (
	defaultQueue          = 4 << 20
	minQueue              = 8 << 10
	maxQueue              = 1 << 30
	defaultMaxValue       = 2048
	maxMaxValue           = 16 << 10
	defaultFlushInterval  = 100 * time.Millisecond
	defaultReportInterval = time.Minute
	// maxPooledLine is the capacity in bytes above which a line buffer is not reused.
	maxPooledLine = 16 << 10
	// Close gives up after closeStall without progress, or after closeTimeout.
	closeStall, closeTimeout = 2 * time.Second, 10 * time.Second
)

// Options configures a Log.
type Options struct {
	// Writer receives batches of lines from a single goroutine. It is required, and the caller closes it
	// after Log.Close. A *File is reopened after rotation.
	Writer io.Writer
	Format Format
	// Fields lists the fields to log; see [ParseFields]. If nil, the format's defaults are used.
	Fields []string
	// Queue is the queue size in bytes, rounded up to a power of two. The queue must be large enough to buffer
	// lines during slow writes; a typical line takes 350 to 700 bytes. The default is 4 MiB, the minimum 8 KiB
	// and the maximum 1 GiB.
	Queue int
	// MaxValue is the length in bytes at which values are truncated. The default is 2048 and the maximum 16
	// KiB.
	MaxValue int
	// FlushInterval is the maximum batching delay. The default is 100ms.
	FlushInterval time.Duration
	// ReportInterval is the minimum interval between warnings about dropped entries or reopen failures. The
	// default is one minute.
	ReportInterval time.Duration
	// Logger, if non-nil, receives warnings about dropped entries and reopen failures.
	Logger *slog.Logger
}

func (o Options) withDefaults() Options {
	o.Queue = withDefault(o.Queue, defaultQueue)
	o.MaxValue = withDefault(o.MaxValue, defaultMaxValue)
	o.FlushInterval = withDefault(o.FlushInterval, defaultFlushInterval)
	o.ReportInterval = withDefault(o.ReportInterval, defaultReportInterval)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	return o
}

func withDefault[T int | time.Duration](given, fallback T) T {
	if given == 0 {
		return fallback
	}
	return given
}

// validate checks o, which must have its defaults applied.
func (o Options) validate() error {
	switch {
	case o.Writer == nil:
		return errors.New("accesslog: Options.Writer is required")
	case o.Format > JSON:
		return fmt.Errorf("accesslog: Options.Format is %d, want Text or JSON", o.Format)
	case ParseFields(o.Fields) != nil:
		return fmt.Errorf("accesslog: Options.Fields: %w", ParseFields(o.Fields))
	case o.MaxValue < 0 || o.MaxValue > maxMaxValue:
		return fmt.Errorf("accesslog: Options.MaxValue is %d, want 0 to %d", o.MaxValue, maxMaxValue)
	case o.Queue < minQueue || o.Queue > maxQueue:
		return fmt.Errorf("accesslog: Options.Queue is %d bytes, want %d to %d", o.Queue, minQueue, maxQueue)
	case o.FlushInterval < 0:
		return fmt.Errorf("accesslog: Options.FlushInterval is %v, want 0 or more", o.FlushInterval)
	case o.ReportInterval < 0:
		return fmt.Errorf("accesslog: Options.ReportInterval is %v, want 0 or more", o.ReportInterval)
	}
	return nil
}

// Log is an access log. It is safe for concurrent use.
type Log struct {
	queue      ring
	formatter  formatter
	buffers    sync.Pool // holds *lineBuffer values
	logger     *slog.Logger
	halfFull   chan struct{}   // signals that the queue is half full; capacity 1
	reopen     chan struct{}   // signals a Reopen call; capacity 1
	_          [blockSize]byte // separates the counters from the fields that every request reads
	overflowed atomic.Uint64   // entries dropped because the queue was full or closed
	failed     atomic.Uint64   // entries dropped because a write failed
	written    atomic.Uint64

	closing sync.Once
	closed  chan struct{} // closed once the queue is closed
	done    chan struct{} // closed when the goroutine exits
}

// New creates a Log and starts its goroutine, which runs until Close. It returns an error if an option is
// invalid.
func New(o Options) (*Log, error) {
	o = o.withDefaults()
	if err := o.validate(); err != nil {
		return nil, err
	}
	l := newIdleLog(o)
	go newWriter(l, o).run()
	return l, nil
}

// newIdleLog returns a Log without a writer goroutine. o must have its defaults applied.
func newIdleLog(o Options) *Log {
	l := &Log{
		formatter: newFormatter(o.Format, o.Fields, o.MaxValue), logger: o.Logger,
		halfFull: make(chan struct{}, 1), reopen: make(chan struct{}, 1),
		closed: make(chan struct{}), done: make(chan struct{}),
	}
	l.buffers.New = func() any { return &lineBuffer{line: make([]byte, 0, 1024)} }
	l.queue.init(1 << bits.Len(uint(o.Queue/blockSize-1)))
	return l
}

// Log formats e and queues the line. It never blocks, and allocates only to grow a reused buffer. If the queue is full
// or the Log is closed, the entry is dropped and counted.
func (l *Log) Log(e *Entry) {
	buf := l.buffers.Get().(*lineBuffer)
	l.enqueue(l.formatter.format(buf, e))
	if cap(buf.line) <= maxPooledLine {
		l.buffers.Put(buf)
	}
}

func (l *Log) enqueue(line []byte) {
	at, halfFull, ok := l.queue.reserve(blocksFor(len(line)))
	if !ok {
		l.overflowed.Add(1)
		return
	}
	l.queue.commit(at, line)
	if halfFull {
		select {
		case l.halfFull <- struct{}{}:
		default:
		}
	}
}

// Reopen triggers an immediate check of whether the File was renamed, ahead of the periodic check, and returns
// without waiting for the result. Entries logged before the call go to the old file. Reopen has no effect if the
// writer is not a File.
func (l *Log) Reopen() {
	select {
	case l.reopen <- struct{}{}:
	default: // an earlier call is still pending
	}
}

// Dropped returns the number of entries lost to a full queue, a failed write or a closed Log. Once the queue
// is empty, Dropped and Written add up to the number of logged entries.
func (l *Log) Dropped() uint64 { return l.overflowed.Load() + l.failed.Load() }

// Written returns the number of entries that were written.
func (l *Log) Written() uint64 { return l.written.Load() }

// Close stops accepting entries and waits for the queue to drain. If the writer is blocked, Close logs a
// warning and returns nil. If ctx is done first, it returns the context's error. In both cases the goroutine
// exits after the blocked write, and Close may be called again to wait for it.
func (l *Log) Close(ctx context.Context) error {
	l.closing.Do(func() {
		l.queue.close()
		close(l.closed)
	})
	for range closeTimeout / closeStall {
		before := l.Written()
		select {
		case <-l.done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("write remaining access log entries: %w", ctx.Err())
		case <-time.After(closeStall):
		}
		if l.Written() == before {
			break
		}
	}
	l.logger.Warn("the access log is blocked; dropping its remaining entries")
	return nil
}
