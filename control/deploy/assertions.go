package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/assertion"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/replication"
)

const (
	// maxTestedMembers is the number of new members on which a deploy runs the assertions.
	maxTestedMembers = 16
	// retestInterval is the pause before failed assertions are repeated.
	retestInterval = time.Second
)

// testMembers runs the assertions that reach the service on the pending members, until they hold or the
// deadline passes. It returns the reason to withdraw the members, or "".
func (d *deployment) testMembers(ctx context.Context, deadline time.Time) (reason string, err error) {
	for announced := false; ; announced = true {
		run, err := d.Assertions(catalog.ServiceName(d.Key))
		if err != nil {
			return "", err
		}
		pending, active := catalog.Canaries(catalog.EndpointsOf(d.List(d.Key).GetMembers()), d.Addresses)
		if len(run.Assertions) == 0 || len(pending) == 0 {
			return "", nil
		}
		run.Service, run.Members = d.Key, pending[:min(len(pending), maxTestedMembers)]
		if active > 0 {
			run.Active, run.ActiveAssertions = run.Config, run.Assertions
		}

		results, err := run.Do(ctx)
		switch {
		case !d.Store.IsLeader():
			return "", replication.ErrNotLeader
		case errors.Is(err, assertion.ErrNoNode):
			d.warnings = append(d.warnings, "the assertions were not run: "+err.Error())
			return "", nil
		case err != nil:
			return "", err
		}

		failure, warnings := judgeResults(results, active > 0)
		if failure == "" {
			d.reportTested(results, warnings, len(pending))
			return "", nil
		}
		if time.Until(deadline) <= 0 {
			return failure, nil
		}
		if !announced {
			d.progress(fmt.Sprintf("%s; repeating it for %s", failure, time.Until(deadline).Round(time.Second)))
		}
		if err := d.pause(ctx, min(retestInterval, time.Until(deadline))); err != nil {
			return "", err
		}
	}
}

// judgeResults returns the first failure that the new members are to blame for, and a warning for each
// assertion that fails for another reason.
func judgeResults(results []assertion.Result, hasOld bool) (failure string, warnings []string) {
	failed := slices.DeleteFunc(slices.Clone(results), func(r assertion.Result) bool { return r.Failure == "" })
	for _, r := range slices.CompactFunc(failed, func(a, b assertion.Result) bool {
		return a.Index == b.Index
	}) {
		line := fmt.Sprintf("assertion on line %d of the active config: %s", r.Assertion.GetLine(), r)
		switch {
		case r.Maintenance:
			warnings = append(warnings, line+"; accepted while the route is in maintenance")
		case !hasOld:
			warnings = append(warnings, line+"; accepted for the first members")
		case r.FailedBefore:
			warnings = append(warnings, line+"; the old members fail it too")
		default:
			return line, nil
		}
	}
	return "", warnings
}

func (d *deployment) reportTested(results []assertion.Result, warnings []string, members int) {
	d.warnings = append(d.warnings, warnings...)
	tested := min(members, maxTestedMembers)
	passed := len(results)/tested - len(warnings)
	if passed <= 0 {
		return
	}

	on := visible.Count(members, "new member")
	if tested < members {
		on = fmt.Sprintf("the first %d of %s", tested, on)
	}
	d.progress(fmt.Sprintf("%s passed on %s", visible.Count(passed, "assertion"), on))
}
