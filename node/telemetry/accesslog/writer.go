package accesslog

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"runtime"
	"time"
)

const (
	// batchSize is the flush threshold in bytes. A write may exceed it by one line.
	batchSize = 64 << 10
	// checkInterval is the interval between checks of whether the log file must be reopened.
	checkInterval = time.Second
)

// writer writes queued lines on the Log's goroutine.
type writer struct {
	log            *Log
	to             io.Writer
	file           *File // non-nil if to is a *File
	pipe           bool
	logger         *slog.Logger
	flushInterval  time.Duration
	reportInterval time.Duration

	// lines holds dequeued, unwritten lines. partial is set if a failed write cut the first line short;
	// completing it later keeps one entry per line.
	lines   []byte
	partial bool

	lastCheck  time.Time
	reported   time.Time
	overflowed uint64 // value of log.overflowed at the last report
	failed     uint64 // value of log.failed at the last report
	writeErr   error  // last write error since the last report
	openErr    error  // last reopen error since the last report
}

func newWriter(l *Log, o Options) *writer {
	w := &writer{
		log: l, to: o.Writer, pipe: isPipe(o.Writer), logger: o.Logger, flushInterval: o.FlushInterval, reportInterval: o.ReportInterval,
		lines: make([]byte, 0, batchSize+batchSize/4),
	}
	w.file, _ = o.Writer.(*File)
	if w.file != nil {
		if _, err := w.file.current(); errors.Is(err, errNoReader) {
			w.logger.Warn("the access log is a FIFO without a reader; queuing entries until a reader opens it",
				"path", w.file.path)
		}
	}
	return w
}

// run is the writer goroutine. It wakes periodically rather than per entry, to batch writes and keep Log
// cheap.
func (w *writer) run() {
	defer close(w.log.done)
	ticker := time.NewTicker(w.flushInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-w.log.halfFull:
		case <-w.log.reopen:
			w.drain()
			w.reopen()
			w.report()
		case <-w.log.closed:
			w.finish()
			return
		}
		if now := time.Now(); now.Sub(w.lastCheck) >= checkInterval {
			w.lastCheck = now
			w.reopen()
			w.maybeReport(now)
		}
		w.drain()
	}
}

// finish writes the remaining entries. The queue is closed, but producers may still have to commit reserved records.
func (w *writer) finish() {
	w.reopen()
	for w.drain(); w.log.queue.read != w.log.queue.reserved(); w.drain() {
		runtime.Gosched()
	}
	w.dropPartialLine()
	w.report()
}

// drain writes queued lines up to the first uncommitted one.
func (w *writer) drain() {
	queue := &w.log.queue
	for end := queue.reserved(); queue.read < end; {
		line, ok := queue.next()
		if !ok {
			break
		}
		w.lines = append(w.lines, line...)
		if len(w.lines) >= batchSize {
			queue.release()
			w.write()
		}
	}
	queue.release()
	w.write()
}

// write writes the dequeued lines. Lines that cannot be written are dropped: keeping them would only cause
// later entries to be dropped instead.
func (w *writer) write() {
	for done := 0; done < len(w.lines); {
		part := w.lines[done:]
		if w.pipe {
			part = part[:AtomicLen(part)]
		}
		n, err := w.to.Write(part)
		if n < len(part) && err == nil {
			err = io.ErrShortWrite
		}
		w.log.written.Add(uint64(countLines(part[:n])))
		if done += n; err != nil {
			w.writeErr = err
			w.keepPartialLine(done)
			return
		}
	}
	w.lines, w.partial = w.lines[:0], false
}

// keepPartialLine drops the unwritten lines after a write failed at offset n, but keeps the rest of a
// partially written line.
func (w *writer) keepPartialLine(n int) {
	rest := w.lines[n:]
	if n > 0 {
		w.partial = w.lines[n-1] != '\n'
	}
	end := 0
	if w.partial {
		end = bytes.IndexByte(rest, '\n') + 1
	}
	w.log.failed.Add(uint64(countLines(rest[end:])))
	w.lines = append(w.lines[:0], rest[:end]...)
}

// dropPartialLine drops the remainder of a line that can no longer be completed.
func (w *writer) dropPartialLine() {
	if w.partial {
		w.log.failed.Add(1)
		w.lines, w.partial = w.lines[:0], false
	}
}

func countLines(b []byte) int { return bytes.Count(b, []byte{'\n'}) }

// reopen reopens a File that was renamed. If that fails, the old file stays in use.
func (w *writer) reopen() {
	if w.file == nil {
		return
	}
	reopened, err := w.file.reopenIfMoved()
	if reopened {
		w.dropPartialLine()
	}
	if err != nil {
		w.openErr = err
	}
}

// maybeReport calls report, but at most once per reportInterval.
func (w *writer) maybeReport(now time.Time) {
	if w.reported.IsZero() || now.Sub(w.reported) >= w.reportInterval {
		if w.report() {
			w.reported = now
		}
	}
}

// report logs the failures since the last call and reports whether there were any.
func (w *writer) report() bool {
	overflowed, failed := w.log.overflowed.Load(), w.log.failed.Load()
	dropped := overflowed != w.overflowed || failed != w.failed
	if dropped {
		w.logger.Warn("access log entries dropped", "queue_full", overflowed-w.overflowed, "write_failed", failed-w.failed,
			"error", w.writeErr)
		w.overflowed, w.failed, w.writeErr = overflowed, failed, nil
	}
	reopenFailed := w.openErr != nil
	if reopenFailed {
		w.logger.Warn("cannot reopen the access log", "error", w.openErr)
		w.openErr = nil
	}
	return dropped || reopenFailed
}
