package judge

import (
	"maps"
	"time"
)

// node holds the per-node state of a comparison.
type node struct {
	updated, partial bool // copied from the latest sample
	uptime           time.Duration
	counts           map[string]Counts // latest counts, including routes missing from the latest sample
	// past holds the counts from before the node was updated. It is nil if the node was already updated when
	// first sampled.
	past map[string]Counts

	firstUptime time.Duration
	firstGood   uint64
	// rate is the number of successful requests per second before the rollout.
	rate float64
}

func newNode(s *Sample) *node {
	return &node{
		updated: s.Updated, uptime: s.Uptime, counts: map[string]Counts{}, firstUptime: s.Uptime,
		firstGood: s.All.Good(),
	}
}

// comparable reports whether s and the previous sample come from the same process and revision.
func (n *node) comparable(s *Sample) bool { return n.updated == s.Updated && s.Uptime > n.uptime }

// follow records s as the latest sample.
func (n *node) follow(s *Sample) {
	if s.Updated && !n.updated {
		n.past = maps.Clone(n.counts)
	}
	n.updated, n.uptime, n.partial = s.Updated, s.Uptime, s.Partial
	n.counts[allRequests] = s.All
	maps.Copy(n.counts, s.Routes)
}

// measureRate sets rate to the observed rate, or to the lifetime average if there is only one sample.
func (n *node) measureRate() {
	good, over := n.counts[allRequests].Good(), n.uptime
	if n.uptime > n.firstUptime && good >= n.firstGood {
		good, over = good-n.firstGood, n.uptime-n.firstUptime
	}
	n.rate = float64(good) / max(over.Seconds(), 1e-3)
}

// history holds a route's lifetime counts on the nodes with the old revision.
type history struct {
	Counts
	volume float64 // good requests per second before the rollout
}

// pastWeight is the weight, in requests, with which the other nodes' average is blended into a node's baseline,
// so that a node with little history is treated as average.
const pastWeight = 50

// usual returns the numbers of failed and slow requests that the node's baseline predicts for the named route.
func (n *node) usual(name string, requests float64, others *history, slow int) tally {
	t := tally{requests: requests}
	all, own := tallyOf(others.Counts, slow), tallyOf(n.past[name], slow)
	for m := range t.bad {
		average := all.rate(Metric(m))
		t.bad[m] = requests * (own.bad[m] + pastWeight*average) / (own.requests + pastWeight)
	}
	return t
}

// volume returns the node's expected successful requests per second for a route, assuming the pre-rollout
// traffic distribution.
func (n *node) volume(name string, others map[string]*history) float64 {
	average := float64(others[name].Good()) / max(float64(others[allRequests].Good()), 1)
	own, all := float64(n.past[name].Good()), float64(n.past[allRequests].Good())
	return n.rate * (own + pastWeight*average) / (all + pastWeight)
}
