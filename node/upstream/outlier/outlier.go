// Package outlier implements passive health checks: it ejects backends of a pool whose requests fail. Repeated ejections last
// longer, and the policy limits how many backends are ejected at once. The package has no I/O and no clock. It knows backends by
// their IDs, and callers pass the time.
//
// Order of calls: New for a pool. Update whenever its backends or its policy change. Observe for each request. ObserveRemote for
// ejections by other nodes. Expire at the time of NextExpiry. The methods of a Detector may be called concurrently.
package outlier

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// ID identifies a backend. It is the same on every node.
type ID [16]byte

// Policy says when a backend is ejected. The zero value ejects none.
type Policy struct {
	// The number of consecutive failures that eject a backend. 0: disabled.
	Consecutive uint32
	// The percentage of failed requests that ejects a backend, once MinimumRequests have ended within Interval. 0: disabled.
	FailurePercent  uint32
	MinimumRequests uint32
	// The window for FailurePercent. Each Interval without an ejection also shortens the next one by one step.
	Interval time.Duration
	// The n-th ejection lasts n times BaseEjection, at most MaxEjection.
	BaseEjection, MaxEjection time.Duration
	// The maximum percentage of the pool's backends that are ejected at once, rounded down.
	MaxEjectionPercent uint32
}

// Outcome is how a request to a backend ended.
type Outcome uint8

const (
	// Success is any response that is not a failure.
	Success Outcome = iota
	// ErrorResponse is a response that counts as a failure, such as status 503.
	ErrorResponse
	// NoResponse means that the connection failed or that the response was missing or incomplete. The cause may be this node's
	// own network, so such failures are not published to other nodes.
	NoResponse
)

// Quorum is how many other nodes have to eject a backend before this node ejects it without a failure of its own. After an
// ejection by one other node, a single local ErrorResponse is enough.
const Quorum = 2

// Ejection describes an ejected backend.
type Ejection struct {
	// A short explanation for people.
	Reason       string
	Since, Until time.Time
	// It may be published to other nodes: this node's own requests caused it, and the backend did respond.
	Publishable bool
}

// Record holds the state of one backend in a Detector.
type Record struct {
	consecutive   atomic.Uint32 // failures in a row
	total, failed atomic.Uint32 // since windowStart

	// Guarded by Detector.mu.
	windowStart  time.Time
	ejection     Ejection  // zero: not ejected
	ejections    uint32    // the number of ejections that determines the next duration
	ended        time.Time // when the last ejection ended
	suspectUntil time.Time // another node has ejected the backend until then
	removed      bool      // the backend has left the pool; its last requests may still end
}

// Detector watches the backends of one pool.
type Detector struct {
	mu      sync.Mutex
	policy  Policy
	records map[ID]*Record
	ejected int
	totals  Totals
}

// Totals are counts since New.
type Totals struct {
	// Ejections caused by this node's requests, and by reports of other nodes.
	Own, Remote uint64
	// Ejections prevented by MaxEjectionPercent.
	Capped uint64
}

// New returns a detector without backends.
func New() *Detector { return &Detector{records: make(map[ID]*Record)} }

// Update replaces the policy and the set of backends. Backends that stay keep their records and ejections. If the new policy
// allows fewer ejections, the surplus ones end.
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

// limit returns how many backends may be ejected at once. The caller holds mu.
func (d *Detector) limit() int {
	return int(uint64(len(d.records)) * uint64(d.policy.MaxEjectionPercent) / 100)
}

// Record returns the record of a backend, or nil if it is not in the pool.
func (d *Detector) Record(id ID) *Record {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.records[id]
}

// Observe records how a request ended and reports whether this ejected the backend. A success costs a few atomic operations. Only
// failures take a lock and call now.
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
		return false // its ejection would never end, and would count towards the limit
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
	case !r.ejection.Until.IsZero(): // the request began before the ejection, or no other backend was left
		return false
	case p.Consecutive > 0 && run >= p.Consecutive:
		reason = fmt.Sprintf("%d failures in a row", run)
	case p.FailurePercent > 0 && total >= p.MinimumRequests && uint64(failed)*100 >= uint64(total)*uint64(p.FailurePercent):
		reason = fmt.Sprintf("%d of %d requests failed", min(failed, total), total)
	case o == ErrorResponse && now.Before(r.suspectUntil):
		reason = "a failure, after another node ejected the backend"
	default:
		return false
	}
	return d.eject(r, Ejection{Reason: reason, Since: now, Publishable: o == ErrorResponse}, now)
}

// eject is called with mu held.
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

// end ends an ejection. The caller holds mu.
func (d *Detector) end(r *Record, now time.Time) {
	r.ejection, r.ended = Ejection{}, now
	r.consecutive.Store(0)
	r.total.Store(0)
	r.failed.Store(0)
	d.ejected--
}

// ObserveRemote records that this number of other nodes has ejected the backend, until the given time. It reports whether the
// backend is now ejected here as well.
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

// Expire ends ejections whose time is over and reports whether there were any.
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

// NextExpiry returns when the next ejection ends; zero: there is none.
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

// Ejection returns the current ejection of a backend. stands is false if there is none.
func (d *Detector) Ejection(r *Record) (e Ejection, stands bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return r.ejection, !r.ejection.Until.IsZero()
}

// Totals returns a consistent snapshot.
func (d *Detector) Totals() Totals {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.totals
}
