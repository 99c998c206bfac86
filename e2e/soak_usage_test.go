package e2e

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// Allowed growth in a process's resource usage over the run. Goroutine and socket counts vary with gossip,
// the control stream and health checks. Idle backend connections are counted separately. A node keeps up to
// 32 splice pipes, with two descriptors each.
const (
	goroutineSlack = 8
	socketSlack    = 8
	pipeSlack      = 64
	otherSlack     = 4 // and as many for each event loop
)

// keptFor exceeds a node's idle timeout for backend connections.
const keptFor = 90 * time.Second

// memoryBound is the limit for a node's memory in bytes. In the last quarter of a run, memory may be at most
// memoryGrowth times that of the second quarter plus memoryRoom.
const (
	memoryBound  = 512 << 20
	memoryGrowth = 1.25
	memoryRoom   = 24 << 20
)

// usage is the resource usage of a process.
type usage struct {
	goroutines, memory    int
	sockets, pipes, other int // file descriptors; 0 on systems without /proc
	kept, busy            int // idle and active backend connections
	tunnels, inFlight     int
	permits               int // circuit breaker permits in use
}

func (l usage) String() string {
	return fmt.Sprintf("%d goroutines, %d sockets (to backends: %d idle, %d in use), %d pipes, %d other descriptors, "+
		"%d tunnels, %d requests, %d permits, %d MiB",
		l.goroutines, l.sockets, l.kept, l.busy, l.pipes, l.other, l.tunnels, l.inFlight, l.permits, l.memory>>20)
}

// daemons returns the measured processes.
func (s *soak) daemons() []*daemon { return append(slices.Clone(s.cluster.nodes), s.cluster.control) }

func (s *soak) usages() map[string]usage {
	usages := map[string]usage{}
	for _, d := range s.daemons() {
		l, err := usageOf(d)
		if err != nil {
			s.t.Fatal(err)
		}
		usages[d.name] = l
		s.t.Logf("%s before: %s", d.name, l)
	}
	return usages
}

// usageOf reads a process's /metrics, over a one-off connection, and its /proc entries.
func usageOf(d *daemon) (usage, error) {
	client := http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get("http://" + d.admin + "/metrics")
	if err != nil {
		return usage{}, err
	}
	defer response.Body.Close()
	var l usage
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		series, text, _ := strings.Cut(lines.Text(), " ") // the labels of these series contain no spaces
		if into := l.series(series); into != nil {
			value, err := strconv.ParseFloat(text, 64)
			if err != nil {
				return l, fmt.Errorf("%s of %s: %w", series, d.name, err)
			}
			*into += int(value)
		}
	}
	l.describe(d.cmd.Process.Pid)
	return l, lines.Err()
}

// series returns the field for a metric, or nil.
func (l *usage) series(name string) *int {
	switch name {
	case "go_goroutines":
		return &l.goroutines
	case "process_resident_memory_bytes":
		return &l.memory
	case "pyserve_tunnels":
		return &l.tunnels
	case "pyserve_requests_in_flight":
		return &l.inFlight
	}
	switch {
	case strings.HasPrefix(name, "pyserve_circuit_breaker_requests{"):
		return &l.permits
	case !strings.HasPrefix(name, "pyserve_backend_connections{"):
		return nil
	case strings.Contains(name, `state="idle"`):
		return &l.kept
	}
	return &l.busy
}

// describe counts the file descriptors in /proc.
func (l *usage) describe(pid int) {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, file := range files {
		switch what, err := os.Readlink(file); {
		case err != nil: // closed in the meantime
		case strings.HasPrefix(what, "socket:"):
			l.sockets++
		case strings.HasPrefix(what, "pipe:"):
			l.pipes++
		default:
			l.other++
		}
	}
}

// checkReleased checks that the processes release all resources after the last client has disconnected.
func (s *soak) checkReleased(before map[string]usage) {
	eventually(s.t, "the backends complete their requests", func() string {
		if n := s.serving.Load(); n > 0 {
			return fmt.Sprintf("%d requests and WebSockets are in progress", n)
		}
		return ""
	})
	for _, d := range s.daemons() {
		var now usage
		eventually(s.t, d.name+" releases its resources", func() string {
			var err error
			if now, err = usageOf(d); err != nil {
				return err.Error()
			}
			return now.above(before[d.name])
		})
		s.t.Logf("%s after: %s", d.name, now)
	}
	if s.length > shortSoak {
		s.awaitIdleClosed()
	}
}

// above describes how the usage exceeds before by more than the allowance, or returns "".
func (l usage) above(before usage) string {
	switch {
	case l.tunnels > 0, l.inFlight > 0, l.busy > 0, l.permits > 0,
		l.goroutines > before.goroutines+goroutineSlack+runtime.GOMAXPROCS(0), // one per event loop
		l.sockets-l.kept > before.sockets-before.kept+socketSlack,
		l.pipes > before.pipes+pipeSlack,
		l.other > before.other+otherSlack*(1+runtime.GOMAXPROCS(0)):
		return fmt.Sprintf("%s; before: %s", l, before)
	}
	return ""
}

// awaitIdleClosed waits until the nodes have closed their idle connections to backends.
func (s *soak) awaitIdleClosed() {
	ctx, cancel := context.WithTimeout(s.t.Context(), keptFor)
	defer cancel()
	for _, n := range s.cluster.nodes {
		for {
			l, err := usageOf(n)
			if err == nil && l.kept == 0 {
				s.t.Logf("%s in the end: %s", n.name, l)
				break
			}
			if !pause(ctx, time.Second) {
				s.t.Errorf("%s still has idle connections to backends after %s: %s, %v", n.name, keptFor, l, err)
				return
			}
		}
	}
}

// memorySamples holds each node's memory usage, sampled once per second.
type memorySamples struct {
	mu    sync.Mutex // guards nodes
	nodes map[string][]int
}

// sampleMemory measures the nodes until ctx is done.
func (s *soak) sampleMemory(ctx context.Context, running *sync.WaitGroup) *memorySamples {
	w := &memorySamples{nodes: map[string][]int{}}
	running.Go(func() {
		for pause(ctx, time.Second) {
			for _, n := range s.cluster.nodes {
				l, err := usageOf(n)
				if err != nil {
					s.violation("read the memory of %s: %v", n.name, err)
					return
				}
				w.mu.Lock()
				w.nodes[n.name] = append(w.nodes[n.name], l.memory)
				w.mu.Unlock()
			}
		}
	})
	return w
}

// check checks that memory stays below the limit and, in a long run, that it does not grow.
func (w *memorySamples) check(t *testing.T, length time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, all := range w.nodes {
		if len(all) < 4 {
			continue
		}
		most := slices.Max(all)
		quarter := len(all) / 4
		second, last := mean(all[quarter:2*quarter]), mean(all[3*quarter:])
		t.Logf("%s: %d MiB at most, %d MiB in the second quarter, %d MiB in the last", name, most>>20, second>>20, last>>20)
		if most > memoryBound {
			t.Errorf("%s used %d MiB", name, most>>20)
		}
		if length > shortSoak && float64(last) > memoryGrowth*float64(second)+memoryRoom {
			t.Errorf("%s grows: %d MiB in the second quarter, %d MiB in the last", name, second>>20, last>>20)
		}
	}
}

func mean(values []int) int {
	sum := 0
	for _, v := range values {
		sum += v
	}
	return sum / max(len(values), 1)
}
