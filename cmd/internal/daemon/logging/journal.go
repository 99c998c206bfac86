package logging

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/agent/handover"
)

// isJournal reports whether descriptor is connected to the systemd journal. It compares the device and
// inode with JOURNAL_STREAM, because the variable may be inherited and describe another descriptor.
func isJournal(descriptor int) bool {
	var stat unix.Stat_t
	stream := os.Getenv("JOURNAL_STREAM")
	return stream != "" && unix.Fstat(descriptor, &stat) == nil && stream == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}

// journalWriter prefixes each record with its priority (see sd-daemon(3)), for "journalctl -p".
type journalWriter struct {
	to io.Writer

	lock     sync.Mutex // held while a record is formatted and written
	priority int        // priority of the current record
	line     []byte     // scratch buffer
}

func (w *journalWriter) Write(record []byte) (int, error) {
	w.line = append(fmt.Appendf(w.line[:0], "<%d>", w.priority), record...) // a single write prevents interleaving
	if _, err := w.to.Write(w.line); err != nil {
		return 0, err
	}
	return len(record), nil
}

// journalHandler passes each record's level to its journalWriter.
type journalHandler struct {
	slog.Handler
	to *journalWriter
}

func (h journalHandler) Handle(ctx context.Context, r slog.Record) error {
	h.to.lock.Lock()
	defer h.to.lock.Unlock()
	h.to.priority = journalPriority(r.Level)
	return h.Handler.Handle(ctx, r)
}

func (h journalHandler) WithAttrs(attributes []slog.Attr) slog.Handler {
	return journalHandler{h.Handler.WithAttrs(attributes), h.to}
}

func (h journalHandler) WithGroup(name string) slog.Handler {
	return journalHandler{h.Handler.WithGroup(name), h.to}
}

// FailureText formats a fatal error. For the journal, every line gets error priority.
func FailureText(reason error) string {
	text := fmt.Sprintf("pyserve: %s", reason)
	if isJournal(handover.StandardError()) {
		priority := fmt.Sprintf("<%d>", journalPriority(slog.LevelError))
		text = priority + strings.ReplaceAll(text, "\n", "\n"+priority)
	}
	return text + "\n"
}

// journalPriority maps a level to a syslog(3) priority.
func journalPriority(level slog.Level) int {
	switch {
	case level >= slog.LevelError:
		return 3
	case level >= slog.LevelWarn:
		return 4
	case level >= slog.LevelInfo:
		return 6
	}
	return 7
}
