package report

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Status is the JSON output of status.
type Status struct {
	Revision  uint64       `json:"revision"`
	Digest    string       `json:"digest"`
	Converged bool         `json:"converged"`
	Nodes     []nodeStatus `json:"nodes"`
	// Notes are warnings from the responding control node.
	Notes []string `json:"notes,omitempty"`
	// ClusterVersion is the store command version supported by all control nodes, or 0 if the status came from a
	// node rather than a control node.
	ClusterVersion uint32 `json:"cluster_version,omitempty"`
	// Cluster is the cluster's name, or empty if it has none.
	Cluster  string          `json:"cluster"`
	Problems []statusProblem `json:"problems"`
	// Notices are findings that may be intended. They do not affect the exit code.
	Notices []statusProblem `json:"notices"`
	// Incidents groups the problems and notices by cause.
	Incidents []Incident `json:"incidents"`

	source *operatorv1.GetStatusResponse
}

type nodeStatus struct {
	Name     string               `json:"name"`
	State    operatorv1.NodeState `json:"state"`
	Revision uint64               `json:"revision"`
	Digest   string               `json:"digest"`
	Listen   string               `json:"listen"`
	Gossip   string               `json:"gossip"`
	Note     string               `json:"note"`
	Since    string               `json:"since"`
	Version  string               `json:"version"`
	// Listeners holds all of the node's listen addresses. The Listen field holds only the first.
	Listeners []listenerAddress `json:"listeners"`
	// Address is Listen with the node's own address instead of a wildcard, if that is known.
	Address       string `json:"address"`
	Host          string `json:"host"`
	GossipAddress string `json:"gossip_address"`

	since time.Time
}

type listenerAddress struct {
	Name    string `json:"name"`
	Listen  string `json:"listen"`
	TLS     bool   `json:"tls"`
	Address string `json:"address"`
}

func StatusOf(m *operatorv1.GetStatusResponse) Status {
	out := Status{
		Revision: m.GetRevision(), Digest: m.GetDigest(), Converged: m.GetConverged(), Nodes: []nodeStatus{},
		Notes: slices.Clone(m.GetNotes()), ClusterVersion: m.GetClusterVersion(),
		Cluster: m.GetCluster(), Problems: []statusProblem{}, Notices: []statusProblem{},
		Incidents: []Incident{}, source: m,
	}
	for _, n := range m.GetNodes() {
		row := nodeStatus{
			Name: n.GetName(), State: n.NodeState(), Revision: n.GetRevision(), Digest: n.GetDigest(), Listen: n.GetListen(),
			Gossip: n.GetGossip(), Note: n.GetNote(), Version: n.GetVersion(), Listeners: []listenerAddress{},
			Address: withHost(n.GetListen(), n.GetHost()), Host: n.GetHost(), GossipAddress: n.GetGossipAddress(),
		}
		for _, l := range n.GetListeners() {
			row.Listeners = append(row.Listeners,
				listenerAddress{l.GetName(), l.GetListen(), l.GetTls(), withHost(l.GetListen(), n.GetHost())})
		}
		if n.GetSince() != nil {
			row.since = n.GetSince().AsTime()
			row.Since = row.since.Format(time.RFC3339)
		}
		out.Nodes = append(out.Nodes, row)
	}
	return out
}

// withHost replaces the wildcard in a listen address with host, unless that is empty.
func withHost(listen, host string) string {
	if a, err := netip.ParseAddrPort(listen); err == nil && a.Addr().IsUnspecified() && host != "" {
		return net.JoinHostPort(host, strconv.Itoa(int(a.Port())))
	}
	return listen
}

// ExitError returns ErrNegative if the status should result in exit code 1.
func (o *Status) ExitError(strict bool) error {
	if o == nil || !o.Converged || strict && len(o.Problems) > 0 {
		return ErrNegative
	}
	return nil
}

// problemInterval is how often status -w checks for problems, which the stream does not announce.
const problemInterval = 2 * time.Second

// FollowStatus calls show with the initial status and after each change, until ctx is done.
// timeout bounds each problem check.
func FollowStatus(ctx context.Context, c operatorv1.OperatorClient, timeout time.Duration, show func(Status) error) error {
	var receiver sync.WaitGroup
	defer receiver.Wait()
	streaming, stop := context.WithCancel(ctx)
	defer stop()
	stream, err := c.WatchStatus(streaming, &operatorv1.GetStatusRequest{})
	if err != nil {
		return client.FollowError(err)
	}
	// updates holds only the newest status, so that slow problem checks do not cause a backlog.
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
		shown   Status
		recheck <-chan time.Time
		checker Checker
	)
	for {
		select {
		case latest = <-updates:
		case <-recheck:
		case err := <-failed:
			if ctx.Err() != nil {
				return nil
			}
			return client.FollowError(err)
		}
		status := StatusOf(latest)
		checking, cancel := context.WithTimeout(ctx, timeout)
		status.addProblems(checking, c, &checker)
		status.source = nil // not part of the comparison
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

func PrintStatus(f output.Format, out io.Writer, status Status) error {
	return f.Show(out, output.View{
		Value: status,
		Names: output.NamesOf(status.Nodes, func(n nodeStatus) string { return n.Name }),
		Table: func(out io.Writer) error { return statusTable(f, out, status) },
	})
}

func statusTable(f output.Format, out io.Writer, status Status) error {
	var above, below strings.Builder
	if status.Cluster != "" {
		fmt.Fprintf(&above, "cluster: %s\n\n", output.Printable(status.Cluster))
	}

	p := output.NewPainter(out)
	for _, note := range status.Notes {
		fmt.Fprintln(&below, p.Paint(output.Yellow, note))
	}
	incidents := slices.DeleteFunc(slices.Clone(status.Incidents), Incident.isRedundant)
	for _, incident := range incidents {
		incident.print(&below, p)
		fmt.Fprintln(&below)
	}
	summary := statusSummary(status, p)
	if len(status.Problems) > 0 {
		summary += "; " + p.Paint(output.Red, "see the problems above")
	}
	fmt.Fprintln(&below, summary)

	nodes := status.Nodes
	if rows := terminal.Rows(out); rows > 0 && len(incidents) > 0 && !f.Wide() {
		nodes = fitNodes(f, nodes, terminal.Width(out), rows-terminal.Height(out, above.String()+below.String()))
	}
	fmt.Fprint(out, above.String())
	if err := printNodes(f, out, nodes, len(status.Nodes)); err != nil {
		return err
	}
	_, err := io.WriteString(out, below.String())
	return err
}

// fitNodes returns the nodes whose table fits in a part of a terminal, preferring those that are not ready.
func fitNodes(f output.Format, all []nodeStatus, width, rows int) []nodeStatus {
	fits := func(nodes []nodeStatus) bool {
		var table strings.Builder
		err := printNodes(f, terminal.Fixed(&table, width), nodes, len(all))
		return err == nil && strings.Count(table.String(), "\n") <= rows
	}
	if len(all) <= 1 || fits(all) {
		return all
	}

	var ready, others []nodeStatus
	for _, n := range all {
		if n.State == operatorv1.NodeReady {
			ready = append(ready, n)
		} else {
			others = append(others, n)
		}
	}
	sorted, n := append(others, ready...), 1
	for n < len(all)-1 && fits(sorted[:n+1]) {
		n++
	}
	return sorted[:n]
}

// printNodes prints some of a cluster's nodes, and counts the rest.
func printNodes(f output.Format, out io.Writer, nodes []nodeStatus, total int) error {
	if len(nodes) == 0 {
		return nil
	}
	if err := nodeTable(f, out, nodes); err != nil {
		return err
	}
	if total > len(nodes) {
		fmt.Fprintf(out, "and %d more; see pyservectl get nodes\n", total-len(nodes))
	}
	_, err := fmt.Fprintln(out)
	return err
}

// nodeColumns are the columns of the node table. JSON and YAML include every field of nodeStatus.
var nodeColumns = []struct {
	head string
	wide bool // shown only with -o wide
	text func(n nodeStatus) string
}{
	{"NAME", false, func(n nodeStatus) string { return n.Name }},
	{"STATE", false, func(n nodeStatus) string { return string(n.State) }},
	{"REVISION", false, nodeStatus.revision},
	{"DIGEST", true, func(n nodeStatus) string { return output.ShortDigest(n.Digest) }},
	{"LISTEN", false, nodeStatus.listen},
	{"GOSSIP", false, func(n nodeStatus) string { return n.Gossip }},
	{"AGE", false, func(n nodeStatus) string { return output.Age(n.since) }},
	{"VERSION", true, func(n nodeStatus) string { return n.Version }},
	{"NOTE", false, func(n nodeStatus) string { return n.Note }},
}

// listen keeps the wildcard of a node on its control node's machine, where Address would suggest a loopback listener.
func (n nodeStatus) listen() string {
	if host, err := netip.ParseAddr(n.Host); err == nil && host.IsLoopback() {
		return n.Listen
	}
	return n.Address
}

// revision formats the node's revision. It returns "" if the node has not connected since the control node
// started.
func (n nodeStatus) revision() string {
	if n.Revision == 0 && n.State.IsOffline() {
		return ""
	}
	return strconv.FormatUint(n.Revision, 10)
}

func nodeTable(f output.Format, out io.Writer, nodes []nodeStatus) error {
	var head []string
	rows := make([][]string, len(nodes))
	for _, column := range nodeColumns {
		if column.wide && !f.Wide() {
			continue
		}
		head = append(head, column.head)
		for i, n := range nodes {
			rows[i] = append(rows[i], column.text(n))
		}
	}
	return output.Table(out, head, rows)
}

func statusSummary(status Status, p output.Painter) string {
	switch {
	case status.Revision == 0:
		return p.Paint(output.Yellow, "no config has been applied yet: run pyservectl apply FILE")
	case status.Converged:
		return fmt.Sprintf("revision %d (%s): %s", status.Revision, output.ShortDigest(status.Digest),
			p.Paint(output.Green, "converged, served by every node"))
	case !slices.ContainsFunc(status.Nodes, func(n nodeStatus) bool { return n.State != operatorv1.NodeLeft }):
		return fmt.Sprintf("revision %d (%s): %s", status.Revision, output.ShortDigest(status.Digest),
			p.Paint(output.Yellow, "no node is available"))
	}
	return fmt.Sprintf("revision %d (%s): %s", status.Revision, output.ShortDigest(status.Digest),
		p.Paint(output.Yellow, "not converged, not served by every node"))
}
