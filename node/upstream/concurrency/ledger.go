package concurrency

import (
	"cmp"
	"maps"
	"slices"
	"time"

	peerv1 "github.com/pyserve/pyserve/proto/pyserve/peer/v1"
)

const (
	// silenceTimeout plus the report interval is how long a node must send no messages before it is considered
	// silent.
	silenceTimeout = time.Second
	// gracePeriod is how long a silent node is assumed to use all slots it may hold. An isolated node uses this
	// time to shrink to an equal share.
	gracePeriod = 10 * time.Second
	// reservation is how long an equal share of the concurrency limit stays reserved for a failed node, which
	// may still be running behind a network partition.
	reservation = 10 * time.Minute
)

// ledger is the coordinator's record of the slots that each node holds. It is discarded when another node becomes the
// coordinator. It is not safe for concurrent use.
type ledger struct {
	heard   map[string]time.Time // last message time, for nodes with known holdings
	unknown map[string]time.Time // when each remaining node was first found missing
	reports map[process]*report
	targets map[uint64]*targets // by limit
	census  census
}

type process struct {
	node string
	id   uint64
}

// report is the latest slot usage report from one node process.
type report struct {
	sequence uint64
	at       time.Time
	limits   map[uint64]*holding
}

type holding struct {
	max, average, peak int
	held               int // upper bound of the requests in flight until the next report
	target             int
}

// targets records when the target shares of a limit were last computed, and for how many holders.
type targets struct {
	at      time.Time
	holders int
}

// census counts the nodes that the coordinator has heard from, which determines how much of each limit it may
// allocate.
type census struct {
	heard, nodes int // an equal share is reserved for every node not heard from
	certainty    certainty
}

type certainty int

const (
	frozen     certainty = iota // some holdings are unknown, but their reports should arrive soon
	shrinkOnly                  // some holdings are unknown
	certain
)

func newLedger() *ledger {
	return &ledger{
		heard: make(map[string]time.Time), unknown: make(map[string]time.Time),
		reports: make(map[process]*report), targets: make(map[uint64]*targets),
	}
}

// update expires old reports and counts the nodes.
func (l *ledger) update(v *view, now time.Time) {
	for p, r := range l.reports {
		if age := now.Sub(r.at); age > gracePeriod || age > v.silence() && !v.has(p.node) {
			delete(l.reports, p)
		}
	}
	for _, times := range []map[string]time.Time{l.heard, l.unknown} {
		for name := range times {
			if !v.has(name) {
				delete(times, name)
			}
		}
	}
	maps.DeleteFunc(l.targets, func(_ uint64, t *targets) bool { return now.Sub(t.at) > gracePeriod })
	l.census = census{nodes: len(v.live), certainty: certain}
	if !v.complete {
		l.census.certainty = frozen
	}
	for _, name := range v.live {
		l.count(name, now, v, now)
	}
	for name, since := range v.failed {
		if now.Sub(since) < reservation {
			l.census.nodes++
			l.count(name, since, v, now)
		}
	}
}

func (l *ledger) count(name string, silentSince time.Time, v *view, now time.Time) {
	if at, known := l.heard[name]; known {
		if now.Sub(at) <= v.silence() {
			l.census.heard++
		}
		return
	}
	if since, missed := l.unknown[name]; !missed || silentSince.Before(since) {
		l.unknown[name] = silentSince
	}
	switch age := now.Sub(l.unknown[name]); {
	case age <= v.silence():
		l.census.certainty = frozen
	case age <= gracePeriod:
		l.census.certainty = min(l.census.certainty, shrinkOnly)
	}
}

// record stores and returns a node's slot report. It returns nil if a report with the same or a higher sequence
// number has already arrived from the same process.
func (l *ledger) record(node string, m *peerv1.SlotReport, now time.Time) *report {
	p := process{node, m.GetProcess()}
	old := l.reports[p]
	if old != nil && old.sequence >= m.GetSequence() {
		return nil
	}
	r := &report{sequence: m.GetSequence(), at: now, limits: make(map[uint64]*holding, len(m.GetLimits()))}
	for _, u := range m.GetLimits() {
		h := &holding{
			max: int(u.GetMax()), average: int(u.GetAverage()), peak: int(u.GetPeak()),
			held: int(max(u.GetShare(), u.GetInFlight())),
		}
		if old != nil && old.limits[u.GetLimit()] != nil {
			h.target = old.limits[u.GetLimit()].target
		}
		r.limits[u.GetLimit()] = h
	}
	l.reports[p], l.heard[node] = r, now
	return r
}

// grant records a report and returns the node's new shares, or nil if the report is outdated.
func (l *ledger) grant(node string, m *peerv1.SlotReport, v *view, now time.Time) []uint32 {
	_, known := l.heard[node]
	r := l.record(node, m, now)
	if r == nil {
		return nil
	}
	if !known {
		l.update(v, now)
	}
	shares := make([]uint32, len(m.GetLimits()))
	for i, u := range m.GetLimits() {
		h := r.limits[u.GetLimit()]
		share := min(int(u.GetShare()), h.max)
		if l.census.certainty != frozen {
			allowed := l.allowed(u.GetLimit(), h, v, now)
			if l.census.certainty == certain || allowed < share {
				share = allowed
			}
		}
		h.held, shares[i] = max(h.held, share), uint32(share)
	}
	return shares
}

// allowed returns the number of slots to grant to the process whose holding is own. The result is that process's
// target share, capped at the number of slots that no other process holds.
func (l *ledger) allowed(limit uint64, own *holding, v *view, now time.Time) int {
	type holder struct {
		process
		*holding
	}
	var holders []holder
	total, heldByHeard, heldBySilent := own.max, 0, 0
	for p, r := range l.reports {
		switch h := r.limits[limit]; {
		case h == nil:
		case now.Sub(r.at) > v.silence():
			heldBySilent += h.held
		default:
			holders = append(holders, holder{p, h})
			total = min(total, h.max) // revisions differ during a rollout
			heldByHeard += h.held
		}
	}
	reserved := total - total*l.census.heard/max(l.census.nodes, 1)
	capacity := max(0, total-max(reserved, heldBySilent))
	if t := l.targets[limit]; t == nil || t.holders != len(holders) || now.Sub(t.at) >= v.interval() {
		slices.SortFunc(holders, func(a, b holder) int { return cmp.Compare(a.id, b.id) })
		holdings := make([]*holding, len(holders))
		for i, h := range holders { // rotate the remainder every second
			holdings[(i+int(now.Unix()%int64(len(holders))))%len(holders)] = h.holding
		}
		divide(capacity, holdings)
		l.targets[limit] = &targets{now, len(holders)}
	}
	return max(0, min(own.target, capacity-(heldByHeard-own.held)))
}

// divide sets the holders' target shares by max-min fairness: first up to each holder's average demand, then up
// to its peak demand. The remaining capacity is divided equally, so that an idle node can admit its next
// request.
func divide(capacity int, holdings []*holding) {
	for _, h := range holdings {
		h.target = 0
	}
	total := capacity
	capacity = fill(capacity, holdings, func(h *holding) int { return h.average })
	capacity = fill(capacity, holdings, func(h *holding) int { return max(h.peak, 1) })
	fill(capacity, holdings, func(*holding) int { return total })
}

// fill raises each holder's target share evenly towards its demand, and returns the remaining capacity.
func fill(capacity int, holdings []*holding, demand func(*holding) int) int {
	for capacity > 0 {
		short := 0
		for _, h := range holdings {
			if h.target < demand(h) {
				short++
			}
		}
		if short == 0 {
			break
		}
		step := max(1, capacity/short)
		for _, h := range holdings {
			add := max(0, min(step, capacity, demand(h)-h.target))
			h.target += add
			capacity -= add
		}
	}
	return capacity
}
