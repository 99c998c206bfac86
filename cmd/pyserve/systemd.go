package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/agent/handover"
)

// notifySystemd sends a state such as READY=1 to systemd. It does nothing if systemd does not wait for one.
func notifySystemd(state string) error {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return nil
	}
	if strings.HasPrefix(path, "@") {
		path = "\x00" + path[1:]
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte(state)); err != nil {
		return fmt.Errorf("notify systemd: %w", err)
	}
	return nil
}

// notifyReady notifies systemd that this process runs, so that "systemctl start" returns. It also reports this process as
// the main one, in case it replaces another process that could not do so.
func notifyReady(logger *slog.Logger) {
	if err := notifySystemd(fmt.Sprintf("MAINPID=%d\nREADY=1", os.Getpid())); err != nil {
		logger.Warn("cannot notify systemd that this process is ready", "error", err)
	}
}

// extendStopTimeout asks systemd to wait for a drain. server.timeouts may allow more time than the unit's TimeoutStopSec.
func extendStopTimeout(limit time.Duration, logger *slog.Logger) {
	if err := notifySystemd(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", limit.Microseconds())); err != nil {
		logger.Warn("systemd may end this process before open requests have finished", "needs", limit, "error", err)
	}
}

// notifyStopping notifies systemd that the service stops. A process that was replaced must not do so, because the service continues.
func notifyStopping(logger *slog.Logger) {
	if err := notifySystemd("STOPPING=1"); err != nil {
		logger.Warn("cannot notify systemd that this process stops", "error", err)
	}
}

// notifyReloading notifies systemd that the handling of SIGHUP begins. The returned function notifies it of the end. A unit with
// Type=notify-reload waits for both.
func notifyReloading(logger *slog.Logger) (done func()) {
	notify := func(state string) {
		if err := notifySystemd(state); err != nil {
			logger.Warn("cannot notify systemd of a reload", "error", err)
		}
	}
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		logger.Warn("cannot notify systemd of a reload", "error", err)
		return func() {}
	}
	notify(fmt.Sprintf("RELOADING=1\nMONOTONIC_USEC=%d", now.Nano()/int64(time.Microsecond)))
	return func() { notify("READY=1") }
}

// notifyStatus sets the line, one sentence or two, that "systemctl status" shows.
func notifyStatus(status string, logger *slog.Logger) {
	if err := notifySystemd("STATUS=" + status); err != nil {
		logger.Warn("cannot notify systemd of the status", "error", err)
	}
}

// notifyFailure shows in "systemctl status" why this process ends. The last lines of its log are often missing there, because the journal cannot find out
// which start of the service a process belonged to that has already ended. A process that fails to replace another one does not set the
// status, because the service continues.
func notifyFailure(reason error) {
	if os.Getenv("SYSTEMD_EXEC_PID") != strconv.Itoa(os.Getpid()) {
		return
	}
	_ = notifySystemd("STATUS=" + strings.Join(strings.Fields(reason.Error()), " ")) // a line break would begin another message; the log has the reason too
}

// watchdogInterval returns the time between two notifications for WatchdogSec of the unit; 0: systemd expects none. systemd names the
// process that it started in WATCHDOG_PID. A process that replaces that one inherits the duty.
func watchdogInterval(replacesAnother bool) (time.Duration, error) {
	limit, pid := os.Getenv("WATCHDOG_USEC"), os.Getenv("WATCHDOG_PID")
	if limit == "" || pid != "" && pid != strconv.Itoa(os.Getpid()) && !replacesAnother {
		return 0, nil
	}
	microseconds, err := strconv.ParseInt(limit, 10, 64)
	if err != nil || microseconds <= 0 {
		return 0, fmt.Errorf("WATCHDOG_USEC is %q, not a number of microseconds", limit)
	}
	return time.Duration(microseconds) * time.Microsecond / 3, nil
}

// runWatchdog notifies systemd regularly that this process works, until ctx ends. After each notification, it collects all metrics. That
// takes the locks of every part, so a deadlock ends the notifications, and systemd restarts the service. It opens no
// connection: a node that is merely overloaded must not be restarted. The notification comes first, because systemd may be about to end a process
// that was paused, and collecting takes time.
func runWatchdog(ctx context.Context, interval time.Duration, metrics prometheus.Gatherer, logger *slog.Logger) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		if err := notifySystemd("WATCHDOG=1"); err != nil {
			logger.Warn("systemd may restart this process, because it cannot be notified", "error", err)
		}
		if _, err := metrics.Gather(); err != nil {
			logger.Debug("cannot collect some metrics", "error", err) // still a sign of life
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// startWatchdog runs runWatchdog in the background if systemd expects it. The returned function stops it, and can be called twice.
func startWatchdog(replacesAnother bool, metrics prometheus.Gatherer, logger *slog.Logger) (stop func(context.Context) error) {
	interval, err := watchdogInterval(replacesAnother)
	if err != nil {
		logger.Warn("systemd's watchdog is not served", "error", err)
	}
	if interval == 0 {
		return func(context.Context) error { return nil }
	}
	return runInBackground(func(ctx context.Context) { runWatchdog(ctx, interval, metrics, logger) })
}

// parentOfSuccessor returns which process is to be the parent of one that replaces this one. A main process must be systemd's own child.
func parentOfSuccessor() handover.Parent {
	if os.Getenv("NOTIFY_SOCKET") != "" {
		return handover.ParentOfThis
	}
	return handover.ThisProcess
}

// endsWithThisProcess returns the reason why a new process would end together with this one, or "" if it would survive.
func endsWithThisProcess() string {
	switch {
	case os.Getpid() == 1:
		return "this is process 1, and the container ends with it: replace the container"
	case os.Getenv("SYSTEMD_EXEC_PID") == fmt.Sprint(os.Getpid()) && os.Getenv("NOTIFY_SOCKET") == "":
		return "systemd would end the new process: set Type=notify and NotifyAccess=all in the unit"
	}
	return ""
}
