package main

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

// isJournal reports whether a descriptor leads to systemd's journal, whose device and inode systemd names in JOURNAL_STREAM. Other
// programs may have set the variable for a descriptor of their own.
func isJournal(descriptor int) bool {
	var stat unix.Stat_t
	stream := os.Getenv("JOURNAL_STREAM")
	return stream != "" && unix.Fstat(descriptor, &stat) == nil && stream == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}

// journalWriter begins each record with its priority, as sd-daemon(3) describes. The journal removes it, and "journalctl -p warning" finds the
// record.
type journalWriter struct {
	to io.Writer

	lock     sync.Mutex // held while a record is formatted and written
	priority int        // of that record
	line     []byte     // reused
}

func (w *journalWriter) Write(record []byte) (int, error) {
	w.line = append(fmt.Appendf(w.line[:0], "<%d>", w.priority), record...) // one write, so that nothing comes in between
	if _, err := w.to.Write(w.line); err != nil {
		return 0, err
	}
	return len(record), nil
}

// journalHandler passes the level of each record to the journalWriter that it writes to.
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

// failureText says why the program ends. In the journal, each line has the priority of an error.
func failureText(reason error) string {
	text := fmt.Sprintf("pyserve: %s", reason)
	if isJournal(handover.StandardError()) {
		priority := fmt.Sprintf("<%d>", journalPriority(slog.LevelError))
		text = priority + strings.ReplaceAll(text, "\n", "\n"+priority)
	}
	return text + "\n"
}

// journalPriority returns the number that syslog(3) has for a level.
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
