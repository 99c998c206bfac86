package status

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

// Backends aggregates the backend states reported by all nodes.
type Backends struct {
	peers     replication.Peers // nil if there are no other control nodes
	logger    *slog.Logger
	store     *store.Store
	fleet     *fleet.Fleet
	revisions *apply.Revisions
}

// NewBackends returns a Backends.
func NewBackends(
	s *store.Store, f *fleet.Fleet, r *apply.Revisions, peers replication.Peers, logger *slog.Logger,
) *Backends {
	return &Backends{store: s, fleet: f, revisions: r, peers: peers, logger: logger}
}

// List returns the backends of the active routes and their reported states. Drained backends that are not in
// the config come last, without a route.
func (s *Backends) List() ([]*operatorv1.BackendSummary, error) {
	r, err := s.revisions.Resources(s.store.Active())
	if err != nil {
		return nil, err
	}
	verdicts := s.verdicts()
	var out []*operatorv1.BackendSummary
	for _, name := range slices.Sorted(maps.Keys(r.Routes)) {
		for part, pool := range r.PoolsOf(r.Routes[name]) {
			for _, b := range pool.GetBackends() {
				row := &operatorv1.BackendSummary{
					Route: name, Part: uint32(part), Address: model.BackendAddress(b), Weight: b.GetWeight(),
					State: string(operatorv1.BackendUnknown),
				}
				key := fleet.BackendKey{Route: name, Address: model.ReportedAddress(b, part)}
				if part > 1 {
					if own := (fleet.BackendKey{Route: name, Address: key.Address + model.PartSuffix(part)}); verdicts[own] != nil {
						key = own
					}
				}
				summarize(row, verdicts[key])
				row.Endpoints = summarizeEndpoints(verdicts[key])
				out = append(out, row)
			}
		}
	}
	return s.appendUnconfigured(out), nil
}

// appendUnconfigured appends a row without a route for each drained backend missing from rows. Such a backend
// stays drained if a later config adds it back.
func (s *Backends) appendUnconfigured(rows []*operatorv1.BackendSummary) []*operatorv1.BackendSummary {
	entries := s.store.Entries(apply.DrainedPrefix)
	if len(entries) == 0 {
		return rows
	}
	configured := make(map[string]bool, len(rows))
	for _, row := range rows {
		configured[row.GetAddress()] = true
		for _, e := range row.GetEndpoints() {
			configured[e.GetAddress()] = true
		}
	}
	for _, e := range entries {
		m := &fleetv1.DrainedBackend{}
		if err := proto.Unmarshal(e.Value, m); err != nil || configured[m.GetAddress()] {
			continue
		}
		reason := "not in the config; drained by " + m.GetAuthor()
		rows = append(rows, &operatorv1.BackendSummary{
			Address: m.GetAddress(), State: string(operatorv1.BackendDraining),
			Reason: strings.TrimSuffix(reason+": "+m.GetMessage(), ": "), Since: m.GetSince(),
		})
	}
	return rows
}

// LocalVerdicts returns the backend states reported by the local nodes.
func (s *Backends) LocalVerdicts() []*replicav1.NodeVerdict {
	var out []*replicav1.NodeVerdict
	for _, verdicts := range s.fleet.Verdicts() {
		for _, v := range verdicts {
			out = append(out, &replicav1.NodeVerdict{Node: v.Node, Status: v.Status})
		}
	}
	return out
}

// verdictTimeout is the timeout for querying other control nodes. Their nodes' reports are omitted if it
// expires.
const verdictTimeout = 2 * time.Second

// verdicts returns every node's report for each backend, sorted by node name.
func (s *Backends) verdicts() map[fleet.BackendKey][]fleet.Verdict {
	all := s.fleet.Verdicts()
	others, peers := s.store.Replica.OtherServers(), s.peers
	if len(others) == 0 || peers == nil {
		return all
	}
	ctx, cancel := context.WithTimeout(context.Background(), verdictTimeout)
	defer cancel()
	responses := make([][]*replicav1.NodeVerdict, len(others))
	var group sync.WaitGroup
	for i, other := range others {
		group.Go(func() {
			var err error
			if responses[i], err = peers.Verdicts(ctx, other); err != nil {
				s.logger.Debug("cannot get backend states from another control node", "control", other.Name, "error", err)
			}
		})
	}
	group.Wait()
	for _, verdicts := range responses {
		for _, v := range verdicts {
			key := fleet.BackendKey{Route: v.GetStatus().GetRoute(), Address: v.GetStatus().GetAddress()}
			all[key] = append(all[key], fleet.Verdict{Node: v.GetNode(), Status: v.GetStatus()})
		}
	}
	for _, verdicts := range all {
		slices.SortStableFunc(verdicts, func(a, b fleet.Verdict) int { return cmp.Compare(a.Node, b.Node) })
	}
	return all
}

var backendStates = map[fleetv1.BackendState]operatorv1.BackendState{
	fleetv1.BackendState_BACKEND_STATE_UNSPECIFIED: operatorv1.BackendUnknown,
	fleetv1.BackendState_BACKEND_STATE_UNKNOWN:     operatorv1.BackendUnknown,
	fleetv1.BackendState_BACKEND_STATE_HEALTHY:     operatorv1.BackendHealthy,
	fleetv1.BackendState_BACKEND_STATE_UNHEALTHY:   operatorv1.BackendUnhealthy,
	fleetv1.BackendState_BACKEND_STATE_DRAINING:    operatorv1.BackendDraining,
	fleetv1.BackendState_BACKEND_STATE_EJECTED:     operatorv1.BackendEjected,
}

// summarize sets the row's state to the most commonly reported state, breaking ties in favor of the worse state.
// If nodes disagree, it also lists each node's state.
func summarize(row *operatorv1.BackendSummary, verdicts []fleet.Verdict) {
	byState := map[operatorv1.BackendState][]fleet.Verdict{}
	for _, v := range verdicts {
		state := backendStates[v.Status.GetState()]
		byState[state] = append(byState[state], v)
		row.FailOpen = row.FailOpen || v.Status.GetFailOpen()
	}
	most := 0
	for _, state := range operatorv1.BackendStates {
		if same := byState[state]; len(same) > most {
			most = len(same)
			row.State, row.Reason, row.Since = string(state), same[0].Status.GetReason(), same[0].Status.GetSince()
		}
	}
	if len(byState) < 2 {
		return
	}
	row.Nodes = map[string]string{}
	for _, v := range verdicts {
		row.Nodes[v.Node] = stateWithReason(v.Status.GetState(), v.Status.GetReason())
	}
}

func stateWithReason(state fleetv1.BackendState, reason string) string {
	return strings.TrimSuffix(string(backendStates[state])+": "+reason, ": ")
}
