package report

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/control/problems"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// whyFailures is the number of failures, and of client errors, that why shows for a route.
const whyFailures = 5

// whyRoute is the JSON output of the why command for a route.
type whyRoute struct {
	Route     string          `json:"route"`
	Hosts     []string        `json:"hosts"`
	Path      string          `json:"path"`
	Response  string          `json:"answer"`
	Reason    string          `json:"reason"` // why the proxy responds itself
	Traffic   *whyTraffic     `json:"traffic"`
	Problems  []statusProblem `json:"problems"`
	Notices   []statusProblem `json:"notices"`
	Endpoints []whyEndpoint   `json:"endpoints"`
	Failures  []listedFailure `json:"failures"`
}

type whyEndpoint struct {
	Backend string      `json:"backend"`
	Address string      `json:"address"`
	State   string      `json:"state"`
	Reason  string      `json:"reason"`
	Traffic *whyTraffic `json:"traffic"` // of all routes
}

// whyTraffic describes the last few seconds. It is nil if the server does not know them.
type whyTraffic struct {
	Seconds            float32  `json:"seconds"`
	Requests           float32  `json:"requests_per_second"`
	ErrorPercent       float32  `json:"error_percent"`
	ClientErrorPercent float32  `json:"client_error_percent"`
	P50                *float32 `json:"p50_ms"`
	P95                *float32 `json:"p95_ms"`
	P99                *float32 `json:"p99_ms"`
}

// trafficOf converts rates. If they are nil, complete says whether that means no requests.
func trafficOf(m *operatorv1.GetTrafficResponse, r *operatorv1.Rates, complete bool) *whyTraffic {
	if r == nil && !complete {
		return nil
	}
	t := &whyTraffic{Seconds: m.GetSeconds(), Requests: r.GetRequests()}
	if t.Requests > 0 {
		t.ErrorPercent, t.ClientErrorPercent = min(100, 100*r.GetErrors()/t.Requests), 100*r.GetRefused()/t.Requests
		t.P50, t.P95, t.P99 = r.P50Ms, r.P95Ms, r.P99Ms
	}
	return t
}

func endpointTraffic(m *operatorv1.GetTrafficResponse, backend, endpoint string) *whyTraffic {
	if endpoint != backend {
		return trafficOf(m, m.GetEndpoints()[endpoint], false)
	}
	return trafficOf(m, m.GetBackends()[backend], m.GetAllBackends())
}

func (t *whyTraffic) String() string {
	switch {
	case t == nil:
		return "unknown"
	case t.Requests == 0:
		return fmt.Sprintf("no requests in the last %.0f s", t.Seconds)
	}
	return fmt.Sprintf("%.1f requests/s in the last %.0f s, %.0f%% errors, %.0f%% 4xx",
		t.Requests, t.Seconds, t.ErrorPercent, t.ClientErrorPercent)
}

// ifSupported ignores the Unimplemented error of a node or an older control node.
func ifSupported(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return nil
	}
	return client.RPCError(err)
}

// findRoute returns the route with a name, or the one that serves a URL, path or host. It may return a
// [NotFoundError].
func findRoute(ctx context.Context, c *client.Conn, target string) (*operatorv1.RouteSummary, error) {
	stream, err := c.ListRoutes(ctx, &operatorv1.ListRoutesRequest{})
	routes, err := client.ReceiveRows(stream, err, (*operatorv1.ListRoutesResponse).GetRoutes)
	if err != nil {
		return nil, client.RPCError(err)
	}
	named := func(name string) int {
		return slices.IndexFunc(routes, func(r *operatorv1.RouteSummary) bool { return r.GetName() == name })
	}
	at, notFound := named(target), NotFoundError{kind: "route", name: target}
	if at < 0 {
		at = named(teamRoute(routes, target))
	}
	host, _, _ := splitTarget(target)
	hasHost := func(r *operatorv1.RouteSummary) bool { return slices.Contains(r.GetHosts(), host) }
	if at < 0 && (strings.Contains(target, "://") || strings.HasPrefix(target, "/") || slices.ContainsFunc(routes, hasHost)) {
		m, err := c.Explain(ctx, &operatorv1.ExplainRequest{Method: "GET", Url: target})
		if err != nil {
			return nil, client.RPCError(err)
		}
		at, notFound.reason = named(m.GetRoute()), m.GetReason()
	}
	if at < 0 {
		return nil, notFound
	}
	return routes[at], nil
}

// responseReason returns a node's explanation of a route's response to target or, if target is the
// route's name, to the route's own path. It returns "" if no node explains a request that selects
// the route.
func responseReason(ctx context.Context, c *client.Conn, r *operatorv1.RouteSummary, target string) string {
	own := r.GetPath()
	if hosts := r.GetHosts(); len(hosts) > 0 {
		own = strings.Replace(hosts[0], "*", "any", 1) + own
	}
	if target == r.GetName() {
		target = own
	}
	for _, url := range []string{target, own} {
		m, _ := c.Explain(ctx, &operatorv1.ExplainRequest{Method: "GET", Url: url})
		if m.GetRoute() == r.GetName() {
			return m.GetReason()
		}
	}
	return ""
}

// printRouteExplanation prints the state of the route that target refers to. It may return a [NotFoundError].
func printRouteExplanation(ctx context.Context, f output.Format, c *client.Conn, target string, out io.Writer) error {
	r, err := findRoute(ctx, c, target)
	if err != nil {
		return err
	}
	w := whyRoute{
		Route: r.GetName(), Hosts: output.OrEmpty(r.GetHosts()), Path: r.GetPath(), Response: r.GetAnswer(),
		Problems: []statusProblem{}, Notices: []statusProblem{}, Endpoints: []whyEndpoint{},
	}
	if w.Response != "" {
		w.Reason = responseReason(ctx, c, r, target)
	}
	traffic, errTraffic := c.GetTraffic(ctx, &operatorv1.GetTrafficRequest{})
	w.Traffic = trafficOf(traffic, traffic.GetRoutes()[w.Route], traffic.GetAllRoutes())
	backends, errBackends := ListBackends(ctx, c)
	for _, b := range backends {
		if b.Route != w.Route {
			continue
		}
		if len(b.Endpoints) == 0 {
			b.Endpoints = []Endpoint{{Address: b.Address, State: b.State, Reason: b.Reason}}
		}
		for _, e := range b.Endpoints {
			w.Endpoints = append(w.Endpoints,
				whyEndpoint{b.Address, e.Address, e.State, e.Reason, endpointTraffic(traffic, b.Address, e.Address)})
		}
	}
	w.Failures, err = listFailures(ctx, c, w.Route, whyFailures)
	if err := errors.Join(ifSupported(errTraffic), errBackends, ifSupported(err)); err != nil {
		return err
	}
	list, _ := new(Checker).List(ctx, c, nil, problems.MaxListed)
	for _, f := range list.GetFindings() {
		p := problemOf(f)
		p.Message = problems.MessageForWhy(f, w.Route)
		switch {
		case !slices.Contains(f.GetRoutes(), w.Route) && f.GetKind() != problems.CheckFailed:
		case f.GetNotice():
			w.Notices = append(w.Notices, p)
		default:
			w.Problems = append(w.Problems, p)
		}
	}
	return f.Show(out, output.View{Value: w, Names: []string{w.Route}, Table: w.print})
}

func (w whyRoute) print(out io.Writer) error {
	line := output.FieldPrinter(out)
	line("route", w.Route)
	line("hosts", strings.Join(w.Hosts, ", "))
	line("path", w.Path)
	line("response", w.Response)
	line("reason", w.Reason)
	line("traffic", w.Traffic.String())
	if t := w.Traffic; t != nil && t.P95 != nil {
		line("latency", fmt.Sprintf("p50 %.1f ms, p95 %.1f ms, p99 %.1f ms", *t.P50, *t.P95, *t.P99))
	}
	for _, p := range w.Problems {
		line("problem", p.Message)
	}
	for _, p := range w.Notices {
		line("notice", p.Message)
	}
	var rows [][]string
	for _, e := range w.Endpoints {
		row := []string{e.Address, e.Backend, e.State, "", "", e.Reason}
		if t := e.Traffic; t != nil && t.Requests > 0 {
			row[3], row[4] = fmt.Sprintf("%.1f", t.Requests), fmt.Sprintf("%.0f%%", t.ErrorPercent)
		}
		rows = append(rows, row)
	}
	if len(rows) > 0 {
		fmt.Fprintln(out)
		if err := output.Table(out, []string{"ENDPOINT", "BACKEND", "STATE", "REQ/S", "ERRORS", "REASON"}, rows); err != nil {
			return err
		}
	}
	if len(w.Failures) == 0 {
		return nil
	}
	fmt.Fprintln(out)
	return failureList(w.Failures).Table(out)
}
