package main

import (
	"context"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// certificateNames returns the host names of all certificates, for shell completion.
func certificateNames(ctx context.Context, c *client.Conn) (names []string, err error) {
	all, err := report.ListCertificates(ctx, c)
	for _, c := range all {
		names = append(names, c.Names...)
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// completionTimeout bounds shell completion.
const completionTimeout = 2 * time.Second

// completion returns the possible values of an argument or flag.
type completion func(ctx context.Context, c *client.Conn) ([]string, error)

func nodeNames(ctx context.Context, c *client.Conn) (names []string, err error) {
	m, err := c.GetStatus(ctx, &operatorv1.GetStatusRequest{})
	for _, n := range m.GetNodes() {
		names = append(names, n.GetName())
	}
	return names, err
}

func controlNames(ctx context.Context, c *client.Conn) (names []string, err error) {
	m, err := c.ListControls(ctx, &operatorv1.ListControlsRequest{})
	for _, control := range m.GetControls() {
		names = append(names, control.GetName())
	}
	return names, err
}

func teamNames(ctx context.Context, c *client.Conn) (names []string, err error) {
	m, err := c.ListTeams(ctx, &operatorv1.ListTeamsRequest{})
	for _, team := range m.GetTeams() {
		names = append(names, team.GetName())
	}
	return names, err
}

func listenerNames(ctx context.Context, c *client.Conn) (names []string, err error) {
	m, err := c.GetStatus(ctx, &operatorv1.GetStatusRequest{})
	for _, l := range report.ListenersOf(report.StatusOf(m).Nodes) {
		names = append(names, l.Name)
	}
	return names, err
}

func routeNames(ctx context.Context, c *client.Conn) (names []string, err error) {
	stream, err := c.ListRoutes(ctx, &operatorv1.ListRoutesRequest{})
	return names, client.ReceiveAll(stream, err, func(m *operatorv1.ListRoutesResponse) {
		for _, r := range m.GetRoutes() {
			names = append(names, r.GetName())
		}
	})
}

func backendAddresses(ctx context.Context, c *client.Conn) (addresses []string, err error) {
	seen := map[string]bool{}
	stream, err := c.ListBackends(ctx, &operatorv1.ListBackendsRequest{})
	return addresses, client.ReceiveAll(stream, err, func(m *operatorv1.ListBackendsResponse) {
		for _, b := range m.GetBackends() {
			if !seen[b.GetAddress()] {
				seen[b.GetAddress()] = true
				addresses = append(addresses, b.GetAddress())
			}
		}
	})
}

// revisions returns the rollback targets, newest first, with their messages.
func revisions(ctx context.Context, c *client.Conn) (numbers []string, err error) {
	stream, err := c.ListRevisions(ctx, &operatorv1.ListRevisionsRequest{})
	return numbers, client.ReceiveAll(stream, err, func(m *operatorv1.ListRevisionsResponse) {
		for _, r := range m.GetRevisions() {
			if r.GetWhole() {
				numbers = append(numbers, cobra.CompletionWithDesc(strconv.FormatUint(r.GetRevision(), 10),
					output.Printable(r.GetMessage())))
			}
		}
	})
}

// completeOne completes a command's only argument.
func (s *settings) completeOne(list completion) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return s.complete(cmd, list)
	}
}

// completeMany completes each of a command's arguments.
func (s *settings) completeMany(list completion) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		return s.complete(cmd, list)
	}
}

func (s *settings) completeFlag(cmd *cobra.Command, flag string, list completion) {
	if err := cmd.RegisterFlagCompletionFunc(flag, s.completeMany(list)); err != nil {
		panic(err) // internal error: the flag does not exist
	}
}

// complete fetches completions from the cluster. It fails silently.
func (s *settings) complete(cmd *cobra.Command, list completion) ([]string, cobra.ShellCompDirective) {
	parent := cmd.Context()
	if parent == nil {
		parent = context.Background()
	}
	s.dialer.ReadOnly = true // nodes can list names too
	ctx, cancel := context.WithTimeout(parent, completionTimeout)
	defer cancel()
	c, err := s.dialer.Connect(ctx, io.Discard)
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	defer c.Close()
	names, err := list(ctx, c)
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return names, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
}
