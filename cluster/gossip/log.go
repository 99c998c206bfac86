package gossip

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// logWriter converts memberlist's log lines, "[WARN] memberlist: text", to slog records. Lines contain untrusted
// text and can repeat with every packet, so logWriter truncates them, demotes routine lines to debug level, and
// rate limits the rest to one line of each kind per minute. memberlist writes while holding its lock.
type logWriter struct {
	logger *slog.Logger
	closed atomic.Bool

	// mu guards last.
	mu sync.Mutex
	// last holds, for each kind of line, the time it was last logged and the number of lines suppressed
	// since.
	last map[string]*kindState
}

type kindState struct {
	at         time.Time
	suppressed int
}

const (
	maxLine = 512
	// kindLength is the length of the prefix that identifies a kind of line. maxKinds limits the tracked
	// kinds, because some prefixes contain member names.
	kindLength  = 28
	maxKinds    = 256
	logInterval = time.Minute
)

// routine lists prefixes of warnings and errors that are normal when members stop, start or are slow. Package
// cluster logs joins, deaths and name conflicts itself.
var routine = []string{
	"Conflicting address for",
	"Error accepting TCP connection: ",
	"Failed UDP ping",
	"Failed fallback TCP ping",
	"Failed push/pull merge",
	"Failed to read remote state",
	"Failed to push local state",
	"Failed to send",
	"Failed to forward ack",
	"Got ping for unexpected node",
	"Push/Pull with",
	"Refuting a",
	"failed to receive and remove the stream label header",
}

func newLogWriter(logger *slog.Logger) *logWriter {
	return &logWriter{logger: logger, last: make(map[string]*kindState)}
}

// close suppresses memberlist's output after shutdown.
func (w *logWriter) close() { w.closed.Store(true) }

// Write logs one line. It never returns an error.
func (w *logWriter) Write(line []byte) (int, error) {
	if w.closed.Load() {
		return len(line), nil
	}
	level, text := parseLine(line)
	attrs := []slog.Attr{slog.String("text", text)}
	if level > slog.LevelDebug {
		suppressed, allowed := w.limit(text, time.Now())
		if !allowed {
			return len(line), nil
		}
		if suppressed > 0 {
			attrs = append(attrs, slog.Int("suppressed", suppressed))
		}
	}
	w.logger.LogAttrs(context.Background(), level, "gossip layer", attrs...)
	return len(line), nil
}

// limit reports whether to log a line, and returns the number of similar lines suppressed before it.
func (w *logWriter) limit(text string, now time.Time) (suppressed int, allowed bool) {
	kind := text[:min(len(text), kindLength)]
	w.mu.Lock()
	defer w.mu.Unlock()
	last := w.last[kind]
	if last != nil && now.Sub(last.at) < logInterval {
		last.suppressed++
		return 0, false
	}
	if last != nil {
		suppressed = last.suppressed
	} else if len(w.last) >= maxKinds {
		clear(w.last)
	}
	w.last[kind] = &kindState{at: now}
	return suppressed, true
}

// parseLine splits a line into its level and text.
func parseLine(line []byte) (slog.Level, string) {
	line = bytes.TrimSpace(line[:min(len(line), maxLine)])
	level := slog.LevelDebug
	if rest, found := bytes.CutPrefix(line, []byte("[")); found {
		if name, after, found := bytes.Cut(rest, []byte("] ")); found {
			level, line = levelOf(string(name)), after
		}
	}
	text := strings.ToValidUTF8(strings.TrimPrefix(string(line), "memberlist: "), "?")
	for _, prefix := range routine {
		if strings.HasPrefix(text, prefix) {
			return slog.LevelDebug, text
		}
	}
	return level, text
}

// levelOf maps memberlist's levels. Errors become warnings, because memberlist recovers and no request is
// affected.
func levelOf(name string) slog.Level {
	switch name {
	case "WARN", "ERR", "ERROR":
		return slog.LevelWarn
	}
	return slog.LevelDebug
}
