// Package systemd implements sd_notify(3), the watchdog and socket activation. Outside systemd it does nothing.
package systemd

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

	"github.com/pyserve/pyserve/cmd/internal/daemon"
)

// Notify sends a state such as READY=1 to systemd. It does nothing if NOTIFY_SOCKET is unset.
func Notify(state string) error {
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

// NotifyReady reports readiness, so that "systemctl start" returns. It also sets MAINPID to this process, in
// case the old process failed to update it during a handover.
func NotifyReady(logger *slog.Logger) {
	if err := Notify(fmt.Sprintf("MAINPID=%d\nREADY=1", os.Getpid())); err != nil {
		logger.Warn("cannot notify systemd of readiness", "error", err)
	}
}

// ExtendStopTimeout asks systemd to wait for a drain. server.timeouts may allow more time than the unit's
// TimeoutStopSec.
func ExtendStopTimeout(limit time.Duration, logger *slog.Logger) {
	if err := Notify(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", limit.Microseconds())); err != nil {
		logger.Warn("cannot extend the stop timeout; systemd may kill this process during the drain",
			"needs", limit, "error", err)
	}
}

// NotifyStopping reports that the service is stopping. A process that has been replaced in a handover must not
// call it, because the service keeps running.
func NotifyStopping(logger *slog.Logger) {
	if err := Notify("STOPPING=1"); err != nil {
		logger.Warn("cannot notify systemd of shutdown", "error", err)
	}
}

// NotifyReloading reports the start of a reload and returns a function that reports its end. Units with
// Type=notify-reload wait for both.
func NotifyReloading(logger *slog.Logger) (done func()) {
	notify := func(state string) {
		if err := Notify(state); err != nil {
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

// NotifyStatus sets the status line shown by "systemctl status".
func NotifyStatus(status string, logger *slog.Logger) {
	if err := Notify("STATUS=" + status); err != nil {
		logger.Warn("cannot notify systemd of the status", "error", err)
	}
}

// NotifyFailure shows a fatal error in "systemctl status". The last log lines are often missing there,
// because the journal cannot attribute them once the process has exited. A failed successor does not set
// the status, because the service keeps running.
func NotifyFailure(reason error) {
	if os.Getenv("SYSTEMD_EXEC_PID") != strconv.Itoa(os.Getpid()) {
		return
	}
	_ = Notify("STATUS=" + strings.Join(strings.Fields(reason.Error()), " ")) // a newline would start another assignment
}

// watchdogInterval returns the notification interval for the unit's WatchdogSec, or 0 if the watchdog is
// disabled. A successor inherits the watchdog even though WATCHDOG_PID names its predecessor.
func watchdogInterval(replacesAnother bool) (time.Duration, error) {
	limit, pid := os.Getenv("WATCHDOG_USEC"), os.Getenv("WATCHDOG_PID")
	if limit == "" || pid != "" && pid != strconv.Itoa(os.Getpid()) && !replacesAnother {
		return 0, nil
	}
	microseconds, err := strconv.ParseInt(limit, 10, 64)
	if err != nil || microseconds <= 0 {
		return 0, fmt.Errorf("invalid WATCHDOG_USEC %q: expected a number of microseconds", limit)
	}
	return time.Duration(microseconds) * time.Microsecond / 3, nil
}

// runWatchdog pings the systemd watchdog until ctx is done. Between pings it gathers all metrics, which
// takes every component's locks, so a deadlock stops the pings and systemd restarts the service. It opens
// no connections, because a merely overloaded node must not be restarted. The ping comes first, since
// gathering takes time and a process that was paused may be close to its deadline.
func runWatchdog(ctx context.Context, interval time.Duration, metrics prometheus.Gatherer, logger *slog.Logger) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		if err := Notify("WATCHDOG=1"); err != nil {
			logger.Warn("cannot ping the watchdog; systemd may restart this process", "error", err)
		}
		if _, err := metrics.Gather(); err != nil {
			logger.Debug("cannot collect some metrics", "error", err) // not a deadlock, so keep pinging
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// StartWatchdog starts runWatchdog if the unit enables the watchdog. The returned stop function is idempotent.
func StartWatchdog(replacesAnother bool, metrics prometheus.Gatherer, logger *slog.Logger) (stop func(context.Context) error) {
	interval, err := watchdogInterval(replacesAnother)
	if err != nil {
		logger.Warn("systemd watchdog disabled", "error", err)
	}
	if interval == 0 {
		return func(context.Context) error { return nil }
	}
	return daemon.RunInBackground(func(ctx context.Context) { runWatchdog(ctx, interval, metrics, logger) })
}
