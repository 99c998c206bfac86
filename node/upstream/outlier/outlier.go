// Package outlier implements passive health checks: it ejects a pool's backends when their requests fail.
// Repeated ejections last longer, and the policy caps the number of ejected backends. The package has no I/O
// or clock; callers pass the time.
//
// Create a [Detector] per pool and call Update when its backends or policy change, Observe for each request,
// ObserveRemote for other nodes' ejections, and Expire at NextExpiry. A Detector is safe for concurrent use.
package outlier

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// ID identifies a backend. It is the same on every node.
type ID [16]byte

// Policy defines when a backend is ejected. The zero value never ejects.
type Policy struct {
	// Consecutive is the number of consecutive failures that causes an ejection. Zero disables this criterion.
	Consecutive uint32
	// FailurePercent is the failure rate that causes an ejection, provided that the backend had at least
	// MinimumRequests requests within Interval. Zero disables this criterion.
	FailurePercent  uint32
	MinimumRequests uint32
	// Interval is the window for FailurePercent. Each Interval without an ejection also shortens the next
	// ejection by one BaseEjection.
	Interval time.Duration
	// The n-th ejection lasts n times BaseEjection, at most MaxEjection.
	BaseEjection, MaxEjection time.Duration
	// MaxEjectionPercent caps the share of ejected backends, rounded down.
	MaxEjectionPercent uint32
}

// Outcome is the result of a request.
type Outcome uint8

const (
	// Success is any response that does not count as an ErrorResponse.
	Success Outcome = iota
	// ErrorResponse is a response that counts as a failure, such as status 503.
	ErrorResponse
	// NoResponse means a connection failure or a missing or incomplete response. The local network may be the
	// cause, so these failures are not published to other nodes.
	NoResponse
)

// Quorum is the number of other nodes that must eject a backend for this node to eject it without a local
// failure. If only one other node has ejected the backend, a single local ErrorResponse suffices.
const Quorum = 2

// Ejection describes an ejected backend.
type Ejection struct {
	// Reason is a short human-readable explanation.
	Reason       string
	Since, Until time.Time
	// Publishable is set if the ejection was caused by an error response to a local request.
	Publishable bool
}

// Record holds the state of one backend in a Detector.
type Record struct {
	consecutive   atomic.Uint32 // consecutive failures
	total, failed atomic.Uint32 // request counts since windowStart

	// Guarded by Detector.mu.
	windowStart  time.Time
	ejection     Ejection  // zero unless ejected
	ejections    uint32    // multiplier for the next ejection's duration
	ended        time.Time // when the last ejection ended
	suspectUntil time.Time // expiry of another node's ejection
	removed      bool      // no longer in the pool; late results may still arrive
}

// Detector detects outliers among a pool's backends.
type Detector struct {
	mu      sync.Mutex
	policy  Policy
	records map[ID]*Record
	ejected int
	totals  Totals
}

// Totals holds the outlier detector's cumulative counters.
type Totals struct {
	// Own counts ejections triggered by this node's requests, and Remote counts ejections triggered by other
	// nodes.
	Own, Remote uint64
	// Capped counts ejections prevented by MaxEjectionPercent.
	Capped uint64
}

// New returns an empty Detector.
func New() *Detector { return &Detector{records: make(map[ID]*Record)} }

// Update replaces the policy and the set of backends. Backends that remain in the set keep their state.
// Ejections in excess of the new MaxEjectionPercent are lifted.
func (d *Detector) Update(p Policy, backends []ID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.policy = p
	before := d.records
	d.records, d.ejected = make(map[ID]*Record, len(backends)), 0
	for _, id := range backends {
		r := before[id]
		if r == nil {
			r = &Record{}
		}
		if d.records[id] == r {
			continue
		}
		d.records[id] = r
		if !r.ejection.Until.IsZero() {
			d.ejected++
		}
	}
	for id, r := range before {
		r.removed = d.records[id] != r
	}
	for _, id := range backends {
		if r := d.records[id]; d.ejected > d.limit() && !r.ejection.Until.IsZero() {
			d.end(r, r.ejection.Since)
		}
	}
}

// limit returns the maximum number of ejected backends. The caller holds mu.
func (d *Detector) limit() int {
	return int(uint64(len(d.records)) * uint64(d.policy.MaxEjectionPercent) / 100)
}

// Record returns the outlier detection record of the backend with the given ID, or nil if the backend is not in
// the pool.
func (d *Detector) Record(id ID) *Record {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.records[id]
}

// Observe records a request's outcome and reports whether it caused the backend's ejection. Observe takes a lock
// and calls the now function only for failures.
func (d *Detector) Observe(r *Record, o Outcome, now func() time.Time) (ejected bool) {
	r.total.Add(1)
	if o == Success {
		if r.consecutive.Load() != 0 {
			r.consecutive.Store(0)
		}
		return false
	}
	return d.observeFailure(r, o, now())
}

func (d *Detector) observeFailure(r *Record, o Outcome, now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r.removed {
		return false // its ejection would never expire and would count toward the cap
	}
	run := r.consecutive.Add(1)
	if now.Sub(r.windowStart) >= d.policy.Interval {
		r.windowStart = now
		r.total.Store(1)
		r.failed.Store(0)
	}
	failed, total := r.failed.Add(1), r.total.Load()
	var reason string
	switch p := d.policy; {
	case !r.ejection.Until.IsZero(): // the request predates the ejection, or no other backend was available
		return false
	case p.Consecutive > 0 && run >= p.Consecutive:
		reason = fmt.Sprintf("%d failures in a row", run)
	case p.FailurePercent > 0 && total >= p.MinimumRequests && uint64(failed)*100 >= uint64(total)*uint64(p.FailurePercent):
		reason = fmt.Sprintf("%d of %d requests failed", min(failed, total), total)
	case o == ErrorResponse && now.Before(r.suspectUntil):
		reason = "failed after ejection by another node"
	default:
		return false
	}
	return d.eject(r, Ejection{Reason: reason, Since: now, Publishable: o == ErrorResponse}, now)
}

// eject ejects r unless MaxEjectionPercent is reached, and reports whether it did. The caller holds mu.
func (d *Detector) eject(r *Record, e Ejection, now time.Time) bool {
	r.consecutive.Store(0)
	if d.ejected >= d.limit() {
		d.totals.Capped++
		return false
	}
	if d.policy.Interval > 0 && r.ejections > 0 {
		r.ejections -= uint32(min(int64(r.ejections), int64(now.Sub(r.ended)/d.policy.Interval)))
	}
	r.ejections++
	if e.Until.IsZero() {
		e.Until = now.Add(min(d.policy.BaseEjection*time.Duration(r.ejections), d.policy.MaxEjection))
		d.totals.Own++
	} else {
		d.totals.Remote++
	}
	r.ejection = e
	d.ejected++
	return true
}

// end lifts an ejection. The caller holds mu.
func (d *Detector) end(r *Record, now time.Time) {
	r.ejection, r.ended = Ejection{}, now
	r.consecutive.Store(0)
	r.total.Store(0)
	r.failed.Store(0)
	d.ejected--
}

// ObserveRemote records how many other nodes have ejected the backend, and when those ejections expire. It
// reports whether this node ejected the backend as a result.
func (d *Detector) ObserveRemote(r *Record, nodes int, until, now time.Time) (ejected bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	r.suspectUntil = time.Time{}
	if r.removed || nodes == 0 || !now.Before(until) {
		return false
	}
	if latest := now.Add(d.policy.MaxEjection); until.After(latest) {
		until = latest
	}
	r.suspectUntil = until
	if nodes < Quorum || !r.ejection.Until.IsZero() {
		return false
	}
	return d.eject(r, Ejection{Reason: fmt.Sprintf("ejected by %d other nodes", nodes), Since: now, Until: until}, now)
}

// Expire lifts expired ejections and reports whether there were any.
func (d *Detector) Expire(now time.Time) (any bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.records {
		if u := r.ejection.Until; !u.IsZero() && !now.Before(u) {
			d.end(r, now)
			any = true
		}
	}
	return any
}

// NextExpiry returns when the next ejection expires, or the zero time.
func (d *Detector) NextExpiry() (at time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, r := range d.records {
		if u := r.ejection.Until; !u.IsZero() && (at.IsZero() || u.Before(at)) {
			at = u
		}
	}
	return at
}

// Ejection returns a backend's current ejection, if any.
func (d *Detector) Ejection(r *Record) (e Ejection, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return r.ejection, !r.ejection.Until.IsZero()
}

// Totals returns a consistent snapshot of the detector's counters.
func (d *Detector) Totals() Totals {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.totals
}
