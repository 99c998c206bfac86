// Package retry decides whether a request may be retried, and limits a route's retries to a percentage of its
// requests. Selecting the next backend and buffering the request body are left to the caller.
//
// For each request, call AddRequest once, Allows after each attempt, and Acquire before each retry of a
// request that was sent.
package retry

import (
	"math/rand/v2"
	"time"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Policy is a route's retry policy, shared by its requests. A nil Policy allows one retry if the backend has
// not started to respond. It has no budget, so AddRequest and Acquire must not be called on it.
type Policy struct {
	attempts       int
	connectFailure bool
	statuses       [10]uint64 // bit set of HTTP statuses; bits below 17 are gRPC statuses
	timeout        time.Duration
	backoff        time.Duration
	percent        uint32
	budget         *budget
}

// New returns the retry policy for r, or nil if r is nil. window is the time window of the retry budget; zero
// means 10 s.
func New(r *resourcev1.Retries, window time.Duration) *Policy {
	if r == nil {
		return nil
	}
	if window == 0 {
		window = budgetWindow
	}
	p := &Policy{
		attempts: int(r.GetAttempts()), connectFailure: r.GetConnectFailure(), timeout: r.GetPerTryTimeout().AsDuration(),
		backoff: r.GetBackoff().AsDuration(), percent: r.GetBudgetPercent(), budget: newBudget(time.Now(), window),
	}
	for _, status := range r.GetStatuses() {
		if status < 64*uint32(len(p.statuses)) {
			p.statuses[status/64] |= 1 << (status % 64)
		}
	}
	return p
}

// Inherit takes over the budget of before, the route's previous policy. Either may be nil. Call it before p
// is used.
func (p *Policy) Inherit(before *Policy) {
	if p != nil && before != nil {
		p.budget = before.budget
	}
}

// ForbidsRetries reports whether the policy forbids resending a request for any reason.
func (p *Policy) ForbidsRetries() bool { return p != nil && p.attempts == 0 }

// Timeout returns the per-attempt timeout, or zero if there is none.
func (p *Policy) Timeout() time.Duration {
	if p == nil {
		return 0
	}
	return p.timeout
}

// Backoff returns the delay before a retry: the configured minimum, plus up to a quarter of it as jitter.
func (p *Policy) Backoff() time.Duration {
	if p == nil || p.backoff <= 0 {
		return 0
	}
	return p.backoff + rand.N(p.backoff/4+1)
}

// AddRequest counts a recent request toward the budget. cell selects a counter shard.
func (p *Policy) AddRequest(cell uint32, at time.Time) { p.budget.addRequest(cell, at) }

// Acquire consumes one retry from the budget. It reports false if the budget is exhausted.
func (p *Policy) Acquire() bool { return p.budget.acquire(p.percent, time.Now()) }

// Result is the outcome of an attempt: a backend failure, or a response that has not been forwarded yet.
type Result struct {
	Attempt    int  // 1-based
	Status     int  // status the client would receive, from the backend or the proxy
	GRPCStatus int  // status of a trailers-only gRPC response; 0 if absent or OK
	Idempotent bool // the request is safe to repeat even if its outcome is unknown

	// The fields below are false if the attempt produced a response.
	Failed    bool
	Unsent    bool // the backend connection could not be established
	Responded bool // the backend sent part of a response
	TimedOut  bool
}

// Allows reports whether another attempt may follow r. Although gRPC calls are POST requests, listing a gRPC
// status in the policy declares them safe to retry on that status.
func (p *Policy) Allows(r Result) bool {
	named := p != nil && r.GRPCStatus > 0 && p.has(r.GRPCStatus)
	switch {
	case !r.Idempotent && !r.Unsent && !named:
		return false
	case p == nil:
		// Don't retry timeouts: the backend probably received the request, and a retry would add to the
		// backend's load.
		return r.Failed && r.Attempt == 1 && !r.Responded && (r.Unsent || !r.TimedOut)
	case r.Attempt > p.attempts:
		return false
	}
	return named || p.has(r.Status) || p.connectFailure && r.Failed && (r.Unsent || !r.Responded && !r.TimedOut)
}

func (p *Policy) has(status int) bool {
	return uint(status) < uint(64*len(p.statuses)) && p.statuses[status/64]>>(status%64)&1 != 0
}
