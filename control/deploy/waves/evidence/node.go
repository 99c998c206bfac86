package evidence

import (
	"maps"
	"time"
)

// node is what a comparison knows about a node.
type node struct {
	updated, partial bool // as in its latest sample
	uptime           time.Duration
	counts           map[string]Counts // the latest ones, also of routes that the latest sample lacks
	// past are the counts before the node was updated; nil: the comparison began later.
	past map[string]Counts

	firstUptime time.Duration
	firstGood   uint64
	// rate is the number of requests per second before the rollout, without bad ones.
	rate float64
}

func newNode(s *Sample) *node {
	return &node{updated: s.Updated, uptime: s.Uptime, counts: map[string]Counts{}, firstUptime: s.Uptime, firstGood: s.All.good()}
}

// comparable reports whether the difference between the sample and the one before belongs to one revision and one process.
func (n *node) comparable(s *Sample) bool { return n.updated == s.Updated && s.Uptime > n.uptime }

// follow makes s the latest sample.
func (n *node) follow(s *Sample) {
	if s.Updated && !n.updated {
		n.past = maps.Clone(n.counts)
	}
	n.updated, n.uptime, n.partial = s.Updated, s.Uptime, s.Partial
	n.counts[allRequests] = s.All
	maps.Copy(n.counts, s.Routes)
}

// measureRate sets rate to what was observed, or to the average since the start if there is only one sample.
func (n *node) measureRate() {
	good, over := n.counts[allRequests].good(), n.uptime
	if n.uptime > n.firstUptime && good >= n.firstGood {
		good, over = good-n.firstGood, n.uptime-n.firstUptime
	}
	n.rate = float64(good) / max(over.Seconds(), 1e-3)
}

// history is what the nodes with the old revision have counted for a route since their start.
type history struct {
	Counts
	volume float64 // good requests per second before the rollout
}

// pastWeight is how many requests of other nodes the past of a node is mixed with, so that a node with a short past counts as an
// average one.
const pastWeight = 50

// usual returns how many of the node's requests would be bad if it was as good as before its update.
func (n *node) usual(name string, requests float64, others *history, slow int) tally {
	t := tally{requests: requests}
	all, own := others.tally(slow), n.past[name].tally(slow)
	for m := range t.bad {
		average := all.rate(Metric(m))
		t.bad[m] = requests * (own.bad[m] + pastWeight*average) / (own.requests + pastWeight)
	}
	return t
}

// volume returns how many good requests per second the node would get for a route if traffic was spread as before the rollout.
func (n *node) volume(name string, others map[string]*history) float64 {
	average := float64(others[name].good()) / max(float64(others[allRequests].good()), 1)
	own, all := float64(n.past[name].good()), float64(n.past[allRequests].good())
	return n.rate * (own + pastWeight*average) / (all + pastWeight)
}
