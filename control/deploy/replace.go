package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// ErrNotReplaced is returned if the new members stay unhealthy, or another replacement is in progress.
var ErrNotReplaced = errors.New("nothing was changed")

// unhealthyError reports that the new members stayed unhealthy. It wraps ErrNotReplaced.
type unhealthyError struct{ reason string }

func (e unhealthyError) Error() string { return e.reason + ": " + ErrNotReplaced.Error() }
func (e unhealthyError) Unwrap() error { return ErrNotReplaced }

const (
	maxWait = 24 * time.Hour
	// pendingMargin is added to the health check wait time to get the TTL of pending members, so that they
	// expire if the leader fails.
	pendingMargin = time.Minute
	// pollInterval is the delay between rounds of node queries.
	pollInterval = 50 * time.Millisecond
	queryTimeout = 5 * time.Second
	// concurrentQueries is the maximum number of nodes queried at once. It must be below the limit on pending
	// commands per follower.
	concurrentQueries = 16
)

// Replace replaces a service's manually added members without failing any request. The new members stay
// pending (health checked but unused) until every node reports them healthy. A single write then switches all
// nodes, and Replace waits for the old members to drain. It may return [ErrNotReplaced].
func (s *Deploys) Replace(
	ctx context.Context, m *operatorv1.ReplaceMembersRequest, author string,
) (*operatorv1.ChangeMembersResponse, error) {
	ch, err := catalog.ParseChange(ctx, m.GetService(), m.GetAddresses(), m.GetTtl())
	if err != nil {
		return nil, err
	}
	wait, drain := m.GetWait().AsDuration(), m.GetDrain().AsDuration()
	if wait < 0 || wait > maxWait || drain < 0 || drain > maxWait {
		return nil, fmt.Errorf("%w: wait and drain timeouts must be between 0 and %s", store.ErrInvalid, maxWait)
	}
	removed, err := s.switchMembers(ctx, ch, wait, drain, author)
	if err != nil {
		return nil, err
	}
	response := s.Confirm(ctx, ch.Key)
	response.Removed = removed
	if len(removed) > 0 {
		response.Open, err = s.awaitDrained(ctx, &fleetv1.EndpointQuery{Key: ch.Key, Addresses: removed}, drain)
	}
	if err != nil {
		return nil, fmt.Errorf("members replaced, but the old members may still have requests in flight: %w", err)
	}
	return response, nil
}

// switchMembers activates the new members once they are healthy, and returns the removed addresses.
func (s *Deploys) switchMembers(
	ctx context.Context, ch catalog.Change, wait, drain time.Duration, author string,
) (removed []string, err error) {
	if err := s.claim(ctx, ch.Key); err != nil {
		return nil, err
	}
	defer s.Release(ch.Key)
	if err := cmp.Or(s.finishInterrupted(ch.Key), s.Presence.AwaitNodes(ctx)); err != nil {
		return nil, err
	}
	record := s.newRecord(ch, kindReplace, author)
	if err := s.checkNewMembers(ctx, ch, wait, author); err != nil {
		if undo := s.EditMembers(unaudited(), ch.Key, author, catalog.WithoutPending); undo != nil {
			s.Logger.Warn("cannot remove the pending members; they will expire", "service", ch.Key,
				"error", undo)
		}
		return nil, err
	}
	s.announceDrain(ctx, ch.Key, ch.Others(s.List(ch.Key).GetMembers()), drain)
	record.Ended = timestamppb.New(s.Now())
	err = s.EditList(context.WithoutCancel(ctx), ch.Key, author, func(list *storev1.MemberList) error {
		removed = ch.Others(list.Members)
		ch.Replace(list, s.Now())
		list.Deploys = catalog.TrimHistory(slices.Insert(list.Deploys, 0, record))
		if s.Store.CheckDeploys() != nil {
			list.Deploys, list.Previous = nil, nil
		}
		return nil
	})
	return removed, err
}

// announceDrain shortens the tunnel grace period of members that are about to be removed, so that the last tunnel
// closes before the drain times out. A node that misses this query uses its default grace period.
func (s *Deploys) announceDrain(ctx context.Context, key string, addresses []string, drain time.Duration) {
	if len(addresses) > 0 {
		grace := durationpb.New(drain - min(drain/5, 2*time.Second))
		s.queryNodes(ctx, &fleetv1.EndpointQuery{Key: key, Addresses: addresses, Drain: grace})
	}
}

// checkNewMembers adds the new members as pending and waits until they are healthy. If the old and new members
// together exceed the limit of a list, it checks them in batches.
func (s *Deploys) checkNewMembers(
	ctx context.Context, ch catalog.Change, wait time.Duration, author string,
) error {
	deadline, expires := time.Now().Add(wait), s.Now().Add(wait+pendingMargin)
	size, members := len(ch.Addresses), s.List(ch.Key).GetMembers()
	if len(ch.Stage(members, expires)) > model.MaxEndpoints {
		kept, _ := catalog.WithoutPending(members)
		size = max(model.MaxEndpoints-len(kept), 1)
	}
	for addresses := range slices.Chunk(ch.Addresses, size) {
		batch := catalog.Change{Key: ch.Key, Addresses: addresses}
		err := s.EditMembers(unaudited(), ch.Key, author,
			func(members []*storev1.Member) ([]*storev1.Member, error) {
				return batch.Stage(members, expires), nil
			})
		if err == nil {
			err = s.awaitHealthy(ctx, batch, wait, deadline)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// claim reserves a service for one replacement or deploy, until release. It waits for an interrupted one to clean up.
func (s *Deploys) claim(ctx context.Context, key string) error {
	for {
		switch claimed, ending := s.TryClaim(key, func() bool { return ctx.Err() != nil }); {
		case claimed:
			return nil
		case !ending:
			return fmt.Errorf("another deploy or replacement of %s is in progress: %w", key, ErrNotReplaced)
		}
		if err := s.pause(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// awaitHealthy waits until the addresses pass their health checks on all nodes simultaneously.
func (s *Deploys) awaitHealthy(
	ctx context.Context, ch catalog.Change, wait time.Duration, deadline time.Time,
) error {
	for {
		obstacle := s.unhealthyReason(ctx, ch)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case !s.Store.IsLeader():
			return replication.ErrNotLeader
		case obstacle == "":
			return nil
		case !time.Now().Before(deadline):
			return unhealthyError{fmt.Sprintf("new members did not become healthy within %s (%s)", wait, obstacle)}
		}
		if err := s.pause(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// unhealthyReason returns the reason why the addresses in ch are not ready for traffic, or "" if they are ready.
func (s *Deploys) unhealthyReason(ctx context.Context, ch catalog.Change) string {
	if !s.Uses(ch.Key) {
		return ""
	}
	return unreadyReason(s.queryNodes(ctx, &fleetv1.EndpointQuery{Key: ch.Key, Addresses: ch.Addresses}))
}

// unreadyReason returns the first reason why a node cannot use the queried endpoints, or "".
func unreadyReason(results reports) string {
	if len(results) == 0 {
		return "no node is connected"
	}
	for _, node := range slices.Sorted(maps.Keys(results)) {
		r := results[node]
		if r.err != nil {
			return r.err.Error()
		}
		if unready := r.progress.GetUnready(); len(unready) > 0 {
			address := slices.Min(slices.Collect(maps.Keys(unready)))
			return visible.Short(fmt.Sprintf("%s on node %s: %s", address, node, unready[address]), maxReason)
		}
	}
	return ""
}

// awaitDrained waits up to timeout for the endpoints to become idle. It returns the number of remaining
// requests and tunnels.
func (s *Deploys) awaitDrained(
	ctx context.Context, query *fleetv1.EndpointQuery, timeout time.Duration,
) (open uint64, err error) {
	deadline := time.Now().Add(timeout)
	for {
		open, complete := uint64(0), true
		for _, r := range s.queryNodes(ctx, query) {
			open, complete = open+r.progress.GetOpen(), complete && r.err == nil
		}
		if !s.Store.IsLeader() { // the followers' nodes are missing from the results
			return open, replication.ErrNotLeader
		}
		if open == 0 && complete || !time.Now().Before(deadline) {
			return open, nil
		}
		if err := s.pause(ctx, pollInterval); err != nil {
			return open, err
		}
	}
}

// pause waits between query rounds. The delay grows with the cluster size.
func (s *Deploys) pause(ctx context.Context, least time.Duration) error {
	select {
	case <-s.Fleet.Closed():
		return fleet.ErrClosed
	default:
		return backoff.Sleep(ctx, least+time.Duration(len(s.Fleet.Nodes()))*time.Millisecond)
	}
}

// reports holds the results of a query by node.
type reports = map[string]queryResult

type queryResult struct {
	progress *fleetv1.EndpointProgress
	traffic  *fleetv1.EndpointTraffic // nil unless requested
	err      error
}

// queryNodes sends a query to every connected node that serves a config, and returns the results by node.
func (s *Deploys) queryNodes(ctx context.Context, query *fleetv1.EndpointQuery) reports {
	var mu sync.Mutex
	results := reports{}
	nodes := slices.DeleteFunc(s.Fleet.Nodes(), func(n fleet.Node) bool {
		return !n.Connected || n.Applied == nil || n.Status.GetEndpointLists() == nil
	})
	catalog.ForEach(nodes, concurrentQueries, func(n fleet.Node) {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		result, err := s.Fleet.SendCommand(ctx, n.Name, &fleetv1.NodeCommand{EndpointQuery: query})
		if err == nil && result.GetEndpointProgress() == nil {
			err = fmt.Errorf("node %s did not report endpoint status: %s", n.Name, result.GetReason())
		}
		traffic := result.GetEndpointTraffic()
		if err == nil && query.GetTraffic() && traffic == nil {
			traffic, err = s.sampleTraffic(ctx, n.Name, query)
		}
		mu.Lock()
		defer mu.Unlock()
		results[n.Name] = queryResult{result.GetEndpointProgress(), traffic, err}
	})
	return results
}
