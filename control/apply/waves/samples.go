package waves

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/counts"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// sampleInterval is the interval between samples of the nodes' request counters.
	sampleInterval = time.Second
	// maxComparedNodes limits the size of each compared group. More nodes would add little confidence,
	// increase the load on the leader and leave room for fewer routes per sample.
	maxComparedNodes = 32
)

// comparison is the result of one comparison of the nodes.
type comparison struct {
	rolloutID []byte
	began     time.Time
	result    judge.Result
}

// takeSamples returns the counters of the connected nodes, each labeled as updated or not. It omits nodes
// that switched revisions during sampling.
func (w *Runner) takeSamples(ctx context.Context, r *storev1.Rollout) []judge.Sample {
	release := r.GetRevision().GetRelease()
	before := servingNodes(w.fleet.Nodes(), release)
	samples := w.options.Samples(ctx, comparedNodes(before))
	after := servingNodes(w.fleet.Nodes(), release)
	var out []judge.Sample
	for name, updated := range before {
		if still, connected := after[name]; samples[name] != nil && connected && still == updated {
			out = append(out, withoutIntended(r, evidenceOf(name, updated, samples[name])))
		}
	}
	return out
}

// withoutIntended counts the failures that a rollout is meant to cause as successes.
func withoutIntended(r *storev1.Rollout, s judge.Sample) judge.Sample {
	for route, c := range s.Routes {
		accepted := slices.Contains(r.GetAccepted(), route)
		if accepted {
			s.All.Errors -= min(c.Errors, s.All.Errors)
			c.Errors, c.NoResponse = 0, 0
		}
		if accepted || r.GetRejectsClients() {
			s.All.ClientErrors -= min(c.ClientErrors, s.All.ClientErrors)
			c.ClientErrors = 0
		}
		if accepted || r.GetRejectsClients() || r.GetWatched() { // a wave is too short for a warm-up
			c.Durations, s.All.Durations = nil, nil
		}
		s.Routes[route] = c
	}
	return s
}

// comparedNodes returns the names of the nodes to sample. The selection is stable as long as no node changes its
// revision.
func comparedNodes(serving map[string]bool) (names []string) {
	chosen := map[bool]int{}
	for _, name := range slices.Sorted(maps.Keys(serving)) {
		if updated := serving[name]; chosen[updated] < maxComparedNodes {
			chosen[updated]++
			names = append(names, name)
		}
	}
	return names
}

// servingNodes maps each connected node's name to whether it serves the release.
func servingNodes(nodes []fleet.Node, release *fleetv1.Release) map[string]bool {
	out := map[string]bool{}
	for _, n := range nodes {
		if n.Connected {
			out[n.Name] = n.Serves(release)
		}
	}
	return out
}

func evidenceOf(node string, updated bool, m *fleetv1.Sample) judge.Sample {
	s := judge.Sample{
		Node: node, Updated: updated, Uptime: m.GetAt().AsDuration(), All: outcomesOf(m.GetAll()),
		Routes:  make(map[string]judge.Counts, len(m.GetRoutes())),
		Partial: !counts.HasAllRoutes(m),
	}
	for _, route := range m.GetRoutes() {
		s.Routes[route.GetRoute()] = outcomesOf(route.GetCounts())
	}
	return s
}

// outcomesOf converts a node's counters to what waves compare. Redirects count only for paths that used
// to succeed, and latency only for successes from a backend.
func outcomesOf(m *fleetv1.Counts) judge.Counts {
	c := counts.Of(m)
	return judge.Counts{
		Requests: c.Requests, Errors: c.Errors + c.Unanswered, NoResponse: c.NoResponse,
		ClientErrors: c.Rejected + c.Silent + min(c.Redirects, c.KnownRejected), Durations: c.Latency,
	}
}
