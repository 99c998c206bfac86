package report

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

type explainOutput struct {
	Route string `json:"route"`
	// Forward is null if the request would not be forwarded.
	Forward  *forwardOutput `json:"forward"`
	Backends []string       `json:"backends"`
	Reason   string         `json:"reason"`
	Status   uint32         `json:"status"`
	Node     string         `json:"node"`
	Revision uint64         `json:"revision"`
	Policies []string       `json:"policies"`
	Part     uint32         `json:"part"` // position in the route's split, or 0 without a split
	Listener string         `json:"listener"`

	states []string
}

type forwardOutput struct {
	Method string `json:"method"`
	Path   string `json:"path"`
	Host   string `json:"host"`
	// Headers are the headers that the backend would receive, as "Name: value".
	Headers []string `json:"headers"`
}

// Explain prints how a request would be routed. It returns ErrNegative if no route matches.
func Explain(ctx context.Context, f output.Format, c *client.Conn, request *operatorv1.ExplainRequest, out io.Writer) error {
	m, err := c.Explain(ctx, request)
	if err != nil {
		return client.RPCError(err)
	}
	e := explainOf(m)
	if err := printExplain(f, out, e); err != nil {
		return err
	}
	if e.Route == "" && e.Status != http.StatusPermanentRedirect {
		return ErrNegative
	}
	return nil
}

func explainOf(m *operatorv1.ExplainResponse) explainOutput {
	e := explainOutput{
		Route: m.GetRoute(), Backends: []string{}, Reason: m.GetReason(), Status: m.GetStatus(), Node: m.GetNode(),
		Revision: m.GetRevision(),
		Policies: output.OrEmpty(m.GetPolicies()), Part: m.GetPart(), Listener: m.GetListener(),
	}
	if f := m.GetForward(); f != nil {
		e.Forward = &forwardOutput{f.GetMethod(), f.GetPath(), f.GetHost(), output.OrEmpty(f.GetHeaders())}
	}
	for _, b := range m.GetBackends() {
		e.Backends = append(e.Backends, b.GetAddress())
		state := b.GetAddress() + " " + b.GetState()
		if b.GetReason() != "" {
			state += ": " + b.GetReason()
		}
		e.states = append(e.states, state)
	}
	return e
}

func printExplain(f output.Format, out io.Writer, e explainOutput) error {
	switch {
	case f.Structured():
		return f.Print(out, e)
	case f == "name":
		if e.Route != "" {
			fmt.Fprintln(out, output.Printable(e.Route))
		}
		return nil
	}
	line := output.FieldPrinter(out)
	if e.Listener != model.MainListener {
		line("listener", e.Listener)
	}
	line("route", e.Route)
	line("reason", e.Reason)
	if r := e.Forward; r != nil {
		line("forward", fmt.Sprintf("%s %s, Host: %s", r.Method, r.Path, r.Host))
		if f.Wide() {
			for i, header := range r.Headers {
				line(strings.Repeat("headers", 1-min(i, 1)), header)
			}
		}
	}
	if e.Status == 0 || e.Status == http.StatusServiceUnavailable { // other responses do not involve a backend
		for i, state := range e.states {
			line(strings.Repeat("backends", 1-min(i, 1)), state)
		}
	}
	for i, policy := range e.Policies {
		line(strings.Repeat("policies", 1-min(i, 1)), policy)
	}
	line("node", fmt.Sprintf("%s, revision %d", e.Node, e.Revision))
	return nil
}
