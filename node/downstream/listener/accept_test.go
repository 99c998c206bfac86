package listener

import (
	"bytes"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// logBuffer collects a log that tests read while it is written.
type logBuffer struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (r *logBuffer) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.Write(p)
}

func (r *logBuffer) lines(what string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := strings.Split(r.text.String(), "\n")
	return slices.DeleteFunc(all, func(line string) bool { return !strings.Contains(line, what) })
}

func (r *logBuffer) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(r, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

func TestAcceptErrorsAreRetriedWithBackoff(t *testing.T) {
	// Real connections do not work with fake time, so accept is replaced.
	l := newTestListener(t, Options{})
	for _, errno := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ECONNABORTED, syscall.ENOBUFS} {
		testenv.Bubble(t, func(t *testing.T) {
			var log logBuffer
			var at []time.Duration
			start := time.Now()
			l := newListener(l.socket, Options{ConnServer: &testServer{}, Logger: log.logger(), Limit: NewLimit(1, nil)}.withDefaults())
			l.acceptEach = func(func(socket.Accepted) bool) error {
				at = append(at, time.Since(start))
				return &net.OpError{Op: "accept", Net: "tcp", Err: os.NewSyscallError("accept4", errno)}
			}
			l.Start()
			time.Sleep(25 * time.Second) // fake time
			close(l.draining)
			l.accepts.Wait()
			want := []time.Duration{0, 5, 15, 35, 75, 155, 315, 635, 1275, 2275, 3275}
			for i := range want {
				want[i] *= time.Millisecond
			}
			if len(at) < len(want) || !slices.Equal(at[:len(want)], want) || len(at) > 40 {
				t.Errorf("%v: %d attempts, at %v", errno, len(at), at)
			}
			lines := log.lines("cannot accept connections")
			if len(lines) != 3 || !strings.Contains(lines[0], "times=1") || !strings.Contains(lines[2], "times=10") {
				t.Errorf("%q", lines)
			}
		})
	}
	l.Close()
}

func TestAcceptContinuesAfterError(t *testing.T) {
	l := newTestListener(t, Options{})
	take, failed := l.acceptEach, false
	l.acceptEach = func(handle func(socket.Accepted) bool) error {
		if !failed {
			failed = true
			return os.NewSyscallError("accept4", syscall.EMFILE)
		}
		return take(handle)
	}
	l.Start()
	defer drain(t, l)
	if response := get(t, l); !strings.Contains(response, " 200 OK") {
		t.Error(response)
	}
}

func TestConnectionsWaitAtLimit(t *testing.T) {
	var log logBuffer
	server := &testServer{}
	l := startTestListener(t, Options{ConnServer: server, Logger: log.logger(), Limit: NewLimit(2, nil)})
	first, second := nodetest.Dial(t, l.Address()), nodetest.Dial(t, l.Address())
	testenv.Eventually(t, "both are served", func() bool { return server.connCount() == 2 })
	third := nodetest.Dial(t, l.Address())
	io.WriteString(third, request)
	testenv.Eventually(t, "the limit is logged", func() bool { return len(log.lines("limit=2")) == 1 })
	if n := server.connCount(); n != 2 {
		t.Errorf("%d connections are served", n)
	}
	first.Close()
	if response, err := io.ReadAll(third); err != nil || !strings.Contains(string(response), " 200 OK") {
		t.Errorf("%q %v", response, err)
	}
	second.Close()
	if lines := log.lines("client connection limit"); len(lines) != 1 {
		t.Errorf("%q", lines)
	}
}

func TestDrainServesWaitingConnection(t *testing.T) {
	var log logBuffer
	l := newTestListener(t, Options{Logger: log.logger(), Limit: NewLimit(1, nil)})
	l.Start()
	c := nodetest.Dial(t, l.Address())
	waiting := nodetest.Dial(t, l.Address())
	testenv.Eventually(t, "the limit is reached", func() bool { return len(log.lines("client connection limit")) == 1 })
	ended := drainInBackground(t, l, t.Context())
	io.WriteString(c, request)
	io.WriteString(waiting, request)
	if response, err := io.ReadAll(waiting); err != nil || !strings.Contains(string(response), " 200 OK") {
		t.Errorf("the waiting client received %q, %v", response, err)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestLogLimiter(t *testing.T) {
	n := logLimiter{every: time.Minute}
	var start time.Time
	start = start.Add(time.Hour)
	for _, step := range []struct {
		after time.Duration
		times int
		allow bool
	}{{0, 1, true}, {time.Second, 0, false}, {59 * time.Second, 0, false}, {time.Minute, 3, true}, {2 * time.Minute, 1, true}} {
		if times, due := n.allow(start.Add(step.after)); times != step.times || due != step.allow {
			t.Errorf("after %v: %d, %t", step.after, times, due)
		}
	}
}

func TestPanicClosesOnlyItsConnection(t *testing.T) {
	var log logBuffer
	server := &testServer{http1: func(net.Conn, *socket.Conn, func() bool) bool { panic("out of cheese") }}
	l := startTestListener(t, Options{ConnServer: server, Logger: log.logger(), Limit: NewLimit(1, nil)})
	for range 2 { // the limit is 1, so the second needs the first to be released
		c := nodetest.Dial(t, l.Address())
		if got, err := io.ReadAll(c); err != nil || len(got) != 0 {
			t.Errorf("%q %v", got, err)
		}
	}
	lines := log.lines("out of cheese")
	if len(lines) != 2 || !strings.Contains(lines[0], "level=ERROR") || !strings.Contains(lines[0], t.Name()) {
		t.Errorf("%q", lines)
	}
}
