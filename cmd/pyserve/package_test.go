package main

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/e2e/testenv"
	"github.com/pyserve/pyserve/node/agent/handover"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

// packageFile returns a file of the packages.
func packageFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../internal/packaging", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestUnits compares the systemd units and their settings with the flags of the daemons.
func TestUnits(t *testing.T) {
	for _, daemon := range []string{"control", "node"} {
		unit := packageFile(t, "systemd/pyserve-"+daemon+".service")
		value := func(key string) string {
			found := regexp.MustCompile(`(?m)^`+key+`=(.*)$`).FindAllStringSubmatch(unit, -1)
			if len(found) != 1 {
				t.Fatalf("%s: %d lines with %s", daemon, len(found), key)
			}
			return found[0][1]
		}
		command := strings.Fields(value("ExecStart"))
		if command[0] != "/usr/bin/pyserve" || command[1] != daemon {
			t.Errorf("%s: starts %q", daemon, command)
		}
		cmd := parseCommand(t, command[1:])
		if dir := cmd.Flag("data-dir").Value.String(); dir != "/var/lib/"+value("StateDirectory") {
			t.Errorf("%s: systemd makes another directory than %s", daemon, dir)
		}
		settings := map[string]string{}
		file := strings.TrimPrefix(value("EnvironmentFile"), "/etc/pyserve/")
		// Settings that are commented out are examples, and must be right too.
		for _, line := range regexp.MustCompile(`(?m)^#?(PYSERVE_\w+)=(.*)$`).FindAllStringSubmatch(packageFile(t, "systemd/"+file), -1) {
			settings[line[1]] = line[2]
		}
		if len(settings) < 4 {
			t.Errorf("%s has only %v", file, settings)
		}
		used := map[string]bool{"PYSERVE_JOIN_TOKEN": true} // is no flag
		if err := setFromEnvironment(cmd.Flags(), func(name string) (string, bool) {
			used[name] = true
			value, ok := settings[name]
			return value, ok
		}); err != nil {
			t.Errorf("%s: %v", file, err)
		}
		for name := range settings {
			if !used[name] {
				t.Errorf("%s: no flag reads %s", file, name)
			}
		}
	}
}

// After=pyserve-control.service would keep a node from serving its stored configuration until the control of the same machine has started or failed.
func TestNodeStartsWithoutControl(t *testing.T) {
	if unit := packageFile(t, "systemd/pyserve-node.service"); strings.Contains(unit, "pyserve-control") {
		t.Errorf("the node's unit depends on that of the control:\n%s", unit)
	}
}

// TestUnitsAreValid checks the units with systemd's own tool.
func TestUnitsAreValid(t *testing.T) {
	analyze := testenv.Tool(t, "systemd-analyze")
	program, err := os.Executable() // systemd wants one that exists
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	arguments := []string{"verify", "--man=no"}
	for _, name := range []string{"pyserve-control.service", "pyserve-node.service"} {
		unit := filepath.Join(dir, name)
		text := strings.ReplaceAll(packageFile(t, "systemd/"+name), "/usr/bin/pyserve", program)
		if err := os.WriteFile(unit, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		arguments = append(arguments, unit)
	}
	out, err := exec.CommandContext(t.Context(), analyze, arguments...).CombinedOutput()
	if about := bytes.Contains(out, []byte(dir)); err != nil || about { // it also reports problems of this machine's units
		t.Errorf("%v:\n%s", err, out)
	}
}

func TestExampleConfigOfThePackages(t *testing.T) {
	if _, problems := config.Parse([]byte(packageFile(t, "config.yaml")), nil); len(problems) > 0 {
		t.Errorf("%v", problems)
	}
}

// listenAsSystemd returns the socket on which systemd would receive this process's messages.
func listenAsSystemd(t *testing.T) *net.UnixConn {
	t.Helper()
	path := filepath.Join(t.TempDir(), "notify")
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	t.Setenv("NOTIFY_SOCKET", path)
	return conn
}

func readMessage(t *testing.T, from *net.UnixConn) string {
	t.Helper()
	message := make([]byte, 200)
	n, err := from.Read(message)
	if err != nil {
		t.Fatal(err)
	}
	return string(message[:n])
}

// "systemctl start" returns when a node waits for control, and fails for a node that cannot join.
func TestSystemdWaitsForARefusal(t *testing.T) {
	socket := listenAsSystemd(t)
	logger := slog.New(slog.DiscardHandler)
	for _, token := range []string{"", "not a token"} {
		if _, err := enroll(t.Context(), nodeOptions{token: token}, logger); err == nil {
			t.Errorf("a node has joined with the token %q", token)
		}
	}
	if err := notifySystemd("the next message"); err != nil {
		t.Fatal(err)
	}
	if message := readMessage(t, socket); message != "the next message" {
		t.Errorf("before a node without a valid token ended, systemd received %q", message)
	}

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := enroll(ctx, nodeOptions{name: "n1", token: "00112233445566778899aabbccddeeff0123456789abcdeffedcba9876543210", controls: []string{porttest.Closed(t).String()}}, logger)
		ended <- err
	}()
	if message := readMessage(t, socket); !strings.HasSuffix(message, "\nREADY=1") {
		t.Errorf("while a node waits for control, systemd received %q", message)
	}
	cancel()
	if err := <-ended; err == nil {
		t.Error("a node has joined without a control")
	}
}

func TestSystemdWaitsForTheDrain(t *testing.T) {
	socket := listenAsSystemd(t)
	if err := new(nodeProcess).stop(slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	if message := readMessage(t, socket); message != "EXTEND_TIMEOUT_USEC=10000000" {
		t.Errorf("systemd received %q", message)
	}
}

func TestParentOfSuccessor(t *testing.T) {
	for socket, want := range map[string]handover.Parent{"": handover.ThisProcess, "/run/systemd/notify": handover.ParentOfThis} {
		t.Setenv("NOTIFY_SOCKET", socket)
		if got := parentOfSuccessor(); got != want {
			t.Errorf("with NOTIFY_SOCKET=%q, the parent is %d, want %d", socket, got, want)
		}
	}
}

func TestSystemdShowsTheReasonOfAFailure(t *testing.T) {
	socket := listenAsSystemd(t)
	for pid, want := range map[int]string{os.Getpid(): "STATUS=line 1: a READY=1", os.Getppid(): "the next message"} {
		t.Setenv("SYSTEMD_EXEC_PID", strconv.Itoa(pid))
		notifyFailure(errors.New("line 1: a\nREADY=1"))
		if err := notifySystemd("the next message"); err != nil {
			t.Fatal(err)
		}
		if message := readMessage(t, socket); message != want {
			t.Errorf("systemd received %q, want %q", message, want)
		}
		if want != "the next message" {
			readMessage(t, socket)
		}
	}
}

// lockedPart has a metric that can be collected only while its lock is free.
type lockedPart struct {
	entered chan struct{}
	lock    chan struct{}
}

func (lockedPart) Describe(chan<- *prometheus.Desc) {}

func (p lockedPart) Collect(chan<- prometheus.Metric) {
	p.entered <- struct{}{}
	<-p.lock
}

func TestSystemdIsNotNotifiedOfADeadlock(t *testing.T) {
	socket := listenAsSystemd(t)
	t.Setenv("WATCHDOG_USEC", "3000")
	t.Setenv("WATCHDOG_PID", strconv.Itoa(os.Getpid()))
	part := lockedPart{entered: make(chan struct{}), lock: make(chan struct{})}
	registry := prometheus.NewRegistry()
	registry.MustRegister(part)
	stop := startWatchdog(false, registry, slog.New(slog.DiscardHandler))
	for notifications := 1; ; notifications++ {
		<-part.entered
		// A process that was paused must be able to notify systemd before it does anything else.
		if message := readMessage(t, socket); message != "WATCHDOG=1" {
			t.Errorf("before the metrics are collected, systemd received %q", message)
		}
		if notifications == 3 {
			break
		}
		part.lock <- struct{}{}
	}
	if err := notifySystemd("the next message"); err != nil {
		t.Fatal(err)
	}
	if message := readMessage(t, socket); message != "the next message" {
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

func TestWatchdogOfAnotherProcess(t *testing.T) {
	t.Setenv("WATCHDOG_USEC", "30000000")
	t.Setenv("WATCHDOG_PID", "1")
	if interval, err := watchdogInterval(false); interval != 0 || err != nil {
		t.Errorf("a process that systemd did not start notifies it every %s, %v", interval, err)
	}
	if interval, err := watchdogInterval(true); interval != 10*time.Second || err != nil {
		t.Errorf("a process that replaced the first one notifies systemd every %s, %v", interval, err)
	}
}

func TestSystemdWaitsForAReload(t *testing.T) {
	socket := listenAsSystemd(t)
	h := &signalHandler{logger: slog.New(slog.DiscardHandler), reload: func() {
		if message := readMessage(t, socket); !regexp.MustCompile(`^RELOADING=1\nMONOTONIC_USEC=[1-9]\d+$`).MatchString(message) {
			t.Errorf("before the reload, systemd received %q", message)
		}
	}}
	h.handle(syscall.SIGHUP)
	if message := readMessage(t, socket); message != "READY=1" {
		t.Errorf("after the reload, systemd received %q", message)
	}
}
