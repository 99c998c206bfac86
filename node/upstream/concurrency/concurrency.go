// Package concurrency divides the limits of circuit breakers with cluster scope among the nodes.
//
// Each node admits requests against a local share. It reports its share, requests in flight and demand to the
// coordinator, the first reachable node by name, which responds with a new share. A slot moves to another node
// only after its holder has reported it free. A share does not expire, so no requests are rejected if the
// coordinator fails.
package concurrency

import (
	"context"
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	peerv1 "github.com/pyserve/pyserve/proto/pyserve/peer/v1"
)

const (
	callTimeout = 500 * time.Millisecond
	// retryInterval is the time between pings of an unreachable node that would otherwise be the coordinator.
	retryInterval = 500 * time.Millisecond
	// prepareTimeout bounds the wait for the first share of a new limit.
	prepareTimeout = 500 * time.Millisecond
)

// Limit is a cluster-wide limit that this node enforces with its share.
type Limit struct {
	// Name identifies the limit across nodes and revisions.
	Name string
	Max  int
	// Usage and SetShare must not block. After SetShare returns, no request is admitted beyond the new share.
	Usage    func() Usage
	SetShare func(int)
}

// Call sends a report to another node's [Sharer.Receive]. The response is nil if that node runs an older version.
type Call func(ctx context.Context, node string, m *peerv1.SlotReport) (*peerv1.SlotGrants, error)

// Sharer obtains this node's shares of cluster-wide concurrency limits. While this node is the coordinator,
// Sharer also assigns the other nodes' shares. It is safe for concurrent use.
type Sharer struct {
	self    string
	process uint64
	call    Call
	wake    chan struct{} // capacity 1
	calls   sync.WaitGroup

	// mu guards the fields below. Limit's functions are called with mu held.
	mu          sync.Mutex
	live        []Limit
	shares      map[uint64]*share // for live and prepared limits
	view        view
	unreachable map[string]time.Time // time of the last failed call
	calling     map[string]bool      // nodes with a call in flight
	reporting   bool                 // a report is in flight; a second one would not account for its response
	sequence    uint64
	lastReport  time.Time // when another node last reported to this one
	ledger      *ledger   // nil unless this node is the coordinator
}

type share struct {
	Limit
	demand  demand
	slots   int
	granted chan struct{} // closed when slots first becomes positive
}

// NewSharer returns a Sharer for the named node. If call is nil, the node is standalone and its share is always
// the whole limit.
func NewSharer(self string, call Call) *Sharer {
	s := &Sharer{
		self: self, process: rand.Uint64(), call: call, wake: make(chan struct{}, 1),
		unreachable: make(map[string]time.Time), calling: make(map[string]bool),
	}
	s.view.set(self, Members{}, time.Now())
	return s
}

// SetMembers replaces the cluster membership.
func (s *Sharer) SetMembers(m Members) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.view.set(s.self, m, time.Now())
	maps.DeleteFunc(s.unreachable, func(name string, _ time.Time) bool { return !s.view.isLive(name) })
}

// Prepare requests shares of the limits that are not in use yet, and waits briefly for the shares, so that the
// first requests of a revision are not rejected. It replaces the limits passed to an earlier Prepare call.
func (s *Sharer) Prepare(limits []Limit) {
	s.mu.Lock()
	added := s.setLimits(append(slices.Clone(s.live), limits...))
	wait := s.view.complete
	s.mu.Unlock()
	if !wait || len(added) == 0 {
		return
	}
	timeout := time.NewTimer(prepareTimeout)
	defer timeout.Stop()
	for _, granted := range added {
		select {
		case <-granted:
		case <-timeout.C:
			return
		}
	}
}

// Use makes limits the active concurrency limits and discards any others that were passed to Prepare.
func (s *Sharer) Use(limits []Limit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.live = limits
	s.setLimits(limits)
}

// setLimits replaces the concurrency limits, keeping the shares of existing limits. It returns the granted
// channel of each new limit. If name hashes collide, the first limit wins. The caller holds mu.
func (s *Sharer) setLimits(limits []Limit) (added []chan struct{}) {
	next := make(map[uint64]*share, len(limits))
	for _, l := range limits {
		h := fnv.New64a()
		h.Write([]byte(l.Name))
		id := h.Sum64()
		if next[id] != nil {
			continue
		}
		sh := s.shares[id]
		if sh == nil {
			sh = &share{granted: make(chan struct{})}
			added = append(added, sh.granted)
		}
		sh.Limit, next[id] = l, sh
		if s.call == nil {
			sh.set(l.Max)
		} else {
			sh.set(sh.slots)
		}
	}
	s.shares = next
	if len(added) > 0 {
		s.signal()
	}
	return added
}

func (sh *share) set(slots int) {
	sh.slots = min(slots, sh.Max)
	sh.SetShare(sh.slots)
	if sh.slots > 0 && sh.granted != nil {
		close(sh.granted)
		sh.granted = nil
	}
}

func (s *Sharer) signal() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// Run exchanges usage reports with other nodes until ctx is done. It sleeps while no node has a cluster-wide
// limit.
func (s *Sharer) Run(ctx context.Context) {
	defer s.calls.Wait()
	for s.call != nil {
		var next <-chan time.Time
		if interval, active := s.step(ctx); active {
			next = time.After(interval)
		}
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-next:
		}
	}
}

func (s *Sharer) step(ctx context.Context) (interval time.Duration, active bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if len(s.shares) == 0 && now.Sub(s.lastReport) > gracePeriod {
		s.ledger = nil
		return 0, false
	}
	coordinator := s.coordinator()
	for name, failed := range s.unreachable {
		if name < coordinator && now.Sub(failed) >= retryInterval {
			s.send(ctx, name, &peerv1.SlotReport{})
		}
	}
	if coordinator == s.self {
		s.coordinate(ctx, now)
	} else if s.ledger = nil; !s.reporting && !s.calling[coordinator] {
		s.send(ctx, coordinator, s.report())
	}
	return s.view.interval(), true
}

// coordinator returns the name of the first reachable live node, or this node's name if there is none. The
// caller holds mu.
func (s *Sharer) coordinator() string {
	for _, name := range s.view.live {
		if _, skip := s.unreachable[name]; !skip {
			return name
		}
	}
	return s.self
}

// coordinate updates the ledger and this node's own shares. It also pings the nodes that have not reported
// recently, because a silent node may be healthy and simply have no limits to report. The caller holds mu.
func (s *Sharer) coordinate(ctx context.Context, now time.Time) {
	if s.reporting {
		return // the previous coordinator may still raise this node's shares
	}
	if s.ledger == nil {
		s.ledger = newLedger()
	}
	m := s.report()
	s.ledger.heard[s.self] = now
	s.ledger.update(&s.view, now)
	s.accept(m, s.ledger.grant(s.self, m, &s.view, now))
	for _, name := range s.view.live {
		if now.Sub(s.ledger.heard[name]) > silenceTimeout/2 {
			s.send(ctx, name, &peerv1.SlotReport{})
		}
	}
}

// report samples the usage of all concurrency limits and returns it as a SlotReport. The caller holds mu.
func (s *Sharer) report() *peerv1.SlotReport {
	s.sequence++
	m := &peerv1.SlotReport{Process: s.process, Sequence: s.sequence}
	for id, sh := range s.shares {
		u := sh.Usage()
		average, peak := sh.demand.sample(u)
		m.Limits = append(m.Limits, &peerv1.SlotUsage{
			Limit: id, Max: uint32(sh.Max), Share: uint32(sh.slots), InFlight: uint32(u.InFlight),
			Average: average, Peak: peak,
		})
	}
	return m
}

// accept applies the shares granted in response to the report m. The caller holds mu.
func (s *Sharer) accept(m *peerv1.SlotReport, shares []uint32) {
	if len(shares) != len(m.GetLimits()) {
		return
	}
	for i, u := range m.GetLimits() {
		if sh := s.shares[u.GetLimit()]; sh != nil {
			sh.set(int(shares[i]))
		}
	}
}

// send calls a node in the background, unless a call to it is in flight. The caller holds mu.
func (s *Sharer) send(ctx context.Context, name string, m *peerv1.SlotReport) {
	if s.calling[name] {
		return
	}
	isReport := len(m.GetLimits()) > 0
	s.calling[name], s.reporting = true, s.reporting || isReport
	s.calls.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		response, err := s.call(ctx, name, m)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.calling, name)
		if response != nil && err == nil {
			delete(s.unreachable, name)
		} else if s.view.isLive(name) {
			s.unreachable[name] = time.Now()
		}
		switch {
		case isReport:
			s.reporting = false
			s.accept(m, response.GetShares())
		case err == nil && !response.GetHasLimits() && s.ledger != nil:
			s.ledger.heard[name] = time.Now()
		}
	})
}

// Receive handles another node's report or ping.
func (s *Sharer) Receive(from string, m *peerv1.SlotReport) *peerv1.SlotGrants {
	s.mu.Lock()
	defer s.mu.Unlock()
	response := &peerv1.SlotGrants{HasLimits: len(s.shares) > 0}
	if len(m.GetLimits()) == 0 {
		return response
	}
	now := time.Now()
	if now.Sub(s.lastReport) > gracePeriod {
		s.signal()
	}
	s.lastReport = now
	if s.ledger != nil {
		response.Shares = s.ledger.grant(from, m, &s.view, now)
	}
	return response
}
