package apply

import (
	"fmt"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// maxOpenings is the maximum number of routes that get a warning of their own.
const maxOpenings = 100

// openings returns a warning for each route that an owner's change of a revision opens. A new route
// draws none.
func (r *Revisions) openings(
	team string, old *store.Snapshot, next *model.Resources,
) (warnings []*operatorv1.Problem) {
	before, err := r.Resources(old)
	if old == nil || err != nil { // the list of changes reports the error
		return nil
	}

	count := 0
	for _, o := range opens.Find(before, next) {
		foreign := team != "" && o.Route != "" && !teams.Owns(team, o.Route) && !teams.Owns(team, o.Guarded)
		if o.Kind == opens.Added || foreign {
			continue
		}
		if count++; count <= maxOpenings {
			warnings = append(warnings, &operatorv1.Problem{
				Warning: true, Message: "this " + describeOpening(o),
				Opens: &operatorv1.Opening{Route: o.Route, Reason: visible.Text(o.Reason)},
			})
		}
	}
	if count > maxOpenings {
		message := "this opens " + visible.Count(count-maxOpenings, "more route")
		warnings = append(warnings, &operatorv1.Problem{Warning: true, Message: message})
	}
	return warnings
}

func describeOpening(o opens.Opening) string {
	if o.Route == "" {
		return "possibly opens routes: " + o.Reason
	}
	return visible.Text(fmt.Sprintf("opens route %s: %s", o.Route, o.Reason))
}
