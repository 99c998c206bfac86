package systemd

import (
	"errors"
	"log/slog"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/cmd/internal/daemon/systemdtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestNotifyFailure(t *testing.T) {
	socket := systemdtest.Listen(t)
	for pid, want := range map[int]string{os.Getpid(): "STATUS=line 1: a READY=1", os.Getppid(): "the next message"} {
		t.Setenv("SYSTEMD_EXEC_PID", strconv.Itoa(pid))
		NotifyFailure(errors.New("line 1: a\nREADY=1"))
		if err := Notify("the next message"); err != nil {
			t.Fatal(err)
		}
		if message := systemdtest.Read(t, socket); message != want {
			t.Errorf("systemd received %q, want %q", message, want)
		}
		if want != "the next message" {
			systemdtest.Read(t, socket)
		}
	}
}

// blockingCollector blocks in Collect until it receives from lock.
type blockingCollector struct {
	entered chan struct{}
	lock    chan struct{}
}

func (blockingCollector) Describe(chan<- *prometheus.Desc) {}

func (p blockingCollector) Collect(chan<- prometheus.Metric) {
	p.entered <- struct{}{}
	<-p.lock
}

func TestDeadlockStopsWatchdog(t *testing.T) {
	socket := systemdtest.Listen(t)
	t.Setenv("WATCHDOG_USEC", "3000")
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	part := blockingCollector{entered: make(chan struct{}), lock: make(chan struct{})}
	registry := prometheus.NewRegistry()
	registry.MustRegister(part)
	stop := StartWatchdog(false, registry, slog.New(slog.DiscardHandler))
	for notifications := 1; ; notifications++ {
		<-part.entered
		// The ping must precede collection, so that a process that was paused meets its deadline.
		if message := systemdtest.Read(t, socket); message != "WATCHDOG=1" {
			t.Errorf("before the metrics are collected, systemd received %q", message)
		}
		if notifications == 3 {
			break
		}
		part.lock <- struct{}{}
	}
	if err := Notify("the next message"); err != nil {
		t.Fatal(err)
	}
	if message := systemdtest.Read(t, socket); message != "the next message" {
		t.Errorf("while a lock is held, systemd received %q", message)
	}
	close(part.lock)
	go func() {
		for range part.entered { // the watchdog may collect once more before it stops
		}
	}()
	if err := stop(t.Context()); err != nil {
		t.Error(err)
	}
	close(part.entered)
}

func TestWatchdogChecksPID(t *testing.T) {
	t.Setenv("WATCHDOG_USEC", "30000000")
	t.Setenv("WATCHDOG_PID", "1")
	if interval, err := watchdogInterval(false); interval != 0 || err != nil {
		t.Errorf("a process that systemd did not start notifies it every %s, %v", interval, err)
	}
	if interval, err := watchdogInterval(true); interval != 10*time.Second || err != nil {
		t.Errorf("a process that replaced the first one notifies systemd every %s, %v", interval, err)
	}
}
