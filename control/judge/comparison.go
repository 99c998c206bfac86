package judge

// Comparison accumulates the evidence of one rollout. It is not safe for concurrent use.
type Comparison struct {
	// Foreign, if set, reports whether a route belongs to another owner than the one whose config changed. Such a
	// route can prove a regression, but a wave does not wait for its traffic, and reasons do not describe it.
	Foreign func(route string) bool

	nodes  map[string]*node
	routes map[string]*route // by name; allRequests holds the sum
	// started is set once a node has been updated. Earlier samples only establish the baseline.
	started bool
	found   *Result // the first verdict of Worse, which is final
}

// allRequests is the pseudo-route that covers all requests, including rerouted and unrouted requests.
const allRequests = ""

// New returns an empty Comparison. Call [Comparison.Observe] every second or two, starting before the first node
// commits.
func New() *Comparison {
	return &Comparison{nodes: map[string]*node{}, routes: map[string]*route{}}
}

// Observe adds the nodes' counts since the previous sample and returns the cumulative verdict. samples may
// omit nodes. A node's first sample and its first sample after an update only establish its baseline.
func (c *Comparison) Observe(samples []Sample) Result {
	if c.found != nil {
		return *c.found
	}
	c.beginWave(samples)
	others := c.othersHistory(samples)
	observations := map[string]*observation{}
	for i := range samples {
		c.count(&samples[i], others, observations)
	}
	for name, l := range observations {
		if c.started {
			c.routes[name].add(l, others[name])
		}
	}
	result := c.judge()
	if c.isForeign(result.Route) {
		result.Reason = "another owner's route does worse on nodes with the new revision"
	}
	if result.Verdict == Worse {
		c.found = &result
	}
	return result
}

func (c *Comparison) isForeign(route string) bool {
	return c.Foreign != nil && route != allRequests && route != unrouted && c.Foreign(route)
}

// beginWave prepares the comparison for nodes updated since the previous sample.
func (c *Comparison) beginWave(samples []Sample) {
	updated := false
	for i := range samples {
		n := c.nodes[samples[i].Node]
		updated = updated || samples[i].Updated && (n == nil || !n.updated)
	}
	if !updated {
		return
	}
	if !c.started {
		c.started = true
		for _, n := range c.nodes {
			n.measureRate()
		}
	}
	for _, r := range c.routes {
		r.beginWave()
	}
}

// othersHistory sums the previous samples of the nodes on the old revision, by route.
func (c *Comparison) othersHistory(samples []Sample) map[string]*history {
	sums := map[string]*history{}
	for i := range samples {
		n := c.nodes[samples[i].Node]
		if n == nil || samples[i].Updated {
			continue
		}
		all := max(float64(n.counts[allRequests].Good()), 1)
		for name, counts := range n.counts {
			sum := sums[name]
			if sum == nil {
				sum = &history{}
				sums[name] = sum
			}
			sum.Add(counts)
			sum.volume += n.rate * float64(counts.Good()) / all
		}
	}
	return sums
}

// count adds a node's counts since its previous sample to the pending observations.
func (c *Comparison) count(s *Sample, others map[string]*history, observations map[string]*observation) {
	n := c.nodes[s.Node]
	if n == nil {
		n = newNode(s)
		c.nodes[s.Node] = n
		if c.started {
			n.counts[allRequests] = s.All
			n.measureRate()
		}
	}
	if n.comparable(s) {
		c.countRoute(n, allRequests, s.All, others, observations)
		for name, now := range s.Routes {
			if _, known := n.counts[name]; known || !n.partial {
				c.countRoute(n, name, now, others, observations)
			}
		}
	}
	n.follow(s)
}

func (c *Comparison) countRoute(
	n *node, name string, now Counts, others map[string]*history, observations map[string]*observation,
) {
	l, r := observations[name], c.routes[name]
	if r == nil {
		r = newRoute()
		c.routes[name] = r
		if c.started {
			r.beginWave()
		}
	}
	if l == nil {
		l = &observation{}
		observations[name] = l
		r.chooseSlow(others[name])
	}
	counted := tallyOf(now.Since(n.counts[name]), r.slow)
	if !n.updated {
		l.others.add(counted)
		return
	}
	l.updated.add(counted)
	if others[name] != nil {
		l.usual.add(n.usual(name, counted.requests, others[name], r.slow))
		l.volume += n.volume(name, others)
	}
}
