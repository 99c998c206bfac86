package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/config"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// explainOutput is the JSON output of explain.
type explainOutput struct {
	Route string `json:"route"`
	// Forward is null if the request would not be forwarded.
	Forward  *forwardOutput `json:"forward"`
	Backends []string       `json:"backends"`
	Reason   string         `json:"reason"`
	Status   uint32         `json:"status"`
	Node     string         `json:"node"`
	Revision uint64         `json:"revision"`
	// Policies describes the route's policies in text form.
	Policies []string `json:"policies"`
	Part     uint32   `json:"part"` // position in the route's split, or 0 without a split
	Listener string   `json:"listener"`

	states []string
}

type forwardOutput struct {
	Method string `json:"method"`
	Path   string `json:"path"`
	Host   string `json:"host"`
	// Headers are the headers that the backend would receive, as "Name: value".
	Headers []string `json:"headers"`
}

func newExplainCommand(s *settings) *cobra.Command {
	request := &operatorv1.ExplainRequest{}
	cmd := &cobra.Command{
		Use:   "explain METHOD URL",
		Short: "Show how a request would be routed, and why",
		Long: `Show how a request would be routed, and why: the matching route, the request that a backend would
receive, the backends and the route's policies. A serving node evaluates the request against its
live config without contacting a backend.

URL is the public URL, such as https://host/path; its scheme and port select the listener. A bare
path means a request to the main listener without a host. Set X-Forwarded-For to simulate a client
address, and Content-Length to simulate a body size.

Exit code 1 means that no route matches; the reason then names the closest route.`,
		Example: `  pyservectl explain GET http://shop.example.com/api/users?x=1
  pyservectl explain GET /api/users -H 'Host: shop.example.com'
  pyservectl explain GET /admin -H 'X-Forwarded-For: 192.0.2.7'
  pyservectl explain GET https://shop.example.com/ --node n1 -o json`,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			request.Method, request.Url = args[0], args[1]
			return s.withClient(cmd, func(ctx context.Context, c *client) error {
				return explain(ctx, s.output, c, request, cmd.OutOrStdout())
			})
		},
	}
	f := cmd.Flags()
	f.StringArrayVarP(&request.Headers, "header", "H", nil, `request header, as "Name: value"; can be repeated`)
	f.StringVar(&request.Node, "node", "", "evaluate the request on this `NODE` (default any serving node)")
	s.completeFlag(cmd, "node", nodeNames)
	return cmd
}

func explain(ctx context.Context, f format, c *client, request *operatorv1.ExplainRequest, out io.Writer) error {
	m, err := c.Explain(ctx, request)
	if err != nil {
		return rpcError(err)
	}
	e := explainOf(m)
	if err := printExplain(f, out, e); err != nil {
		return err
	}
	if e.Route == "" && e.Status != http.StatusPermanentRedirect {
		return errNo
	}
	return nil
}

func explainOf(m *operatorv1.ExplainResponse) explainOutput {
	e := explainOutput{
		Route: m.GetRoute(), Backends: []string{}, Reason: m.GetReason(), Status: m.GetStatus(), Node: m.GetNode(), Revision: m.GetRevision(),
		Policies: orEmpty(m.GetPolicies()), Part: m.GetPart(), Listener: m.GetListener(),
	}
	if f := m.GetForward(); f != nil {
		e.Forward = &forwardOutput{f.GetMethod(), f.GetPath(), f.GetHost(), orEmpty(f.GetHeaders())}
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

func printExplain(f format, out io.Writer, e explainOutput) error {
	switch {
	case f.structured():
		return f.print(out, e)
	case f == "name":
		if e.Route != "" {
			fmt.Fprintln(out, printable(e.Route))
		}
		return nil
	}
	line := fieldPrinter(out)
	if e.Listener != config.MainListener {
		line("listener", e.Listener)
	}
	line("route", e.Route)
	line("reason", e.Reason)
	if r := e.Forward; r != nil {
		line("forward", fmt.Sprintf("%s %s, Host: %s", r.Method, r.Path, r.Host))
		if f.wide() {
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
