package main

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
)

// holdSignals prevents SIGHUP, SIGUSR1 and SIGUSR2 from killing the process before a daemon handles them.
// If SIGHUP is ignored, as under nohup, it stays ignored.
func holdSignals() {
	unread := make(chan os.Signal, 1)
	signal.Notify(unread, syscall.SIGUSR1, syscall.SIGUSR2)
	if !signal.Ignored(syscall.SIGHUP) {
		signal.Notify(unread, syscall.SIGHUP)
	}
}

// hangupContext returns a context that is also canceled by SIGHUP, unless the process runs under nohup.
func hangupContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if signal.Ignored(syscall.SIGHUP) {
		return context.WithCancel(ctx)
	}
	return signal.NotifyContext(ctx, syscall.SIGHUP)
}

// signalHandler handles the signals that do not stop a daemon. Create it before reading the config, so that
// a SIGHUP during startup is not lost.
type signalHandler struct {
	received  chan os.Signal
	logger    *slog.Logger
	accessLog *accesslog.Log // reopened on SIGHUP and SIGUSR1; may be nil
	reload    func()         // called on SIGHUP; may be nil
	upgrade   func()         // called on SIGUSR2; nil if unsupported
}

func newSignalHandler(logger *slog.Logger) *signalHandler {
	h := &signalHandler{received: make(chan os.Signal, 4), logger: logger}
	signal.Notify(h.received, syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2)
	return h
}

// run handles signals until ctx is done.
func (h *signalHandler) run(ctx context.Context) {
	defer signal.Stop(h.received)
	for {
		select {
		case s := <-h.received:
			h.handle(s)
		case <-ctx.Done():
			return
		}
	}
}

func (h *signalHandler) handle(s os.Signal) {
	if s == syscall.SIGUSR2 {
		if h.upgrade == nil {
			h.logger.Warn("SIGUSR2 is not supported; ignoring it")
			return
		}
		h.upgrade()
		return
	}
	if s == syscall.SIGHUP {
		defer systemd.NotifyReloading(h.logger)()
	}
	if h.accessLog != nil {
		h.accessLog.Reopen()
	}
	reload := s == syscall.SIGHUP && h.reload != nil
	h.logger.Info("signal received", "signal", s.String(), "reopens_access_log", h.accessLog != nil, "reads_config", reload)
	if reload {
		h.reload()
	}
}
