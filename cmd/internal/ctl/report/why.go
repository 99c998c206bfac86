package report

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

type whyOutput struct {
	Node     string       `json:"node"`
	Revision uint64       `json:"revision"`
	Backends []whyBackend `json:"backends"`
}

type whyBackend struct {
	Address   string   `json:"address"`
	Endpoint  string   `json:"endpoint"`
	Routes    []string `json:"routes"`
	Check     string   `json:"check"`
	State     string   `json:"state"`
	Reason    string   `json:"reason"`
	Since     string   `json:"since"`
	DecidedBy string   `json:"decided_by"`
	// Members is the number of nodes known to the queried node. Probers are the nodes assigned to health check
	// the backend.
	Members uint32    `json:"members"`
	Probers []string  `json:"probers"`
	Votes   []whyVote `json:"votes"`
	// Role is the queried node's role in health checking the backend. Own is that node's own health check
	// result, or null if it does not probe the backend.
	Role string  `json:"role"`
	Own  *whyOwn `json:"own"`
	// Refused, if set, is the error that made the node avoid the backend after failed requests.
	Refused string `json:"refused"`
	// Traffic describes the attempts of all nodes.
	Traffic *whyTraffic `json:"traffic"`
}

type whyVote struct {
	Node    string `json:"node"`
	State   string `json:"state"`
	Reason  string `json:"reason"`
	Since   string `json:"since"`
	Age     string `json:"age"`
	Counted bool   `json:"counted"`
}

type whyOwn struct {
	State  string `json:"state"`
	Reason string `json:"reason"`
}

// PrintBackendExplanation prints a node's view of a backend's health.
func PrintBackendExplanation(
	ctx context.Context, f output.Format, c *client.Conn, request *operatorv1.ExplainBackendRequest, out, notes io.Writer,
) error {
	m, err := c.ExplainBackend(ctx, request)
	if err != nil {
		return client.RPCError(err)
	}
	w := whyOf(m)
	if len(w.Backends) == 0 { // trusted proxies supply request IDs, which may look like HOST:PORT
		if m, err := c.ExplainFailure(ctx, &operatorv1.ExplainFailureRequest{RequestId: request.GetAddress()}); err == nil {
			return showFailed(f, out, m)
		}
		if err := printRouteExplanation(ctx, f, c, request.GetAddress(), out); !errors.As(err, new(NotFoundError)) {
			return err
		}
	} else {
		traffic, err := c.GetTraffic(ctx, &operatorv1.GetTrafficRequest{})
		if err := ifSupported(err); err != nil {
			return err
		}
		for i, b := range w.Backends {
			w.Backends[i].Traffic = endpointTraffic(traffic, b.Address, b.Endpoint)
		}
	}
	if err := printWhy(f, out, w); err != nil {
		return err
	}
	if len(w.Backends) == 0 {
		fmt.Fprintf(notes,
			"node %s has no route with the backend %s; to list the backends, run: pyservectl get backends\n",
			output.Printable(w.Node), output.Printable(request.GetAddress()))
		return ErrNegative
	}
	return nil
}

func whyOf(m *operatorv1.ExplainBackendResponse) whyOutput {
	w := whyOutput{Node: m.GetNode(), Revision: m.GetRevision(), Backends: []whyBackend{}}
	for _, e := range m.GetBackends() {
		b := whyBackend{
			Address: e.GetStatus().GetAddress(), Routes: append([]string{}, e.GetRoutes()...), Check: e.GetCheck(),
			Endpoint: cmp.Or(e.GetEndpoint(), e.GetStatus().GetAddress()),
			State:    stateName(e.GetStatus().GetState()),
			Reason:   e.GetStatus().GetReason(), Since: output.RFC3339(e.GetStatus().GetSince()),
			DecidedBy: e.GetDecidedBy(), Members: e.GetMembers(),
			Probers: append([]string{}, e.GetProbers()...), Role: e.GetRole(), Refused: e.GetRefused(), Votes: []whyVote{},
		}
		if own := e.GetOwn(); own != nil {
			b.Own = &whyOwn{stateName(own.GetState()), own.GetReason()}
		}
		for _, v := range e.GetVotes() {
			b.Votes = append(b.Votes, whyVote{
				Node: v.GetNode(), State: v.GetState(), Reason: v.GetReason(), Since: output.RFC3339(v.GetSince()),
				Age: v.GetAge().AsDuration().Round(100 * time.Millisecond).String(), Counted: v.GetCounted(),
			})
		}
		w.Backends = append(w.Backends, b)
	}
	return w
}

// stateName formats a state as "get backends" does.
func stateName(s fleetv1.BackendState) string {
	return strings.ToLower(strings.TrimPrefix(s.String(), "BACKEND_STATE_"))
}

func printWhy(f output.Format, out io.Writer, w whyOutput) error {
	return f.Show(out, output.View{
		Value: w,
		Names: output.NamesOf(w.Backends, func(b whyBackend) string { return b.Address }),
		Table: func(out io.Writer) error { return whyText(out, w) },
	})
}

func whyText(out io.Writer, w whyOutput) error {
	for i, b := range w.Backends {
		if i > 0 {
			fmt.Fprintln(out)
		}
		if err := printWhyBackend(out, w, b); err != nil {
			return err
		}
	}
	return nil
}

func printWhyBackend(out io.Writer, w whyOutput, b whyBackend) error {
	line := output.FieldPrinter(out)
	line("backend", b.Address)
	if b.Endpoint != b.Address {
		line("endpoint", b.Endpoint)
	}
	line("routes", strings.Join(b.Routes, ", "))
	line("check", b.Check)
	line("state", strings.TrimSuffix(b.State+": "+b.Reason, ": "))
	if b.Traffic != nil {
		line("traffic", b.Traffic.String())
	}
	line("since", b.Since)
	line("decided", decision(b))
	line("probers", strings.Join(b.Probers, ", "))
	if b.Refused != "" {
		line("avoided", "by this node after a connection failure: "+b.Refused)
	}
	line("node", fmt.Sprintf("%s, revision %d, knows %d nodes, %s", w.Node, w.Revision, b.Members, b.Role))
	if b.Own != nil {
		line("own", strings.TrimSuffix(b.Own.State+": "+b.Own.Reason, ": "))
	}
	if len(b.Votes) == 0 {
		return nil
	}
	var rows [][]string
	for _, v := range b.Votes {
		rows = append(rows, []string{v.Node, v.State, v.Since, v.Age, output.YesNo(v.Counted), v.Reason})
	}
	fmt.Fprintln(out)
	return output.Table(out, []string{"PROBER", "SAYS", "SINCE", "AGE", "COUNTED", "REASON"}, rows)
}

// decision describes how the node determined the backend's health.
func decision(b whyBackend) string {
	counted, agree := 0, 0
	for _, v := range b.Votes {
		if v.Counted {
			counted++
			if v.State == b.State {
				agree++
			}
		}
	}
	switch b.DecidedBy {
	case "majority":
		return fmt.Sprintf("by the majority, %d of %d", agree, counted)
	case "own probes":
		return "by this node's own probes"
	case "kept":
		return "unchanged: too few probers are reporting"
	case "operator":
		return "by an operator"
	case "no check":
		return "not checked"
	}
	return "not yet"
}

// FailedRequest is the JSON output of the why command for a request.
type FailedRequest struct {
	RequestID string          `json:"request_id"`
	Node      string          `json:"node"`
	Time      string          `json:"time"`
	Took      string          `json:"took"`
	Method    string          `json:"method"`
	Host      string          `json:"host"`
	Path      string          `json:"path"`
	Client    string          `json:"client"`
	Route     string          `json:"route"`
	Status    uint32          `json:"status"`
	Class     string          `json:"class"`
	Reason    string          `json:"reason"`
	Error     string          `json:"error"`
	Setting   string          `json:"setting"`
	Attempts  []failedAttempt `json:"attempts"`
}

type failedAttempt struct {
	Backend  string `json:"backend"`
	Endpoint string `json:"endpoint"`
	Took     string `json:"took"`
	Status   uint32 `json:"status"`
	Error    string `json:"error"`
}

// PrintFailureExplanation prints why the request with the given ID failed. If there is no such request, id may refer
// to a route.
func PrintFailureExplanation(ctx context.Context, f output.Format, c *client.Conn, id string, out, notes io.Writer) error {
	m, err := c.ExplainFailure(ctx, &operatorv1.ExplainFailureRequest{RequestId: id})
	if code := status.Code(err); code == codes.NotFound || code == codes.InvalidArgument && id != "" {
		errRoute := printRouteExplanation(ctx, f, c, id, out)
		noRoute, ok := errors.AsType[NotFoundError](errRoute)
		switch {
		case !ok:
			return errRoute
		case noRoute.reason != "":
			fmt.Fprintf(notes, "pyservectl: %s\n", output.Printable(noRoute.reason))
			return ErrNegative
		case code == codes.NotFound:
			fmt.Fprintf(notes, "pyservectl: %v; no route has this name either; to query a backend, pass HOST:PORT\n",
				client.RPCError(err))
			return ErrNegative
		}
	}
	if err != nil {
		return client.RPCError(err)
	}
	return showFailed(f, out, m)
}

func showFailed(f output.Format, out io.Writer, m *operatorv1.ExplainFailureResponse) error {
	r := FailedRequestOf(m.GetNode(), m.GetRequest())
	return f.Show(out, output.View{Value: r, Names: []string{r.RequestID}, Table: r.print})
}

func FailedRequestOf(node string, m *fleetv1.FailedRequest) FailedRequest {
	f := FailedRequest{
		RequestID: m.GetRequestId(), Node: node, Time: output.RFC3339(m.GetBegun()),
		Took: shortDuration(m.GetTook().AsDuration()), Method: m.GetMethod(), Host: m.GetHost(),
		Path: m.GetPath(), Client: m.GetClient(), Route: m.GetRoute(), Status: m.GetStatus(), Class: m.GetClass(),
		Reason: m.GetSentence(), Error: m.GetError(),
		Setting: m.GetSetting(), Attempts: []failedAttempt{},
	}
	for _, a := range m.GetAttempts() {
		f.Attempts = append(f.Attempts, failedAttempt{
			a.GetBackend(), cmp.Or(a.GetEndpoint(), a.GetBackend()), shortDuration(a.GetTook().AsDuration()),
			a.GetStatus(), a.GetError(),
		})
	}
	return f
}

func shortDuration(d time.Duration) string {
	if d > time.Second {
		return d.Round(10 * time.Millisecond).String()
	}
	return d.Round(10 * time.Microsecond).String()
}

func (f FailedRequest) print(out io.Writer) error {
	line := output.FieldPrinter(out)
	line("request", fmt.Sprintf("%s %s%s from %s", f.Method, f.Host, f.Path, f.Client))
	line("time", fmt.Sprintf("%s, %s", f.Time, f.Took))
	line("node", f.Node)
	if f.Route == model.NoRoute {
		f.Route = "none matches"
	}
	line("route", f.Route)
	response := strconv.Itoa(int(f.Status))
	if f.Status == 0 {
		response = "none; the connection was closed"
	}
	line("response", response)
	line("reason", f.Reason)
	line("error", f.Error)
	line("setting", f.Setting)
	if len(f.Attempts) == 0 {
		return nil
	}
	var rows [][]string
	for _, a := range f.Attempts {
		tried := a.Backend
		if a.Endpoint != a.Backend {
			tried += " (" + a.Endpoint + ")"
		}
		rows = append(rows, []string{tried, a.Took, cmp.Or(a.Error, strconv.Itoa(int(a.Status)))})
	}
	fmt.Fprintln(out)
	return output.Table(out, []string{"TRIED", "TOOK", "RESULT"}, rows)
}
