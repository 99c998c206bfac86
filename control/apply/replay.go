package apply

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxConcurrentReplays limits concurrent replays, since each response may hold maxReplayed entries.
	maxConcurrentReplays = 16
	// maxReplayed is the maximum number of rerouted request groups in a result. The rest are aggregated.
	maxReplayed = 1000
)

// withoutNewProbes returns next without the health checks of its new and changed pools. Nodes start probing when
// they prepare a bundle, so a dry run would otherwise send requests, with stored secrets, wherever its author chose.
func withoutNewProbes(next *bundle.Bundle, active *store.Snapshot) (*bundle.Bundle, error) {
	var served bundle.Section
	if active != nil {
		served = active.Bundle.Section(model.KindPool)
	}
	resources, changed := slices.Collect(next.All()), false
	for i, r := range resources {
		if r.Kind != model.KindPool {
			continue
		}
		if at, ok := served.Find(r.Name); ok && bytes.Equal(served.At(at).Body, r.Body) {
			continue
		}
		pool := &resourcev1.Pool{}
		err := r.Decode(pool)
		if err == nil && pool.HealthCheck != nil {
			pool.HealthCheck, changed = nil, true
			resources[i].Body, err = proto.Marshal(pool)
		}
		if err != nil {
			return nil, err
		}
	}
	if !changed {
		return next, nil
	}
	return bundle.New(resources)
}

// replay asks the nodes to replay sampled requests against both a prepared target and their active bundle,
// and sums the results.
func (r *Rollouts) replay(
	ctx context.Context, team string, target *fleet.Target, names []string, timeout time.Duration,
) *operatorv1.ReplayResult {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	sum, nodes := replaySum{}, make([]*operatorv1.NodeReplay, len(names))
	var (
		mu      sync.Mutex // guards sum
		group   sync.WaitGroup
		running = make(chan struct{}, maxConcurrentReplays)
	)
	for i, name := range names {
		running <- struct{}{}
		group.Go(func() {
			defer func() { <-running }()
			result, err := r.fleet.SendCommand(ctx, name, &fleetv1.NodeCommand{Replay: target.Release})
			one := &operatorv1.NodeReplay{Name: name, Sampled: result.GetReplay().GetSampled(), Off: result.GetReplay().GetOff()}
			switch {
			case err != nil:
				one.Failure = err.Error()
			case result.GetReplay() == nil:
				one.Failure = "node is too old to sample requests"
			}
			if m := result.GetReplay(); m != nil && team != "" { // a lagging node also reports other owners' changes
				m.Moved = slices.DeleteFunc(m.Moved, func(moved *fleetv1.MovedRequests) bool {
					return !teams.Owns(team, moved.GetFrom()) && !teams.Owns(team, moved.GetTo())
				})
			}
			mu.Lock()
			defer mu.Unlock()
			nodes[i] = one
			sum.add(result.GetReplay())
		})
	}
	group.Wait()
	return &operatorv1.ReplayResult{Sum: sum.result(), Nodes: nodes}
}

// replaySum accumulates the nodes' results.
type replaySum struct {
	total fleetv1.Replay
	moved map[movedKind]*fleetv1.MovedRequests
}

type movedKind struct {
	method, host, path, from, to string
	effect                       fleetv1.ReplayEffect
}

func (s *replaySum) add(m *fleetv1.Replay) {
	t := &s.total
	t.Sampled += m.GetSampled()
	t.Weight += m.GetWeight()
	t.Undecided += m.GetUndecided()
	t.UndecidedWeight += m.GetUndecidedWeight()
	if m.GetSpan().AsDuration() > t.GetSpan().AsDuration() {
		t.Span = m.GetSpan()
	}
	s.addRest(m.GetRest())
	for _, one := range m.GetMoved() {
		kind := movedKind{one.GetMethod(), one.GetHost(), one.GetPath(), one.GetFrom(), one.GetTo(), one.GetEffect()}
		if known := s.moved[kind]; known != nil {
			known.Count += one.GetCount()
			known.Weight += one.GetWeight()
			known.Empties = known.Empties && one.GetEmpties()
			continue
		}
		if s.moved == nil {
			s.moved = make(map[movedKind]*fleetv1.MovedRequests)
		}
		s.moved[kind] = one
	}
}

func (s *replaySum) addRest(m *fleetv1.MovedRequests) {
	if m.GetCount() == 0 {
		return
	}
	if s.total.Rest == nil {
		s.total.Rest = &fleetv1.MovedRequests{}
	}
	s.total.Rest.Count += m.GetCount()
	s.total.Rest.Weight += m.GetWeight()
}

// result returns the combined replay result, with the largest groups of rerouted requests first.
func (s *replaySum) result() *fleetv1.Replay {
	for _, one := range s.moved {
		s.total.Moved = append(s.total.Moved, one)
	}
	slices.SortFunc(s.total.Moved, func(a, b *fleetv1.MovedRequests) int {
		return cmp.Or(cmp.Compare(b.GetWeight(), a.GetWeight()), cmp.Compare(a.GetPath(), b.GetPath()),
			cmp.Compare(a.GetMethod(), b.GetMethod()), cmp.Compare(a.GetHost(), b.GetHost()),
			cmp.Compare(a.GetFrom(), b.GetFrom()), cmp.Compare(a.GetTo(), b.GetTo()),
			cmp.Compare(a.GetEffect(), b.GetEffect()))
	})
	for _, one := range s.total.Moved[min(len(s.total.Moved), maxReplayed):] {
		s.addRest(one)
	}
	s.total.Moved = s.total.Moved[:min(len(s.total.Moved), maxReplayed)]
	if s.total.Span == nil {
		s.total.Span = durationpb.New(0)
	}
	return &s.total
}
