// Package logging builds a daemon's logger, which never blocks on standard error and supports the systemd
// journal. Package accesslog owns the access log.
package logging

import (
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"strings"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/node/agent/handover"
)

// Options holds the logging flags shared by all commands.
type Options struct{ Format, Level string }

// Logger returns a logger that writes to the given writer. It also redirects the global logger there.
func (l *Options) Logger(to io.Writer) (*slog.Logger, error) {
	var level slog.Level
	switch strings.ToLower(l.Level) {
	case "debug", "info", "warn", "error":
		if err := level.UnmarshalText([]byte(l.Level)); err != nil {
			return nil, fmt.Errorf("--log-level: %w", err)
		}
	default:
		return nil, fmt.Errorf("--log-level must be debug, info, warn or error, not %q", l.Level)
	}
	var journal *journalWriter
	queue, queued := to.(*Queue)
	if queued && queue.to == os.Stderr && isJournal(handover.StandardError()) {
		journal = &journalWriter{to: to}
		to = journal
	}
	options := &slog.HandlerOptions{Level: level}
	var handler slog.Handler
	switch strings.ToLower(l.Format) {
	case "text":
		handler = slog.NewTextHandler(to, options)
	case "json":
		handler = slog.NewJSONHandler(visibleJSON{to}, options)
	default:
		return nil, fmt.Errorf("--log-format must be text or json, not %q", l.Format)
	}
	if journal != nil {
		handler = journalHandler{handler, journal}
	}
	// net/http's client logs some errors, which include backend data, only to the global logger.
	log.SetFlags(0)
	log.SetOutput(slog.NewLogLogger(handler, slog.LevelDebug).Writer())
	logger := slog.New(handler)
	if queued {
		queue.onDropped(func(lines uint64) {
			logger.Error("log lines were dropped: standard error was blocked or failed", "lines", lines)
		})
	}
	return logger, nil
}

// visibleJSON escapes the terminal control characters that encoding/json leaves unescaped.
type visibleJSON struct{ to io.Writer }

func (w visibleJSON) Write(record []byte) (int, error) {
	if _, err := io.WriteString(w.to, visible.JSON(string(record))); err != nil {
		return 0, err
	}
	return len(record), nil
}
