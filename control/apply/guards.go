package apply

import (
	"fmt"
	"reflect"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// mismatch returns a config problem if the config targets a different cluster, or nil otherwise.
func (c *ClusterName) mismatch(g model.Guards) *operatorv1.Problem {
	name := c.Get()
	if g.Cluster == "" || g.Cluster == name {
		return nil
	}
	message := fmt.Sprintf("the config is for cluster %q, but this cluster is %q: check the context", g.Cluster, name)
	if name == "" {
		message = fmt.Sprintf("the config is for cluster %q, but this cluster has no name: check the context, "+
			"or run pyservectl cluster rename %s", g.Cluster, g.Cluster)
	}
	return &operatorv1.Problem{Line: uint32(g.ClusterLine), Path: "cluster", Message: message}
}

// guardRefusal returns the reason this cluster rejects a parsed config, or "".
func (op *operation) guardRefusal(next *model.Resources) string {
	if p := op.revisions.cluster.mismatch(next.Guards); p != nil {
		op.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Problem{Problem: p}})
		return "the config is for another cluster"
	}
	return op.syntaxRefusal(next, next.Guards.Syntax)
}

// changesRemovalLimit reports whether next changes max_removed_percent, which requires a new revision even if
// the digest is unchanged.
func (r *Revisions) changesRemovalLimit(next *model.Resources) bool {
	active, err := r.Resources(r.store.Active())
	return err == nil && !reflect.DeepEqual(active.Guards.MaxRemovedPercent, next.Guards.MaxRemovedPercent)
}

// removalRefusal returns the reason for rejecting an apply that removes more routes than max_removed_percent
// allows. It returns "" if the apply is within the limit.
func (op *operation) removalRefusal(next nextRevision, changes []*operatorv1.Change) string {
	removed := 0
	for _, c := range changes {
		if model.IsRouteRemoval(c) {
			removed++
		}
	}
	if removed == 0 || next.rollback || op.options.GetAllowRemovals() {
		return ""
	}
	active, err := op.revisions.Resources(op.store.Active())
	if err != nil {
		return "" // there would be no changes
	}
	own, _ := op.revisions.Of(next.team).Resources() // the revision was just decoded
	message, exceeded := checkRemovals(removed, len(own.Routes), active.Guards, next.resources.Guards)
	if exceeded && !op.options.GetDryRun() {
		return message
	}
	if message != "" {
		op.warn(message)
	}
	return ""
}

// checkRemovals returns an error or warning message if too many routes are removed. It uses the lower
// max_removed_percent of the active and next configs, because a file applied by mistake is unlikely to set a
// limit.
func checkRemovals(removed, routes int, active, next model.Guards) (message string, exceeded bool) {
	limit := active.MaxRemovedPercent
	if limit == nil || next.MaxRemovedPercent != nil && *next.MaxRemovedPercent < *limit {
		limit = next.MaxRemovedPercent
	}
	removes := fmt.Sprintf("this removes %d of %s", removed, visible.Count(routes, "route"))
	switch {
	case limit != nil && 100*removed > int(*limit)*routes:
		return fmt.Sprintf("%s, more than server.rollout.max_removed_percent (%d): use --yes to confirm",
			removes, *limit), true
	case limit == nil && 2*removed > routes:
		return removes + "; set server.rollout.max_removed_percent to refuse such changes without --yes", false
	}
	return "", false
}
