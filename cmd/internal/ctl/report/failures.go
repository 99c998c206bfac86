package report

import (
	"context"
	"slices"
	"strconv"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// listedFailure is the JSON output of get failures.
type listedFailure struct {
	ID string `json:"id"`
	FailedRequest
}

// listFailures returns up to limit failures and up to limit client errors, newest first. route may be empty.
func listFailures(ctx context.Context, c *client.Conn, route string, limit uint32) ([]listedFailure, error) {
	m, err := c.ListFailures(ctx, &operatorv1.ListFailuresRequest{Limit: limit, Route: route})
	all := slices.Concat(m.GetFailed(), m.GetRefused())
	slices.SortStableFunc(all, func(a, b *operatorv1.ListedFailure) int {
		return b.GetRequest().GetBegun().AsTime().Compare(a.GetRequest().GetBegun().AsTime())
	})
	out := []listedFailure{}
	for _, f := range all {
		if r := f.GetRequest(); route == "" || r.GetRoute() == route { // older control nodes do not filter
			out = append(out, listedFailure{r.GetRequestId(), FailedRequestOf(f.GetNode(), r)})
		}
	}
	return out, err
}

// GetFailures returns the latest failed requests of a route, or of all routes if route is empty.
func GetFailures(ctx context.Context, c *client.Conn, route string, limit uint32) (output.View, error) {
	if route != "" && route != model.NoRoute {
		r, err := findRoute(ctx, c, route)
		if err != nil {
			return output.View{}, err
		}
		route = r.GetName()
	}
	failures, err := listFailures(ctx, c, route, limit)
	return failureList(failures), client.RPCError(err)
}

func failureList(failures []listedFailure) output.View {
	return output.List("failures", failures, func(f listedFailure) string { return f.ID },
		"TIME ID ROUTE STATUS REQUEST REASON", func(f listedFailure) []string {
			return []string{f.Time, f.ID, f.Route, strconv.Itoa(int(f.Status)), f.Method + " " + f.Host + f.Path, f.Reason}
		})
}
