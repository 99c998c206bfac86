// Package assertion runs a config's assertions on one generation: it sends each request through the proxy,
// follows redirects, and compares the response with the expected one. The control node repeats
// failed assertions and decides what a failure means.
package assertion

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/report"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	// timeout limits an assertion, including its redirects.
	timeout = 10 * time.Second
	// concurrency is the number of jobs that run at once, which small application servers can bear.
	concurrency = 4
	// startWithin is the time after which all jobs have started. A slow job gives up its place, so that
	// a hanging application cannot keep the others from being tested.
	startWithin = 8 * time.Second
)

// Run runs each job of m once and passes the outcomes to respond, within m's timeout. It returns once
// the unfinished requests have ended too. The caller has pinned the listeners' generation.
func Run(
	ctx context.Context, p *proxy.Proxy, listeners []*report.Listener, m *fleetv1.AssertionRun,
	respond func([]*fleetv1.AssertionOutcome),
) {
	var (
		mu       sync.Mutex // guards outcomes
		outcomes = make([]*fleetv1.AssertionOutcome, len(m.GetJobs()))
		running  sync.WaitGroup
		ended    = make(chan struct{}, len(outcomes))
		places   = make(chan struct{}, concurrency)
	)
	defer running.Wait()
	ctx, cancel := context.WithTimeout(ctx, m.GetTimeout().AsDuration())
	defer cancel()

	hold := min(time.Second, startWithin*concurrency/time.Duration(max(len(outcomes), 1)))
	for i, job := range m.GetJobs() {
		select {
		case places <- struct{}{}:
		case <-ctx.Done():
			continue
		}
		running.Go(func() {
			leave := sync.OnceFunc(func() { <-places })
			defer leave()
			defer time.AfterFunc(hold, leave).Stop()

			outcome := runJob(ctx, p, listeners, m, job)
			mu.Lock()
			defer mu.Unlock()
			outcomes[i] = outcome
			ended <- struct{}{}
		})
	}

	// A filter that waits for another server, such as auth.forward, ignores the deadline.
	late, stop := context.WithTimeout(ctx, timeout+time.Second)
	defer stop()
	for range outcomes {
		select {
		case <-ended:
		case <-late.Done():
		}
	}

	mu.Lock()
	known := slices.Clone(outcomes)
	mu.Unlock()
	for i := range known {
		if known[i] == nil {
			known[i] = &fleetv1.AssertionOutcome{Failure: "did not finish in time"}
		}
	}
	respond(known)
}

func runJob(
	ctx context.Context, p *proxy.Proxy, listeners []*report.Listener, m *fleetv1.AssertionRun,
	job *fleetv1.AssertionJob,
) *fleetv1.AssertionOutcome {
	if int(job.GetAssertion()) >= len(m.GetAssertions()) {
		return &fleetv1.AssertionOutcome{Failure: fmt.Sprint("unknown assertion ", job.GetAssertion())}
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c := &client{
		proxy: p, listeners: listeners, run: m, member: job.GetMember(),
		assertion: m.GetAssertions()[job.GetAssertion()],
		outcome:   &fleetv1.AssertionOutcome{MissedService: m.GetService() != ""},
	}
	c.outcome.Failure = text(c.follow(ctx))
	return c.outcome
}
