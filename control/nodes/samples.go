package nodes

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// sampleTimeout bounds the wait for a node's counters. Slower nodes are omitted.
	sampleTimeout = 3 * time.Second
	// maxSampleRoutes limits the routes per sample, and maxAllSampleRoutes limits the routes across all samples,
	// so that samples from 1,000 nodes fit in one message. Nodes report their busiest routes.
	maxSampleRoutes    = 1000
	maxAllSampleRoutes = 10000
)

// Samples returns the counters of all connected nodes. Per-node errors are reported in the response.
func (c Commands) Samples(ctx context.Context, m *operatorv1.ListSamplesRequest) *operatorv1.ListSamplesResponse {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	var names []string
	for _, n := range c.fleet.Nodes() {
		if n.Connected {
			names = append(names, n.Name)
		}
	}
	routes := min(m.GetRoutes(), maxSampleRoutes, uint32(maxAllSampleRoutes/max(len(names), 1)))
	samples := make([]*operatorv1.NodeSample, len(names))
	var group sync.WaitGroup
	for i, name := range names {
		group.Go(func() { samples[i] = c.sample(ctx, name, routes) })
	}
	group.Wait()
	return &operatorv1.ListSamplesResponse{Nodes: samples}
}

func (c Commands) sample(ctx context.Context, name string, routes uint32) *operatorv1.NodeSample {
	result, err := c.fleet.SendCommand(ctx, name, &fleetv1.NodeCommand{Take: &fleetv1.TakeSample{Routes: routes}})
	switch {
	case err != nil:
		return &operatorv1.NodeSample{Node: name, Failure: err.Error()}
	case result.GetSample() == nil:
		return &operatorv1.NodeSample{Node: name, Failure: "node " + name + " is too old to report its counters"}
	}
	return &operatorv1.NodeSample{Node: name, Sample: result.GetSample()}
}

// RecentSamples returns the counters of the named nodes, omitting nodes that time out.
func (c Commands) RecentSamples(ctx context.Context, names []string) map[string]*fleetv1.Sample {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	routes := min(maxSampleRoutes, uint32(maxAllSampleRoutes/max(len(names), 1)))
	results := make([]*fleetv1.NodeResult, len(names))
	var group sync.WaitGroup
	for i, name := range names {
		group.Go(func() {
			// On error, omit the node. The rollout detects absent nodes separately.
			results[i], _ = c.fleet.SendCommand(ctx, name, &fleetv1.NodeCommand{
				Take: &fleetv1.TakeSample{Routes: routes, Recent: true},
			})
		})
	}
	group.Wait()
	samples := map[string]*fleetv1.Sample{}
	for i, name := range names {
		if sample := results[i].GetSample(); sample != nil {
			samples[name] = sample
		}
	}
	return samples
}

// maxParallelSamples keeps background sampling well below a follower's limit on pending commands.
const maxParallelSamples = 32

// TrafficSampler returns a function that collects the counters of all nodes that respond. The function
// returns nothing on a follower, which sees only its own nodes.
func TrafficSampler(o Options) func(context.Context) map[string]*fleetv1.Sample {
	c := NewCommands(o)
	return func(ctx context.Context) map[string]*fleetv1.Sample {
		if o.Leadership.IsFollower() {
			return nil
		}
		all := slices.DeleteFunc(c.fleet.Nodes(), func(n fleet.Node) bool { return !n.Connected })
		routes := min(maxSampleRoutes, uint32(maxAllSampleRoutes/max(len(all), 1)))
		results, slots := make([]*fleetv1.Sample, len(all)), make(chan struct{}, maxParallelSamples)
		var group sync.WaitGroup
		for i, n := range all {
			slots <- struct{}{}
			group.Go(func() {
				defer func() { <-slots }()
				ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
				defer cancel()
				results[i] = c.sample(ctx, n.Name, routes).GetSample()
			})
		}
		group.Wait()
		samples := map[string]*fleetv1.Sample{}
		for i, s := range results {
			if s != nil {
				samples[all[i].Name] = s
			}
		}
		return samples
	}
}
