package report

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// FailedRequest is the JSON output of why for a request.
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
	Backend string `json:"backend"`
	Took    string `json:"took"`
	Status  uint32 `json:"status"`
	Error   string `json:"error"`
}

func WhyRequest(ctx context.Context, f output.Format, c *client.Conn, id string, out, notes io.Writer) error {
	m, err := c.ExplainFailure(ctx, &operatorv1.ExplainFailureRequest{RequestId: id})
	if status.Code(err) == codes.NotFound {
		fmt.Fprintf(notes, "pyservectl: %v; for a backend, pass HOST:PORT\n", client.RPCError(err))
		return ErrNegative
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
		RequestID: m.GetRequestId(), Node: node, Time: output.RFC3339(m.GetBegun()), Took: shortDuration(m.GetTook().AsDuration()), Method: m.GetMethod(), Host: m.GetHost(),
		Path: m.GetPath(), Client: m.GetClient(), Route: m.GetRoute(), Status: m.GetStatus(), Class: m.GetClass(), Reason: m.GetSentence(), Error: m.GetError(),
		Setting: m.GetSetting(), Attempts: []failedAttempt{},
	}
	for _, a := range m.GetAttempts() {
		f.Attempts = append(f.Attempts, failedAttempt{a.GetBackend(), shortDuration(a.GetTook().AsDuration()), a.GetStatus(), a.GetError()})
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
	if f.Route == "none" { // no route can have that name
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
		rows = append(rows, []string{a.Backend, a.Took, cmp.Or(a.Error, strconv.Itoa(int(a.Status)))})
	}
	fmt.Fprintln(out)
	return output.Table(out, []string{"TRIED", "TOOK", "RESULT"}, rows)
}
