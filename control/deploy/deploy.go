package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// maxWithdrawalDrain limits the drain of withdrawn members, whose requests may hang.
	maxWithdrawalDrain = 5 * time.Second
	// routesPerPurge keeps a purge below its size limit.
	routesPerPurge = 100
	// interrupted is the reason for withdrawing a deploy whose command or leader is gone.
	interrupted = "the deploy was interrupted"
)

// ErrSuperseded is returned if the members that a deploy replaced return during its drain.
var ErrSuperseded = errors.New("another command has added the old members again; keep them running")

// errDeployEnded is returned for a change to a deploy that another leader has ended.
var errDeployEnded = fmt.Errorf("the deploy has already ended: %w", replication.ErrNotLeader)

// deployment is a running deploy. Until its switch, the store holds the old members as active and the new ones as
// pending, so that any leader can withdraw it.
type deployment struct {
	*Deploys
	catalog.Change
	record             *storev1.Deploy // as last stored
	watch, wait, drain time.Duration
	progress           func(line string)
	warnings           []string
	oldFailing         bool
	switching          bool // the switch has been announced
}

// Deploy is like [Deploys.Replace], but first compares the new members with the old ones. If they are unhealthy or
// worse, it withdraws them and returns a rolled-back deploy. It also withdraws them if ctx ends before the switch.
// For a rollback, the caller takes the addresses from [Deploys.Previous]. It may return [ErrNotReplaced] or
// [ErrSuperseded].
func (s *Deploys) Deploy(
	ctx context.Context, m *operatorv1.DeployRequest, author string, progress func(line string),
) (*operatorv1.DeployEvent, error) {
	d, err := s.newDeployment(ctx, m, author, progress)
	if err != nil {
		return nil, err
	}
	removed, response, err := d.run(ctx)
	if err != nil {
		return nil, err
	}
	if response.Removed = removed; len(removed) > 0 {
		progress("draining " + catalog.Abbreviate(removed))
		response.Open, err = s.awaitDrained(ctx, &fleetv1.EndpointQuery{Key: d.Key, Addresses: removed},
			d.drain)
	}
	if err != nil {
		return nil, fmt.Errorf("%s may still have requests in flight: %w", catalog.Abbreviate(removed), err)
	}
	if err := d.advance(unaudited(), storev1.Deploy_PHASE_UNSPECIFIED, nil); err != nil &&
		!errors.Is(err, errDeployEnded) {
		return nil, err
	}
	returned := slices.ContainsFunc(s.List(d.Key).GetMembers(), catalog.Change{Addresses: removed}.Names)
	if returned && !d.record.GetRolledBack() {
		return nil, ErrSuperseded
	}
	response.Warnings = append(response.Warnings, d.warnings...)
	return &operatorv1.DeployEvent{Deploy: summarizeDeploy(m.GetService(), d.record), Change: response}, nil
}

func (s *Deploys) newDeployment(
	ctx context.Context, m *operatorv1.DeployRequest, author string, progress func(string),
) (*deployment, error) {
	ch, err := catalog.ParseChange(ctx, m.GetService(), m.GetAddresses(), nil)
	if err != nil {
		return nil, err
	}
	d := &deployment{
		Deploys: s, Change: ch, record: s.newRecord(ch, kindDeploy, author), progress: progress,
		watch: m.GetWatch().AsDuration(), wait: m.GetWait().AsDuration(), drain: m.GetDrain().AsDuration(),
	}
	d.record.Message, d.record.CanaryPercent = m.GetMessage(), cmp.Or(m.GetCanaryPercent(), 100)
	if m.GetRollback() {
		d.record.Kind, d.watch = kindRollback, 0
	}
	switch {
	case min(d.watch, d.wait, d.drain) < 0 || max(d.watch, d.wait, d.drain) > maxWait:
		return nil, fmt.Errorf("%w: watch, wait and drain must be between 0 and %s", store.ErrInvalid, maxWait)
	case m.GetCanaryPercent() > 100:
		return nil, fmt.Errorf("%w: canary must be between 0 and 100 percent", store.ErrInvalid)
	case !s.Uses(ch.Key):
		return nil, fmt.Errorf("no route uses service %s (see pyservectl get services; "+
			"to register members before a route, use pyservectl service add): %w", m.GetService(),
			ErrNotReplaced)
	}
	return d, s.Store.CheckDeploys()
}

// run switches to the new members or withdraws them, and returns the members to drain.
func (d *deployment) run(
	ctx context.Context,
) (removed []string, _ *operatorv1.ChangeMembersResponse, err error) {
	if err := d.claim(ctx, d.Key); err != nil {
		return nil, nil, err
	}
	defer d.Release(d.Key)
	if err := d.begin(ctx); err != nil {
		return nil, nil, err
	}
	reason, err := d.evaluate(ctx)
	if reason == "" && err == nil {
		removed, err = d.switchOver(ctx)
	}
	if err != nil && ctx.Err() == nil {
		reason = err.Error()
	}
	if reason != "" || err != nil {
		d.drain = min(d.drain, maxWithdrawalDrain)
		var undo error
		if removed, undo = d.withdraw(cmp.Or(reason, interrupted)); undo != nil {
			return nil, nil, cmp.Or(err, undo) // the leader withdraws it later
		}
		audit.SetOutcome(ctx, "rolled back: "+d.record.GetReason())
	}
	response, unsettled := d.settle(storev1.Deploy_PHASE_DRAINING)
	return removed, response, cmp.Or(err, unsettled)
}

// begin stores the deploy's record, after finishing any interrupted deploy.
func (d *deployment) begin(ctx context.Context) error {
	if err := cmp.Or(d.finishInterrupted(d.Key), d.Presence.AwaitNodes(ctx)); err != nil {
		return err
	}
	d.record.Phase = storev1.Deploy_PHASE_CHECKING
	return d.EditList(unaudited(), d.Key, d.record.GetAuthor(), func(list *storev1.MemberList) error {
		list.Deploys = catalog.TrimHistory(slices.Insert(list.Deploys, 0, d.record))
		return nil
	})
}

// evaluate checks and watches the new members. It returns the reason to withdraw them, or "".
func (d *deployment) evaluate(ctx context.Context) (reason string, err error) {
	d.progress("waiting for " + catalog.Abbreviate(d.Addresses) + " to become healthy")
	deadline := time.Now().Add(d.wait)
	err = d.checkNewMembers(ctx, d.Change, d.wait, d.record.GetAuthor())
	if unhealthy, ok := errors.AsType[unhealthyError](err); ok {
		return unhealthy.reason, nil
	}
	if err == nil && d.record.GetKind() != kindRollback {
		reason, err = d.testMembers(ctx, deadline)
	}
	if reason != "" || err != nil || d.watch == 0 {
		return reason, err
	}
	return d.watchMembers(ctx, d.record.GetCanaryPercent())
}

// switchOver activates the new members, and returns the members that they replace. If they were already active, those
// are the members that the earlier deploy replaced, because it may not have drained them.
func (d *deployment) switchOver(ctx context.Context) (replaced []string, err error) {
	if !d.switching {
		d.progress("switching to " + catalog.Abbreviate(d.Addresses))
	}
	d.announceDrain(ctx, d.Key, d.Others(d.List(d.Key).GetMembers()), d.drain)
	err = d.advance(context.WithoutCancel(ctx), storev1.Deploy_PHASE_PURGING,
		func(list *storev1.MemberList) error {
			if !slices.ContainsFunc(list.Members, d.Names) { // the team may have been deleted
				return fmt.Errorf("the new members were removed during the deploy: %w", ErrNotReplaced)
			}
			d.Change.Replace(list, d.Now())
			list.Deploys[0].Ended = timestamppb.New(d.Now())
			replaced = slices.DeleteFunc(slices.Clone(list.Previous), d.Has)
			return nil
		})
	if slices.ContainsFunc(d.List(d.Key).GetMembers(), catalog.IsContainer) {
		d.warnings = append(d.warnings, "the service's Docker containers remain members until they stop")
	}
	return replaced, err
}

// withdraw removes the new members, except those that were already active, and returns them.
func (d *deployment) withdraw(reason string) (withdrawn []string, err error) {
	reason = visible.Short(reason, maxReason)
	d.progress("rolling back: " + reason)
	phase := storev1.Deploy_PHASE_DRAINING
	if d.record.GetPhase() == storev1.Deploy_PHASE_WATCHING {
		phase = storev1.Deploy_PHASE_PURGING
	}
	err = d.advance(unaudited(), phase, func(list *storev1.MemberList) error {
		if phase == storev1.Deploy_PHASE_PURGING {
			withdrawn, _ = catalog.Canaries(catalog.EndpointsOf(list.Members), d.Addresses)
		}
		list.Members, _ = catalog.WithoutPending(list.Members)
		r := list.Deploys[0]
		r.RolledBack, r.Reason, r.Ended = true, reason, timestamppb.New(d.Now())
		return nil
	})
	if err == nil {
		d.AddEvent(d.Key, d.record.GetAuthor(), "rolled back: "+reason)
	}
	return withdrawn, err
}

// settle waits until the nodes have the deploy's result, purges their caches if needed, and enters the next phase.
func (d *deployment) settle(next storev1.Deploy_Phase) (*operatorv1.ChangeMembersResponse, error) {
	response := d.Confirm(unaudited(), d.Key)
	if !d.Store.IsLeader() { // the followers' nodes are missing from the response
		return nil, replication.ErrNotLeader
	}
	if d.record.GetPhase() != storev1.Deploy_PHASE_PURGING {
		return response, nil
	}
	if err := d.purge(); err != nil {
		return nil, err
	}
	return response, d.advance(unaudited(), next, nil)
}

// routes returns the sorted names of the routes that use the service.
func (d *deployment) routes() ([]string, error) {
	active, err := d.Active()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(active.Routes)), func(name string) bool {
		return !slices.Contains(catalog.ServicesOf(active, active.Routes[name]), catalog.ServiceName(d.Key))
	}), nil
}

// purge removes the cached responses of the routes that use the service.
func (d *deployment) purge() error {
	active, err := d.Active()
	if err != nil {
		return err
	}
	routes, err := d.routes()
	if err != nil {
		return err
	}

	routes = slices.DeleteFunc(routes, func(name string) bool { return active.Routes[name].GetCache() == nil })
	for part := range slices.Chunk(routes, routesPerPurge) {
		if _, err := d.Purge(unaudited(), &operatorv1.PurgeRequest{Routes: part}, "",
			d.record.GetAuthor()); err != nil {
			return fmt.Errorf("purge the cache: %w", err)
		}
	}
	return nil
}

// advance stores the deploy's next phase together with the changes that edit makes, if it is non-nil. edit may modify
// the deploy's record, which is the list's first.
func (d *deployment) advance(
	ctx context.Context, phase storev1.Deploy_Phase, edit func(*storev1.MemberList) error,
) error {
	var next *storev1.Deploy
	err := d.EditList(ctx, d.Key, d.record.GetAuthor(), func(list *storev1.MemberList) error {
		if !proto.Equal(catalog.LatestDeploy(list), d.record) {
			return errDeployEnded
		}
		next = proto.CloneOf(d.record)
		next.Phase, list.Deploys[0] = phase, next
		if edit == nil {
			return nil
		}
		return edit(list)
	})
	if err == nil {
		d.record = next
	}
	return err
}

// finishInterrupted withdraws or purges after the service's latest deploy, if a failure left it unfinished. The caller
// has claimed the service.
func (s *Deploys) finishInterrupted(key string) error {
	r := catalog.LatestDeploy(s.List(key))
	if !catalog.NeedsLeader(r) {
		return nil
	}
	d := &deployment{
		Deploys: s, Change: catalog.Change{Key: key, Addresses: r.GetMembers()}, record: r,
		progress: func(string) {},
	}
	if catalog.IsRunning(r) {
		if _, err := d.withdraw(interrupted); err != nil {
			return err
		}
		err := s.Store.AppendAudit(unaudited(), audit.Entry{
			Time: s.Now().UTC(), Actor: r.GetAuthor(), Method: "Deploy", What: d.Describe(),
			Outcome: "rolled back: " + interrupted,
		})
		if err != nil {
			return err
		}
	}
	_, err := d.settle(storev1.Deploy_PHASE_DRAINING)
	return err
}
