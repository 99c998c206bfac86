package judge

import (
	"fmt"
	"math"
	"math/rand/v2"
	"time"
)

// world simulates the traffic of a cluster, second by second.
type world struct {
	*rand.Rand
	nodes   []*simulatedNode
	routes  []*simulatedRoute
	second  int
	noise   noise
	foreign func(route string) bool
}

// noise describes disturbances that are unrelated to the revision.
type noise struct {
	// volume is the standard deviation of the logarithm of each node's traffic, which changes slowly.
	volume float64
	// hardware is the corresponding deviation of node speed.
	hardware float64
	// Events per minute.
	outages     float64 // a backend fails for all nodes
	slowdowns   float64 // a backend is slower for all nodes
	busyNodes   float64 // a node slows down for a few seconds
	errorBursts float64 // one client's requests to one node fail
	scanners    float64 // a client requests nonexistent files from one node
}

type simulatedNode struct {
	Sample
	speed, traffic float64
	wander         float64 // logarithm of the current traffic relative to the mean
	busy           event
	routes         []nodeRoute
}

// event applies a factor or an offset until a given second.
type event struct {
	until int
	size  float64
}

func (e event) at(second int) float64 {
	if second < e.until {
		return e.size
	}
	return 0
}

// nodeRoute holds the events that affect one route on a single node.
type nodeRoute struct{ failing, scanned event }

type simulatedRoute struct {
	name             string
	requests         float64 // per second per node
	errors, notFound float64 // fractions of requests
	median, spread   float64 // median latency in seconds, and standard deviation of its logarithm
	outage, slow     event
	broken           breakage // on nodes with the new revision
}

// breakage describes a new revision's effect on a route.
type breakage struct {
	errors, notFound float64
	slower           float64 // latency factor; zero means unchanged
	lost, renamed    bool    // requests match no route, or a route with a different name
}

var simulatedBounds = []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}

func newWorld(seed uint64, nodes, routes int, rate float64, n noise) *world {
	w := &world{Rand: rand.New(rand.NewPCG(seed, 1)), noise: n}
	weights, sum := make([]float64, routes), 0.0
	for i := range weights {
		weights[i] = 1 / float64(i+1)
		sum += weights[i]
	}
	for i := range routes {
		w.routes = append(w.routes, &simulatedRoute{
			name: fmt.Sprint("/", i), requests: rate * weights[i] / sum, errors: 0.01 * w.Float64() * w.Float64(),
			notFound: 0.1 * w.Float64() * w.Float64(),
			median:   0.002 * math.Exp(4*w.Float64()), spread: 0.3 + 0.9*w.Float64(),
		})
	}
	for i := range nodes {
		node := &simulatedNode{
			speed: math.Exp(n.hardware * w.NormFloat64()), traffic: math.Exp(n.volume * w.NormFloat64()),
			routes: make([]nodeRoute, routes),
		}
		node.Node, node.Routes = fmt.Sprint("n", i), map[string]Counts{}
		w.nodes = append(w.nodes, node)
	}
	for range 10 { // simulate some history
		w.step(60)
	}
	return w
}

// duration returns the length of an event in seconds. Most events are short, but some are very long.
func (w *world) duration() int { return int(min(math.Pow(1-w.Float64(), -1/1.5), 60)) }

// happens reports whether an event with this rate happens in this second.
func (w *world) happens(perMinute float64) bool { return w.Float64() < perMinute/60 }

// step simulates one second with the given number of seconds' worth of traffic.
func (w *world) step(seconds float64) {
	w.second++
	if w.happens(w.noise.outages) {
		w.routes[w.IntN(len(w.routes))].outage = event{w.second + w.duration(), w.Float64()}
	}
	if w.happens(w.noise.slowdowns) {
		w.routes[w.IntN(len(w.routes))].slow = event{w.second + 3*w.duration(), 1 + 5*w.Float64()}
	}
	for _, n := range w.nodes {
		w.stepNode(n, seconds)
	}
}

func (w *world) stepNode(n *simulatedNode, seconds float64) {
	n.Uptime += time.Duration(seconds * float64(time.Second))
	n.wander = 0.9*n.wander + 0.4*w.noise.volume*w.NormFloat64()
	perNode := 1 / float64(len(w.nodes))
	if w.happens(w.noise.busyNodes * perNode) {
		n.busy = event{w.second + w.duration(), 1 + 2*w.Float64()}
	}
	if w.happens(w.noise.errorBursts * perNode) {
		n.routes[w.IntN(len(w.routes))].failing = event{w.second + w.duration(), 1 + 30*w.Float64()}
	}
	if w.happens(w.noise.scanners * perNode) {
		n.routes[w.IntN(len(w.routes))].scanned = event{w.second + 5*w.duration(), 1 + 100*w.Float64()}
	}
	if n.All.Durations == nil {
		n.All.Durations = make([]uint64, len(simulatedBounds)+1)
	}
	for i, r := range w.routes {
		counted := w.requests(n, i, r, seconds)
		if counted.Requests == 0 {
			continue
		}
		name := r.name
		switch {
		case n.Updated && r.broken.lost:
			name, counted.ClientErrors, counted.Errors = "none", counted.Requests, 0
		case n.Updated && r.broken.renamed:
			name += " renamed"
		}
		sum := n.Routes[name]
		sum.Durations = append([]uint64(nil), sum.Durations...)
		sum.Add(counted)
		n.Routes[name] = sum
		n.All.Durations = append([]uint64(nil), n.All.Durations...)
		n.All.Add(counted)
	}
}

// requests simulates the requests of one route on one node.
func (w *world) requests(n *simulatedNode, i int, r *simulatedRoute, seconds float64) Counts {
	usual := w.poisson(seconds * r.requests * n.traffic * math.Exp(n.wander))
	failing, scanned := w.poisson(seconds*n.routes[i].failing.at(w.second)), w.poisson(seconds*n.routes[i].scanned.at(w.second))
	errors, notFound, slower := r.errors, r.notFound, n.speed
	if n.Updated {
		errors, notFound = max(errors, r.broken.errors), max(notFound, r.broken.notFound)
		slower *= max(r.broken.slower, 1)
	}
	errors = max(errors, r.outage.at(w.second))
	slower *= max(r.slow.at(w.second), 1) * max(n.busy.at(w.second), 1)
	c := Counts{
		Requests: usual + failing + scanned, Errors: w.binomial(usual, errors) + failing,
		Durations: make([]uint64, len(simulatedBounds)+1),
	}
	c.ClientErrors = w.binomial(usual, notFound) + scanned
	w.spread(c.Durations, c.Requests, r.median*slower, r.spread)
	return c
}

// spread distributes requests over the buckets of a log-normal distribution.
func (w *world) spread(buckets []uint64, requests uint64, median, deviation float64) {
	below := 0.0
	for i := range buckets {
		if requests == 0 {
			return
		}
		to := 1.0
		if i < len(simulatedBounds) {
			to = 0.5 * math.Erfc(-math.Log(simulatedBounds[i]/median)/deviation/math.Sqrt2)
		}
		if to-below < 1e-9 {
			continue
		}
		n := w.binomial(requests, min((to-below)/(1-below), 1))
		buckets[i] += n
		requests -= n
		below = to
	}
}

// poisson and binomial use the normal distribution for large numbers.
func (w *world) poisson(mean float64) uint64 {
	if mean > 30 {
		return uint64(max(mean+math.Sqrt(mean)*w.NormFloat64()+0.5, 0))
	}
	n, p, limit := uint64(0), w.Float64(), math.Exp(-mean)
	for ; p > limit; n++ {
		p *= w.Float64()
	}
	return n
}

func (w *world) binomial(n uint64, p float64) uint64 {
	mean := float64(n) * p
	switch {
	case n == 0 || p <= 0:
		return 0
	case p >= 1:
		return n
	case p > 0.5:
		return n - w.binomial(n, 1-p)
	case mean > 10:
		return min(uint64(max(mean+math.Sqrt(mean*(1-p))*w.NormFloat64()+0.5, 0)), n)
	}
	return min(w.poisson(mean), n)
}

func (w *world) samples() []Sample {
	all := make([]Sample, len(w.nodes))
	for i, n := range w.nodes {
		all[i] = n.Sample
	}
	return all
}

// outcome is the result of a simulated rollout.
type outcome struct {
	Result
	seconds int // since the first node was updated
	updated int // number of nodes
}

// rollOut updates one node, then 10%, 50% and all nodes, advancing whenever the updated nodes are no worse.
// It gives up after a time limit.
func (w *world) rollOut(most int) outcome {
	c := New()
	c.Foreign = w.foreign
	for range 5 {
		w.step(1)
		c.Observe(w.samples())
	}
	waves := []int{1, len(w.nodes) / 10, len(w.nodes) / 2}
	o := outcome{}
	for o.seconds = 0; o.seconds < most; {
		if o.seconds == 0 || o.Verdict == NotWorse {
			if len(waves) == 0 {
				return o
			}
			o.updated, waves = max(o.updated, waves[0]), waves[1:]
			for _, n := range w.nodes[:o.updated] {
				n.Updated = true
			}
			c.Observe(w.samples())
		}
		w.step(1)
		o.seconds++
		if o.Result = c.Observe(w.samples()); o.Verdict == Worse {
			return o
		}
	}
	return o
}

// restart moves a node to different hardware, on which it has already served for a while.
func (w *world) restart(n *simulatedNode, speed float64) {
	n.speed, n.Uptime, n.All, n.Routes = speed, 0, Counts{}, map[string]Counts{}
	for range 10 {
		w.stepNode(n, 60)
	}
}
