package proxytest

import (
	"fmt"
	"runtime/metrics"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/e2e/testenv"
	"github.com/pyserve/pyserve/node/proxy/deadline"
)

// Timeout is the value for a timeout under test. It is shorter than every default, and too long to expire on a busy
// machine: the test expires it with [Proxy.Expire] or [Proxy.Advance].
const Timeout = 20 * time.Second

// Advance moves the proxy's clock forward by d, and by the precision of its deadlines. It returns when the proxy has
// seen the new time. The proxy must have had a connection.
func (p *Proxy) Advance(d time.Duration) {
	target := p.Server.Now() + int64(d+2*deadline.Interval)
	p.Server.SkipTo(target)
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for p.Server.Now() < target {
		<-tick.C
	}
}

// AwaitPhase waits until a connection or stream is in the given phase.
func (p *Proxy) AwaitPhase(t testing.TB, phase deadline.Phase) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprint("a connection is in phase ", phase), func() (found bool) {
		p.Server.Each(func(w *deadline.Watch) {
			current, _ := w.Timer.State()
			found = found || current == phase && !w.Timer.Expired()
		})
		return found
	})
}

// Expire arranges for one [Timeout] to expire. It waits in the background until a request or connection is in the given
// phase with such a timeout running, and then moves the clock to the deadline. A request that waits for a response must
// also have its backend connection. The test must not be parallel.
func (p *Proxy) Expire(t testing.TB, phase deadline.Phase) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		var chosen *deadline.Watch
		var request uint32
		tick := time.NewTicker(time.Millisecond)
		defer tick.Stop()
		// Moving the clock once is not enough: the deadline of a body is extended while the kernel still moves bytes.
		for waiting := true; waiting; {
			select {
			case <-tick.C:
			case <-t.Context().Done():
				return
			}
			if !processIdle() {
				continue
			}
			waiting = chosen == nil
			p.Server.Each(func(w *deadline.Watch) {
				due, ok := p.timeoutIn(w, phase)
				if ok && chosen == nil {
					chosen, request = w, w.Requests()
				}
				if w != chosen || w.Requests() != request || w.Timer.Expired() || w.UploadTimer.Expired() {
					return
				}
				waiting = true
				if ok {
					p.Server.SkipTo(due)
				}
			})
		}
	})
}

// processIdle reports whether all other goroutines are blocked. Otherwise a timeout could blame a side that is only
// waiting for a processor.
func processIdle() bool {
	samples := []metrics.Sample{
		{Name: "/sched/goroutines/running:goroutines"},
		{Name: "/sched/goroutines/runnable:goroutines"},
		{Name: "/sched/goroutines/not-in-go:goroutines"},
	}
	metrics.Read(samples)
	return samples[0].Value.Uint64()+samples[1].Value.Uint64()+samples[2].Value.Uint64() <= 1
}

// timeoutIn returns the next deadline of w. ok reports whether w is in the phase, and the deadline is at most Timeout away.
func (p *Proxy) timeoutIn(w *deadline.Watch, phase deadline.Phase) (due int64, ok bool) {
	due = deadline.Never
	if phase >= deadline.PhaseResponse {
		due = w.RequestEnd.Load()
	}
	for _, timer := range []*deadline.Timer{&w.Timer, &w.UploadTimer} {
		current, at := timer.State()
		if current == deadline.PhaseAccepted {
			current = deadline.PhaseResponse
		}
		if current == phase && !timer.Expired() {
			due, ok = min(due, at), true
		}
	}
	if phase == deadline.PhaseResponse && w.BackendConn.Load() == nil {
		return 0, false
	}
	return due, ok && due-p.Server.Now() < int64(Timeout+5*time.Second)
}
