// Package retry decides whether a request gets another attempt after the result of the last one, and limits the retries of a route to a
// share of its requests.
//
// It does not select the backend of the next attempt (selection), nor keep the request's body for it (forward).
//
// Order of calls for a request: AddRequest; after each attempt Allows, and Acquire before the next attempt.
package retry

import (
	"time"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Policy is a route's retry policy. Its requests share it. Nil is the default policy: one retry, if the backend has sent nothing of a
// response. A nil Policy has no budget: AddRequest and Acquire must not be called.
type Policy struct {
	attempts       int
	connectFailure bool
	statuses       [10]uint64 // a bit for each status below 640; those of gRPC are below 17
	timeout        time.Duration
	percent        uint32
	budget         *budget
}

// New returns the policy for r; nil for nil. Requests and retries are compared within window; 0: 10 s.
func New(r *resourcev1.Retries, window time.Duration) *Policy {
	if r == nil {
		return nil
	}
	if window == 0 {
		window = budgetWindow
	}
	p := &Policy{
		attempts: int(r.GetAttempts()), connectFailure: r.GetConnectFailure(), timeout: r.GetPerTryTimeout().AsDuration(),
		percent: r.GetBudgetPercent(), budget: newBudget(time.Now(), window),
	}
	for _, status := range r.GetStatuses() {
		if status < 64*uint32(len(p.statuses)) {
			p.statuses[status/64] |= 1 << (status % 64)
		}
	}
	return p
}

// Inherit continues the budget of before, the policy of the same route until now. Either may be nil. Call it before p has a request.
func (p *Policy) Inherit(before *Policy) {
	if p != nil && before != nil {
		p.budget = before.budget
	}
}

// Forbids reports whether no request may be sent twice, for whatever reason.
func (p *Policy) Forbids() bool { return p != nil && p.attempts == 0 }

// Timeout returns how long an attempt may take; 0: there is no such limit.
func (p *Policy) Timeout() time.Duration {
	if p == nil {
		return 0
	}
	return p.timeout
}

// AddRequest adds a request that began recently to the budget. cell spreads the counters over processors.
func (p *Policy) AddRequest(cell uint32, at time.Time) { p.budget.addRequest(cell, at) }

// Acquire takes a retry out of the budget. It reports false if none is left.
func (p *Policy) Acquire() bool { return p.budget.acquire(p.percent, time.Now()) }

// Result is the result of an attempt: a response of which the client has got nothing, or a failure of the backend.
type Result struct {
	Attempt    int  // its number, from 1
	Status     int  // that the client would get, from the backend or from the proxy
	GRPCStatus int  // of a gRPC response without a message; 0: none, or OK
	Idempotent bool // the request may be repeated although its result is unknown

	// The fields below are false for a response.
	Failed    bool
	Unsent    bool // there was no connection to the backend
	Responded bool // the backend has sent some of a response
	TimedOut  bool
}

// Allows reports whether there may be another attempt after r. All gRPC calls are POST requests. A policy that names a gRPC status says that the calls of
// the route can be repeated after it.
func (p *Policy) Allows(r Result) bool {
	named := p != nil && r.GRPCStatus > 0 && p.has(r.GRPCStatus)
	switch {
	case !r.Idempotent && !r.Unsent && !named:
		return false
	case p == nil:
		// A timeout is not repeated: the backend has probably received the request, and a second one makes a slow backend slower.
		return r.Failed && r.Attempt == 1 && !r.Responded && (r.Unsent || !r.TimedOut)
	case r.Attempt > p.attempts:
		return false
	}
	return named || p.has(r.Status) || p.connectFailure && r.Failed && (r.Unsent || !r.Responded && !r.TimedOut)
}

func (p *Policy) has(status int) bool {
	return uint(status) < uint(64*len(p.statuses)) && p.statuses[status/64]>>(status%64)&1 != 0
}
