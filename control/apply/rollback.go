package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/apply/safe"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Rollback creates a new revision with the content of an earlier revision. If number is 0, it selects the
// active revision's parent. Rolling back to the active revision is a no-op, but rolling back to an earlier
// revision with identical content still creates a revision, so that the history shows the rollback.
func (r *Rollouts) Rollback(
	ctx context.Context, author string, number uint64, o *operatorv1.ApplyOptions,
	emit func(*operatorv1.ApplyEvent),
) (*operatorv1.ApplyResult, error) {
	return r.RollbackFor(ctx, author, "", number, o, emit)
}

// RollbackFor is like Rollback, but restores only a team's config, or the cluster's config if team is empty.
// If number is 0, it selects the revision before that owner's last change.
func (r *Rollouts) RollbackFor(
	ctx context.Context, author, team string, number uint64, o *operatorv1.ApplyOptions,
	emit func(*operatorv1.ApplyEvent),
) (*operatorv1.ApplyResult, error) {
	op := &operation{Rollouts: r, author: author, team: team, options: o, emit: emit}
	return op.rollBack(ctx, number)
}

func (op *operation) rollBack(ctx context.Context, number uint64) (*operatorv1.ApplyResult, error) {
	endsWaves := func() bool {
		running := op.waves.Running()
		return running != nil && op.team == running.GetRevision().GetTeam() &&
			!op.options.GetDryRun() && (number == 0 || number == op.revisions.activeNumber())
	}
	if op.waves.AbortsWithoutLeader() && endsWaves() && op.unmetExpectation() == "" { // the lock requires a leader
		return op.abortWaves(ctx)
	}
	ctx, release, err := op.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	if result, err := op.checkRequest(ctx); result != nil || err != nil {
		return result, err
	}
	active := op.store.Active()
	if endsWaves() {
		return op.abortWaves(ctx)
	}
	if reason := op.waves.BusyReason(); reason != "" {
		return op.refused(reason), nil
	}
	if active == nil {
		return op.refused("no config applied yet"), nil
	}
	parent, shared := active.Parent, op.team != "" || teams.IsJoined(active.Document)
	if shared {
		own, err := op.revisions.Of(op.team).config(active)
		if err != nil {
			return nil, err
		}
		if own == nil {
			return op.refused(fmt.Sprintf("team %s has not applied a config yet", op.team)), nil
		}
		parent = own.Parent
	}
	if number == 0 {
		var undone string
		if parent, undone = op.skipUndone(parent); undone != "" {
			return op.result(operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED, undone), nil
		}
	}
	switch number = cmp.Or(number, parent); {
	case number == 0 && shared:
		return op.refused("no earlier version of this config"), nil
	case number == 0:
		return op.refused(fmt.Sprintf("no revision before revision %d", active.Number)), nil
	case number == active.Number:
		result, err := op.confirmActive(ctx)
		if result.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED {
			result.Reason = alreadyActive(number)
		}
		return result, err
	}
	return op.rollBackTo(ctx, active, number)
}

// skipUndone corrects the default target of a rollback, which must not be what was rolled back
// automatically. If that has just happened, it returns a message instead, since the user probably means
// the same revision.
func (op *operation) skipUndone(parent uint64) (target uint64, message string) {
	own := slices.DeleteFunc(op.store.Revisions(), func(r store.Revision) bool { return r.Team != op.team })
	if len(own) == 0 {
		return parent, ""
	}

	undone, when, target := uint64(0), own[0].Created, parent
	if own[0].Restores > 0 {
		undone, target = parent, 0
		if len(own) > 1 {
			undone = own[1].Number
		}
		// Find the last revision before the one that introduced the restored config.
		for limit, i := own[0].Restores, 1; i < len(own) && target == 0; i++ {
			switch r := own[i]; {
			case r.Number > limit:
			case r.Restores > 0:
				limit = r.Restores
			case i+1 < len(own):
				target = own[i+1].Number
			}
		}
	}
	if waves := op.waves.Latest(); waves.GetState() == storev1.RolloutState_ROLLOUT_STATE_ROLLED_BACK &&
		waves.GetRevision().GetTeam() == op.team &&
		waves.GetRevision().GetRelease().GetRevision() > own[0].Number {
		undone = waves.GetRevision().GetRelease().GetRevision()
		when = cmp.Or(waves.GetWaveBegan(), waves.GetRevision().GetCreated()).AsTime()
	}

	if undone == 0 || op.Watches.options.Now().Sub(when) > safe.UnprovenFor {
		return target, ""
	}
	message = fmt.Sprintf("revision %d is already undone: it was rolled back automatically", undone)
	if target == 0 {
		return 0, message + "; to restore it anyway: " + op.rollbackCommand(undone)
	}
	return 0, message + "; to go further back: " + op.rollbackCommand(target)
}

func (op *operation) rollbackCommand(revision uint64) string {
	if op.team != "" {
		return fmt.Sprintf("pyservectl rollback %d --team %s", revision, op.team)
	}
	return fmt.Sprint("pyservectl rollback ", revision)
}

// keepCertificates returns old with the active certificates in place of those that have expired, or nil
// if there are none to replace.
func (op *operation) keepCertificates(old *teams.Config, active *store.Snapshot) *teams.Config {
	current, err := op.revisions.Resources(active)
	if err != nil || op.team != "" { // the list of changes reports the error
		return nil
	}

	now, resources := op.Watches.options.Now(), *old.Resources
	resources.Certificates = maps.Clone(resources.Certificates)
	valid := sync.OnceValue(func() map[string]*resourcev1.Certificate {
		byName := map[string]*resourcev1.Certificate{}
		for _, name := range slices.Sorted(maps.Keys(current.Certificates)) {
			if leaf := model.ParseLeaf(current.Certificates[name].GetChainPem()); leaf != nil &&
				now.Before(leaf.NotAfter) {
				for _, host := range model.CertificateNames(leaf) {
					byName[host] = current.Certificates[name]
				}
			}
		}
		return byName
	})

	var kept *teams.Config
	for name, c := range old.Resources.Certificates {
		leaf := model.ParseLeaf(c.GetChainPem())
		if leaf == nil || !now.After(leaf.NotAfter) {
			continue
		}
		for _, host := range model.CertificateNames(leaf) {
			_, parent, _ := strings.Cut(host, ".")
			if next := cmp.Or(valid()[host], valid()["*."+parent]); next != nil {
				c = proto.CloneOf(c)
				c.ChainPem, c.KeyPem = next.GetChainPem(), next.GetKeyPem()
				resources.Certificates[name], kept = c, new(*old)
				kept.Resources = &resources
				op.warn(visible.Text("keeping the active certificate for " + host + ", because the old one has expired"))
				break
			}
		}
	}
	return kept
}

// rollBackTo creates a revision with the owner's config from an earlier revision. The caller must hold the rollout
// lock.
func (op *operation) rollBackTo(
	ctx context.Context, active *store.Snapshot, number uint64,
) (*operatorv1.ApplyResult, error) {
	old, err := op.revisions.get(number)
	if errors.Is(err, ErrNoRevision) {
		if op.waves.WasRolledBack(number) {
			return op.refused(fmt.Sprintf("revision %d was rolled back before it became active, "+
				"and its config is not stored", number)), nil
		}
		return op.refused(err.Error()), nil
	}
	if err != nil {
		return nil, err
	}
	decoded, err := op.revisions.decode(old)
	if err != nil {
		return nil, err
	}
	cluster := decoded.state[""]
	if problems := config.MissingRestrictions(cluster.Document, cluster.Resources); len(problems) > 0 &&
		op.team == "" {
		op.emitProblems(problems...)
		return op.refused(fmt.Sprintf("revision %d was applied without the access restrictions "+
			"in its config; run pyservectl get config --revision %d > FILE, "+
			"fix the errors from pyservectl validate FILE, and reapply", old.Number, old.Number)), nil
	}
	if reason := op.storedSyntaxRefusal(decoded.state[op.team]); reason != "" {
		return op.refused(reason), nil
	}
	next := nextRevision{
		resources: decoded.resources, bundle: old.Bundle, document: old.Document,
		state: teams.State{"": {Document: old.Document, Resources: decoded.resources, Parent: active.Number}},
	}
	renewed := op.keepCertificates(cluster, active)
	if renewed != nil || op.team != "" || teams.IsJoined(active.Document) || teams.IsJoined(old.Document) ||
		op.revisions.teams.Any() {
		var result *operatorv1.ApplyResult
		if next, result, err = op.composeFrom(old, renewed); result != nil || err != nil {
			return result, err
		}
	}
	next.rollback, next.message = true, cmp.Or(op.options.GetMessage(),
		fmt.Sprintf("rollback to revision %d", old.Number))
	return op.rollOut(ctx, next)
}

// abortWaves aborts the running wave rollout and waits until all nodes serve the active revision.
func (op *operation) abortWaves(ctx context.Context) (*operatorv1.ApplyResult, error) {
	_, err := op.waves.ChangeFor(ctx, op.team, operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT,
		op.options.GetRequestId())
	if err != nil {
		return nil, err
	}
	if !op.leadership.IsLeaderOrStandalone() {
		return nil, replication.ErrNotLeader // the client retries against the next leader
	}
	result, err := op.confirmActive(ctx)
	if result.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED {
		result.Outcome = operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED
	}
	return result, err
}
