package dashboard

import (
	"context"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// cluster holds the cluster state from which the health verdict is computed. Feeds replace its fields and never
// modify them in place.
type cluster struct {
	status   report.Status
	source   *operatorv1.GetStatusResponse // of status
	problems *operatorv1.ListProblemsResponse
	notes    []string // about unsupported checks
	traffic  *operatorv1.GetTrafficResponse
	backends []*operatorv1.BackendSummary
	failed   []report.FailedRequest
	routes   *operatorv1.ListRoutesResponse
	routesOf string // the revision and digest of routes

	results map[string]error // result of each feed's last poll
	verdict *verdict         // nil until complete
}

func (c *cluster) record(feed string, err error) {
	if c.results == nil {
		c.results = map[string]error{}
	}
	c.results[feed] = err
}

// complete reports whether there is enough data for a health verdict. With partial data, an unhealthy cluster
// could be reported as healthy.
func (c *cluster) complete() bool {
	for _, feed := range []string{"status", "problems", "traffic", "backends", "routes", "controls"} {
		if _, polled := c.results[feed]; !polled {
			return false
		}
	}
	return true
}

// summary is the overview for clients without JavaScript, such as curl.
type summary struct {
	Verdict  *verdict
	Status   report.Status
	Routes   []*operatorv1.RouteSummary
	Backends []*operatorv1.BackendSummary
	Omitted  int // number of routes and backends not shown
}

// summary returns the cluster overview once a current health verdict is available. It returns nil if ctx is done
// first.
func (h *hub) summary(ctx context.Context) (s *summary) {
	h.await(ctx, func() bool {
		if c := &h.cluster; c.verdict != nil && h.session != nil {
			routes := c.routes.GetRoutes()
			s = &summary{
				Verdict: c.verdict, Status: c.status,
				Routes: routes[:min(len(routes), summaryRows)], Backends: c.backends[:min(len(c.backends), summaryRows)],
			}
			s.Omitted = len(routes) - len(s.Routes) + len(c.backends) - len(s.Backends)
		}
		return s != nil
	})
	return s
}
