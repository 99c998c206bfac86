package main

import (
	"context"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/spf13/cobra"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// statusOutput is the JSON output of status.
type statusOutput struct {
	Revision  uint64       `json:"revision"`
	Digest    string       `json:"digest"`
	Converged bool         `json:"converged"`
	Nodes     []nodeOutput `json:"nodes"`
	// Notes are warnings from the responding control node.
	Notes []string `json:"notes,omitempty"`
	// ClusterVersion is the store command version supported by all control nodes, or 0 if a node responded.
	ClusterVersion uint32 `json:"cluster_version,omitempty"`
	// Cluster is the cluster's name, or empty if it has none.
	Cluster  string          `json:"cluster"`
	Problems []statusProblem `json:"problems"`
}

type nodeOutput struct {
	Name     string `json:"name"`
	State    string `json:"state"`
	Revision uint64 `json:"revision"`
	Digest   string `json:"digest"`
	Listen   string `json:"listen"`
	Gossip   string `json:"gossip"`
	Note     string `json:"note"`
	Since    string `json:"since"`
	Version  string `json:"version"`
	// Listeners holds all listen addresses; Listen is the first.
	Listeners []listenerAddress `json:"listeners"`

	since time.Time
}

type listenerAddress struct {
	Name   string `json:"name"`
	Listen string `json:"listen"`
	TLS    bool   `json:"tls"`
}

func statusOf(m *operatorv1.GetStatusResponse) statusOutput {
	out := statusOutput{
		Revision: m.GetRevision(), Digest: m.GetDigest(), Converged: m.GetConverged(), Nodes: []nodeOutput{},
		Notes: slices.Clone(m.GetNotes()), ClusterVersion: m.GetClusterVersion(), Problems: []statusProblem{},
	}
	for _, n := range m.GetNodes() {
		row := nodeOutput{
			Name: n.GetName(), State: n.GetState(), Revision: n.GetRevision(), Digest: n.GetDigest(), Listen: n.GetListen(),
			Gossip: n.GetGossip(), Note: n.GetNote(), Version: n.GetVersion(), Listeners: []listenerAddress{},
		}
		for _, l := range n.GetListeners() {
			row.Listeners = append(row.Listeners, listenerAddress{l.GetName(), l.GetListen(), l.GetTls()})
		}
		if n.GetSince() != nil {
			row.since = n.GetSince().AsTime()
			row.Since = row.since.Format(time.RFC3339)
		}
		out.Nodes = append(out.Nodes, row)
	}
	return out
}

func newStatusCommand(s *settings) *cobra.Command {
	var watch, all, strict bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the state of each node and the cluster's problems",
		Long: `Show the state of each node, as the control node and gossip report it, and the cluster's problems:
no leader, a failed or expiring certificate, a route without a healthy backend, or a route in
maintenance.

Exit code 0 means that the cluster has converged: every node serves the active revision. Exit code 1
means that it has not or, with --strict, that there are problems.

Nodes that have been disconnected for longer than the control node's --forget-after, by default an
hour, are shown only with --all. They can reconnect at any time.`,
		Example: `  pyservectl status
  pyservectl status -w
  pyservectl status --strict -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if watch {
				return s.watchStatus(cmd, strict)
			}
			return s.status(cmd, all, strict)
		},
	}
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "keep watching until interrupted")
	cmd.Flags().BoolVar(&all, "all", false, "also show nodes that disconnected long ago")
	cmd.Flags().BoolVar(&strict, "strict", false, "also exit with code 1 if there are problems")
	cmd.MarkFlagsMutuallyExclusive("watch", "all")
	return cmd
}

func (s *settings) status(cmd *cobra.Command, all, strict bool) error {
	return s.withClient(cmd, func(ctx context.Context, c *client) error {
		m, err := c.GetStatus(ctx, &operatorv1.GetStatusRequest{All: all})
		if err != nil {
			return rpcError(err)
		}
		status := statusOf(m)
		status.addProblems(ctx, c)
		if err := printStatus(s.output, cmd.OutOrStdout(), status); err != nil {
			return err
		}
		return status.exitError(strict)
	})
}

// exitError returns errNo if the status calls for exit code 1.
func (o *statusOutput) exitError(strict bool) error {
	if o == nil || !o.Converged || strict && len(o.Problems) > 0 {
		return errNo
	}
	return nil
}

// watchStatus prints each new status until interrupted. The last status determines the exit code. --timeout
// applies to connecting and to each problem check.
func (s *settings) watchStatus(cmd *cobra.Command, strict bool) error {
	defer endWithReader(cmd)()
	var last *statusOutput
	out := cmd.OutOrStdout()
	err := s.dialer.keepConnected(cmd.Context(), cmd.ErrOrStderr(), func(c *client) error {
		return followStatus(cmd.Context(), c, s.dialer.timeout, func(status statusOutput) error {
			s.output.startScreen(out, last == nil)
			last = &status
			return printStatus(s.output, out, status)
		})
	})
	if err != nil {
		return err
	}
	return last.exitError(strict)
}

// problemInterval is how often status -w checks for problems, which the stream does not announce.
const problemInterval = 2 * time.Second

// followStatus calls show with the initial status and after each change, until ctx is done.
// timeout bounds each problem check.
func followStatus(ctx context.Context, c operatorv1.OperatorClient, timeout time.Duration, show func(statusOutput) error) error {
	var receiver sync.WaitGroup
	defer receiver.Wait()
	streaming, stop := context.WithCancel(ctx)
	defer stop()
	stream, err := c.WatchStatus(streaming, &operatorv1.GetStatusRequest{})
	if err != nil {
		return followError(err)
	}
	// updates holds only the newest status, so that slow checks do not build up a backlog.
	updates, failed := make(chan *operatorv1.GetStatusResponse, 1), make(chan error, 1)
	receiver.Go(func() {
		for {
			m, err := stream.Recv()
			if err != nil {
				failed <- err
				return
			}
			select {
			case <-updates:
			default:
			}
			updates <- m
		}
	})
	var (
		latest  *operatorv1.GetStatusResponse
		shown   statusOutput
		recheck <-chan time.Time
	)
	for {
		select {
		case latest = <-updates:
		case <-recheck:
		case err := <-failed:
			if ctx.Err() != nil {
				return nil
			}
			return followError(err)
		}
		status := statusOf(latest)
		checking, cancel := context.WithTimeout(ctx, timeout)
		status.addProblems(checking, c)
		cancel()
		if ctx.Err() != nil {
			return nil
		}
		if !reflect.DeepEqual(status, shown) {
			if err := show(status); err != nil {
				return err
			}
		}
		shown, recheck = status, time.After(problemInterval)
	}
}

func printStatus(f format, out io.Writer, status statusOutput) error {
	return f.show(out, view{
		value: status,
		names: namesOf(status.Nodes, func(n nodeOutput) string { return n.Name }),
		text:  func(out io.Writer) error { return statusTable(f, out, status) },
	})
}

func statusTable(f format, out io.Writer, status statusOutput) error {
	if len(status.Nodes) > 0 {
		if err := nodeTable(f, out, status.Nodes); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	p := newPainter(out)
	for _, note := range append(slices.Clone(status.Notes), disconnectedHint(status)...) {
		if _, err := fmt.Fprintln(out, p.paint(yellow, note)); err != nil {
			return err
		}
	}
	for _, problem := range status.Problems {
		if _, err := fmt.Fprintf(out, "%s %s\n", p.paint(red, "problem ("+problem.Kind+"):"), printable(problem.Message)); err != nil {
			return err
		}
	}
	summary := statusSummary(status, p)
	if len(status.Problems) > 0 {
		summary += "; " + p.paint(red, "see the problems above")
	}
	_, err := fmt.Fprintln(out, summary)
	return err
}

// nodeColumns are the columns of the table. JSON and YAML have every field of nodeOutput.
var nodeColumns = []struct {
	head string
	wide bool // only with -o wide
	text func(n nodeOutput) string
}{
	{"NAME", false, func(n nodeOutput) string { return n.Name }},
	{"STATE", false, func(n nodeOutput) string { return n.State }},
	{"REVISION", false, nodeOutput.revision},
	{"DIGEST", true, func(n nodeOutput) string { return short(n.Digest) }},
	{"LISTEN", false, func(n nodeOutput) string { return n.Listen }},
	{"GOSSIP", false, func(n nodeOutput) string { return n.Gossip }},
	{"AGE", false, func(n nodeOutput) string { return age(n.since) }},
	{"VERSION", true, func(n nodeOutput) string { return n.Version }},
	{"NOTE", false, func(n nodeOutput) string { return n.Note }},
}

// revision returns "" if the node has not connected since the control node started.
func (n nodeOutput) revision() string {
	if n.Revision == 0 && (n.State == "disconnected" || n.State == "left") {
		return ""
	}
	return strconv.FormatUint(n.Revision, 10)
}

func nodeTable(f format, out io.Writer, nodes []nodeOutput) error {
	var head []string
	rows := make([][]string, len(nodes))
	for _, column := range nodeColumns {
		if column.wide && !f.wide() {
			continue
		}
		head = append(head, column.head)
		for i, n := range nodes {
			rows[i] = append(rows[i], column.text(n))
		}
	}
	return table(out, head, rows)
}

// disconnectedHint returns advice about disconnected nodes, which keep the cluster from converging.
func disconnectedHint(status statusOutput) []string {
	var names []string
	for _, n := range status.Nodes {
		if n.State == "disconnected" {
			names = append(names, printable(n.Name))
		}
	}
	switch {
	case status.Converged || len(names) == 0:
		return nil
	case len(names) == 1:
		return []string{fmt.Sprintf("%s is disconnected: start it or check its log; to remove it permanently: pyservectl node revoke %[1]s", names[0])}
	}
	return []string{fmt.Sprintf("%d nodes are disconnected: start them or check their logs; to remove one permanently: pyservectl node revoke NAME", len(names))}
}

func statusSummary(status statusOutput, p painter) string {
	switch {
	case status.Revision == 0:
		return p.paint(yellow, "nothing was applied yet: pyservectl apply FILE")
	case status.Converged:
		return fmt.Sprintf("revision %d (%s): %s", status.Revision, short(status.Digest), p.paint(green, "converged, every node serves it"))
	case !slices.ContainsFunc(status.Nodes, func(n nodeOutput) bool { return n.State != "left" }):
		return fmt.Sprintf("revision %d (%s): %s", status.Revision, short(status.Digest), p.paint(yellow, "no node is available to serve it"))
	}
	return fmt.Sprintf("revision %d (%s): %s", status.Revision, short(status.Digest), p.paint(yellow, "not converged, not every node serves it"))
}
