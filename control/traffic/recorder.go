// Package traffic turns the nodes' counters into current rates and a bounded in-memory history. A [Poller]
// collects samples and a [Recorder] computes the rates. A [Ledger] keeps the baselines by which
// changes are judged. Long-term storage is left to Prometheus.
package traffic

import (
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/control/counts"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// window is the period that current rates cover.
const window = 10 * time.Second

// maxInterval is the maximum time between two samples. A longer interval is recorded as a gap.
const maxInterval = 30 * time.Second

type kind uint8

const (
	clusterKind kind = iota
	nodeKind
	routeKind
	backendKind
	endpointKind // has no history
	kinds
)

// subject identifies the cluster, node, route, backend or endpoint that a time series describes. The zero value
// is the cluster.
type subject struct {
	kind kind
	name string
}

// period holds the traffic for a time span.
type period struct {
	tallies map[subject]*tally
	// partial marks the kinds with incomplete data: a subject that is missing from tallies may still have had
	// requests.
	partial [kinds]bool
}

func newPeriod() period { return period{tallies: map[subject]*tally{}} }

func (p *period) tally(s subject) *tally {
	t := p.tallies[s]
	if t == nil {
		t = new(tally)
		p.tallies[s] = t
	}
	return t
}

func (p *period) merge(other *period) {
	for s, t := range other.tallies {
		p.tally(s).merge(t)
	}
	for k, partial := range other.partial {
		p.partial[k] = p.partial[k] || partial
	}
}

// rates returns the average rates of s, which must be in p.tallies.
func (p *period) rates(s subject, bounds []float64) rates {
	t := p.tallies[s]
	if s.kind == nodeKind || p.partial[s.kind] {
		return t.rates(t.seconds, bounds)
	}
	return t.rates(p.tallies[subject{}].seconds, bounds) // the subject was idle in rounds that omit it
}

// round is the period between two calls to Record.
type round struct {
	period
	end time.Time
}

// Recorder computes rates from successive samples. It is safe for concurrent use.
type Recorder struct {
	mu        sync.Mutex // guards all fields
	previous  map[string]nodeSample
	last      time.Time // time of the last call to Record
	bounds    []float64 // latency bucket bounds, in seconds
	recent    []round   // oldest first
	hour, day *history
}

type nodeSample struct {
	*fleetv1.Sample
	received time.Time
}

// NewRecorder returns an empty Recorder.
func NewRecorder() *Recorder {
	return &Recorder{
		previous: map[string]nodeSample{},
		hour:     newHistory(10*time.Second, time.Hour), day: newHistory(5*time.Minute, 24*time.Hour),
	}
}

// Record adds one sample per responding node, keyed by node name.
func (r *Recorder) Record(now time.Time, samples map[string]*fleetv1.Sample) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, s := range r.previous {
		if now.Sub(s.received) > maxInterval {
			delete(r.previous, name)
		}
	}
	next, seconds := round{newPeriod(), now}, now.Sub(r.last).Seconds()
	r.last = now
	for name, s := range samples {
		i := counts.Between(r.previous[name].Sample, s)
		r.previous[name] = nodeSample{s, now}
		r.bounds = s.GetBounds()
		if i.Before != nil && i.Length() > 0 && seconds > 0 {
			next.addNode(name, i, seconds)
		}
	}
	r.recent = slices.DeleteFunc(r.recent, func(old round) bool { return now.Sub(old.end) >= window })
	if len(next.tallies) == 0 {
		return
	}
	for _, t := range next.tallies {
		t.seconds = float32(seconds)
	}
	r.recent = append(r.recent, next)
	r.hour.add(&next, r.bounds)
	r.day.add(&next, r.bounds)
}

// addNode adds a node's traffic between two samples, scaled to the length of the round.
func (r *round) addNode(name string, i counts.Interval, seconds float64) {
	scale := float32(seconds / i.Length().Seconds())
	r.tally(subject{}).add(i.All(), scale)
	r.tally(subject{nodeKind, name}).add(i.All(), scale)
	for route, c := range i.Routes() {
		r.tally(subject{routeKind, route}).add(c, scale)
	}
	for backend, c := range i.Backends() {
		r.tally(subject{backendKind, backend}).add(c, scale)
	}
	for addresses, c := range i.Endpoints { // several backends can share an endpoint
		r.tally(subject{endpointKind, addresses[1]}).add(c, scale)
	}

	for _, s := range []*fleetv1.Sample{i.Before, i.After} {
		r.partial[routeKind] = r.partial[routeKind] || !counts.HasAllRoutes(s)
		r.partial[backendKind] = r.partial[backendKind] || !counts.HasAllBackends(s)
	}
	r.partial[endpointKind] = true
}

// Current returns the rates of the last few seconds.
func (r *Recorder) Current(now time.Time) *operatorv1.GetTrafficResponse {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.recent) == 0 || now.Sub(r.last) > maxInterval {
		return &operatorv1.GetTrafficResponse{}
	}
	sum := newPeriod()
	for i := range r.recent {
		sum.merge(&r.recent[i].period)
	}
	m := &operatorv1.GetTrafficResponse{
		Seconds: sum.tallies[subject{}].seconds, AllRoutes: !sum.partial[routeKind], AllBackends: !sum.partial[backendKind],
		Nodes: map[string]*operatorv1.Rates{}, Routes: map[string]*operatorv1.Rates{},
		Backends: map[string]*operatorv1.Rates{}, Endpoints: map[string]*operatorv1.Rates{},
		Load: map[string]*operatorv1.NodeLoad{},
	}
	for s := range sum.tallies {
		rates := sum.rates(s, r.bounds).message()
		switch s.kind {
		case clusterKind:
			m.Total = rates
		case nodeKind:
			sample := r.previous[s.name]
			m.Nodes[s.name], m.Load[s.name] = rates, &operatorv1.NodeLoad{
				InFlight: uint32(sample.GetLoad().GetRequests()), Websockets: uint32(sample.GetLoad().GetTunnels()),
				Connections: uint32(sample.GetConnections()),
			}
		case routeKind:
			m.Routes[s.name] = rates
		case backendKind:
			m.Backends[s.name] = rates
		case endpointKind:
			m.Endpoints[s.name] = rates
		}
	}
	return m
}

// History returns the recorded rates of the requested subject.
func (r *Recorder) History(now time.Time, m *operatorv1.GetTrafficHistoryRequest) *operatorv1.GetTrafficHistoryResponse {
	var s subject
	switch {
	case m.GetNode() != "":
		s = subject{nodeKind, m.GetNode()}
	case m.GetRoute() != "":
		s = subject{routeKind, m.GetRoute()}
	case m.GetBackend() != "":
		s = subject{backendKind, m.GetBackend()}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.hour
	if m.GetDay() {
		h = r.day
	}
	return &operatorv1.GetTrafficHistoryResponse{StepSeconds: h.step, Points: h.points(now, s, r.bounds), Now: uint32(now.Unix())}
}
