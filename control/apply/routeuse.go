package apply

import (
	"context"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply/safe"
	"github.com/pyserve/pyserve/control/audit"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// The record of the routes in use is updated every useInterval, plus usePerRoute for each of its
	// routes, since it is stored whole.
	useInterval, usePerRoute = 2 * time.Second, 50 * time.Millisecond
	// useRetry is the pause after a failed write.
	useRetry = 15 * time.Minute
)

// routeUse is the leader's record of the routes in use.
type routeUse struct {
	mu sync.Mutex // guards the fields below
	safe.Use
	stored    bool
	notBefore time.Time
}

// RunUse remembers which routes have traffic until ctx is done.
func (w *Watches) RunUse(ctx context.Context) {
	for backoff.Sleep(ctx, useInterval) == nil {
		if w.options.Leadership.IsLeaderOrStandalone() {
			w.recordUse(ctx)
			continue
		}
		w.use.mu.Lock()
		w.use.Use = safe.Use{} // the next leader's record will be newer
		w.use.mu.Unlock()
	}
}

// recordUse adds the recent traffic to the record, and returns it. Under the safe strategy, it also
// stores the record, so that it outlasts a restart.
func (w *Watches) recordUse(ctx context.Context) safe.Use {
	o, u := &w.options, &w.use
	recent, now := o.Ledger.Baseline(nil, nil), o.Now()
	active, _ := w.rollouts.revisions.Resources(o.Store.Active()) // nil after an error, which status reports

	u.mu.Lock()
	if u.RouteUse == nil {
		var err error
		if u.RouteUse, err = o.Store.RouteUse(); err != nil {
			o.Logger.Error("cannot read which routes have had traffic", "error", err)
			u.RouteUse = &storev1.RouteUse{}
		}
		u.stored = true
	}
	next := u.With(recent, now)
	u.Use, u.stored = next, u.stored && next == u.Use
	due := !u.stored && !now.Before(u.notBefore) && active != nil &&
		active.Rollout.GetStrategy() == model.RolloutSafe
	if due {
		u.stored, u.notBefore = true, now.Add(time.Duration(len(next.GetUsed()))*usePerRoute)
	}
	u.mu.Unlock()

	if !due {
		return next
	}
	if err := o.Store.PutRouteUse(audit.WithoutNote(ctx), next.RouteUse); err != nil && ctx.Err() == nil {
		o.Logger.Warn("cannot store which routes have had traffic; a restart forgets it", "error", err)
		u.mu.Lock()
		u.stored, u.notBefore = false, now.Add(useRetry)
		u.mu.Unlock()
	}
	return next
}
