package main

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/e2e/bench/harness"
	"github.com/pyserve/pyserve/e2e/proc"
)

// worker makes exchanges, one at a time on each connection or stream, until r.running returns false. After an error the
// worker is called again, with a new connection.
type worker func(t target, e exchange, r *recorder) error

// The phases of a load.
const (
	warming = iota
	measuring
	over
)

// window is shared by the workers of one load. Only exchanges that end in the phase measuring count.
type window struct {
	phase  atomic.Int32
	errors errorCount
}

// recorder holds the measurements of one worker.
type recorder struct {
	*window
	taken []time.Duration // for each exchange that counts

	every time.Duration // the time between the starts of two exchanges; 0: each starts when the last one has ended
	due   time.Time     // when the next exchange starts
}

func (r *recorder) running() bool { return r.phase.Load() != over }

// begin returns when the next exchange starts, and waits for that moment. An exchange that starts late because the last one took too long
// counts from the planned moment, as a user would see it.
func (r *recorder) begin() time.Time {
	if r.every == 0 {
		return time.Now()
	}
	due := r.due
	r.due = due.Add(r.every)
	if early := time.Until(due); early > 0 {
		time.Sleep(early)
		return time.Now()
	}
	return due
}

// done records an exchange that ended now.
func (r *recorder) done(began time.Time) {
	if r.phase.Load() == measuring {
		r.taken = append(r.taken, time.Since(began))
	}
}

// errorCount counts errors by their text.
type errorCount struct {
	mu    sync.Mutex // guards count
	count map[string]int
}

func (c *errorCount) add(err error) {
	text := err.Error()
	if op := (*net.OpError)(nil); errors.As(err, &op) { // without the addresses, which differ for each connection
		text = op.Op + ": " + op.Err.Error()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.count == nil {
		c.count = map[string]int{}
	}
	c.count[text]++
}

// work runs the workers for a warm-up, which does not count, and then for the job's time.
func work(ctx context.Context, s scenario, t target, j job) (result, error) {
	length := time.Duration(j.Seconds * float64(time.Second))
	t.deadline = time.Now().Add(warmUp + length + j.Grace)
	w := &window{}
	recorders := make([]*recorder, s.workers)
	var wg sync.WaitGroup
	for i := range recorders {
		r := &recorder{window: w}
		if s.rate > 0 { // the workers take turns
			step := time.Second / time.Duration(s.rate)
			r.every, r.due = step*time.Duration(s.workers), time.Now().Add(step*time.Duration(i))
		}
		recorders[i] = r
		wg.Go(func() { keepWorking(s, t, r) })
	}
	res, err := w.measure(ctx, j, length)
	wg.Wait()
	for _, r := range recorders {
		res.Requests += len(r.taken)
	}
	res.P50, res.P99, res.P999 = percentiles(recorders)
	res.Errors = w.errors.count
	return res, err
}

// keepWorking calls a worker until the load is over.
func keepWorking(s scenario, t target, r *recorder) {
	for r.running() {
		if err := s.work(t, s.exchange, r); err != nil {
			r.errors.add(err)
			time.Sleep(time.Millisecond) // limits the errors of a proxy that refuses every connection
		}
	}
}

// measure reads the CPU times right before the window opens and closes. An exchange in progress at the start counts as
// a whole, one in progress at the end does not count: on average they compensate each other.
func (w *window) measure(ctx context.Context, j job, length time.Duration) (result, error) {
	defer w.phase.Store(over)
	if err := harness.Sleep(ctx, warmUp); err != nil {
		return result{}, err
	}
	before, errBefore := readUsage(j)
	began := time.Now()
	w.phase.Store(measuring)
	errWait := harness.Sleep(ctx, length)
	after, errAfter := readUsage(j)
	w.phase.Store(over)
	r := result{Seconds: time.Since(began).Seconds(), CPUSeconds: (after.proxy - before.proxy).Seconds()}
	r.Switches = after.switches - before.switches
	r.OthersSeconds = max(0, (after.others - before.others).Seconds())
	memory, errMemory := proc.Memory(j.PID)
	r.Memory = memory
	return r, cmp.Or(errBefore, errWait, errAfter, errMemory)
}

// usage is the CPU time of the proxy and of unrelated programs, and how often the proxy's threads have stopped running.
type usage struct {
	proxy, others time.Duration
	switches      int64
}

func readUsage(j job) (usage, error) {
	proxy, errProxy := proc.CPU(j.PID)
	switches, errSwitches := proc.Switches(j.PID)
	all, errAll := proc.MachineCPU()
	ours, errOurs := proc.CPU(j.Root)
	return usage{proxy, all - ours, switches}, cmp.Or(errProxy, errSwitches, errAll, errOurs)
}

// percentiles returns the median, the 99th and the 99.9th percentile in microseconds.
func percentiles(recorders []*recorder) (p50, p99, p999 float64) {
	var all []time.Duration
	for _, r := range recorders {
		all = append(all, r.taken...)
	}
	slices.Sort(all)
	return microseconds(harness.Quantile(all, 0.5)), microseconds(harness.Quantile(all, 0.99)), microseconds(harness.Quantile(all, 0.999))
}

func microseconds(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }
