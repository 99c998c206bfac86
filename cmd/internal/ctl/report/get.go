package report

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// NotFoundError is returned if no object has a requested name. The exit code is 1.
type NotFoundError struct{ kind, name, reason string }

func (e NotFoundError) Error() string {
	return strings.TrimSuffix(fmt.Sprintf("%s %q not found: %s", e.kind, e.name, output.Printable(e.reason)), ": ")
}

// selectByName returns the items that match any of names, or all items if names is empty.
func selectByName[T any](kind string, items []T, names []string, has func(T, string) bool) ([]T, error) {
	if len(names) == 0 {
		return items, nil
	}
	for _, name := range names {
		if !slices.ContainsFunc(items, func(item T) bool { return has(item, name) }) {
			return nil, NotFoundError{kind: kind, name: name}
		}
	}
	return slices.DeleteFunc(items, func(item T) bool {
		return !slices.ContainsFunc(names, func(name string) bool { return has(item, name) })
	}), nil
}

// GetConfig returns the config of a revision; 0 selects the active revision.
func GetConfig(ctx context.Context, c *client.Conn, wanted uint64) (output.View, error) {
	var document bytes.Buffer
	var revision uint64
	var digest string
	stream, err := c.GetConfig(ctx, &operatorv1.GetConfigRequest{Revision: wanted})
	err = client.ReceiveAll(stream, err, func(m *operatorv1.GetConfigResponse) {
		if m.GetRevision() > 0 {
			revision, digest = m.GetRevision(), m.GetDigest()
		}
		document.Write(m.GetData())
	})
	if err != nil {
		return output.View{}, err
	}
	if revision == 0 {
		return output.View{}, errors.New("no config has been applied yet")
	}
	return output.View{
		Value: map[string]any{"revision": revision, "digest": digest, "document": document.String()},
		Names: []string{strconv.FormatUint(revision, 10)},
		Table: func(out io.Writer) error {
			_, err := terminal.Verbatim(out).Write(document.Bytes())
			return err
		},
	}, nil
}

type routeOutput struct {
	Name         string   `json:"name"`
	Path         string   `json:"path"`
	Match        string   `json:"match"`
	Hosts        []string `json:"hosts"`
	StripPath    bool     `json:"strip_path"`
	PreserveHost bool     `json:"preserve_host"`
	Backends     []string `json:"backends"`
	// Response describes the response that the proxy generates for the route. It is empty if the route has
	// backends.
	Response string `json:"answer"`
	// Conditions are the route's match conditions other than host and path.
	Conditions []string `json:"conditions"`
	// Team is empty for routes defined in the cluster's config.
	Team string `json:"team"`
	// Protocol is "http" or "tcp". Listen is the configured address of a TCP route.
	Protocol string `json:"protocol"`
	Listen   string `json:"listen"`
}

func GetRoutes(ctx context.Context, f output.Format, c *client.Conn, names []string) (output.View, error) {
	routes := []routeOutput{}
	stream, err := c.ListRoutes(ctx, &operatorv1.ListRoutesRequest{})
	err = client.ReceiveAll(stream, err, func(m *operatorv1.ListRoutesResponse) {
		for _, r := range m.GetRoutes() {
			routes = append(routes, routeOutput{
				r.GetName(), r.GetPath(), r.GetMatch(), output.OrEmpty(r.GetHosts()), r.GetStripPath(),
				r.GetPreserveHost(), output.OrEmpty(r.GetBackends()),
				r.GetAnswer(), output.OrEmpty(r.GetConditions()), r.GetTeam(), cmp.Or(r.GetProtocol(), "http"), r.GetListen(),
			})
		}
	})
	if err != nil {
		return output.View{}, err
	}
	routes, err = selectByName("route", routes, names, func(r routeOutput, name string) bool {
		return r.Name == name || r.Path == name || r.Name == r.Team+"/"+name
	})
	head := "NAME PATH MATCH HOSTS CONDITIONS STRIPS KEEPS-HOST BACKENDS" +
		teamColumn(routes, func(r routeOutput) string { return r.Team })
	return output.List("routes", routes, func(r routeOutput) string { return r.Name }, head, func(r routeOutput) []string {
		return []string{
			r.Name, cmp.Or(r.Path, r.Listen), r.Match, strings.Join(r.Hosts, ","), strings.Join(r.Conditions, " "),
			output.YesNo(r.StripPath), output.YesNo(r.PreserveHost), cmp.Or(r.Response, output.JoinList(r.Backends, f.Wide())), r.Team,
		}
	}), err
}

type Backend struct {
	Route   string            `json:"route"`
	Part    uint32            `json:"part"` // position in the route's split, or 0 without a split
	Address string            `json:"address"`
	State   string            `json:"state"`
	Reason  string            `json:"reason"`
	Since   string            `json:"since"`
	Weight  uint32            `json:"weight"`
	Nodes   map[string]string `json:"nodes,omitempty"`
	// FailOpen is set if the backend is unhealthy but still used, because too few backends are healthy.
	FailOpen  bool       `json:"fail_open"`
	Endpoints []Endpoint `json:"endpoints"`

	since time.Time
}

func (b Backend) reasonColumn() string {
	reason := b.Reason
	if b.FailOpen {
		reason += "; still used: too few backends are healthy"
	}
	if len(b.Nodes) > 0 {
		reason += "; nodes differ (-o json)"
	}
	return strings.TrimPrefix(reason, "; ")
}

func ListBackends(ctx context.Context, c *client.Conn) ([]Backend, error) {
	backends := []Backend{}
	stream, err := c.ListBackends(ctx, &operatorv1.ListBackendsRequest{})
	err = client.ReceiveAll(stream, err, func(m *operatorv1.ListBackendsResponse) {
		for _, b := range m.GetBackends() {
			row := Backend{
				Route: b.GetRoute(), Part: b.GetPart(), Address: b.GetAddress(), State: b.GetState(),
				Reason: b.GetReason(), Weight: b.GetWeight(), Nodes: b.GetNodes(),
				FailOpen: b.GetFailOpen(),
			}
			if b.GetSince() != nil {
				row.since = b.GetSince().AsTime()
				row.Since = row.since.Format(time.RFC3339)
			}
			row.Endpoints = endpointsOf(b, row)
			backends = append(backends, row)
		}
	})
	return backends, err
}

func GetBackends(ctx context.Context, f output.Format, c *client.Conn, names []string) (output.View, error) {
	backends, err := ListBackends(ctx, c)
	if err != nil {
		return output.View{}, err
	}
	backends, err = selectByName("backend", backends, names, Backend.has)
	return output.View{
		Value: map[string]any{"backends": backends},
		Names: output.NamesOf(backends, func(b Backend) string { return b.Address }),
		Table: func(out io.Writer) error {
			var rows [][]string
			for _, b := range backends {
				route := cmp.Or(b.Route, "-") // a drained backend that is no longer in the config
				if b.Part > 0 {
					route = fmt.Sprintf("%s (part %d)", route, b.Part)
				}
				rows = append(rows, []string{route, b.Address, fmt.Sprint(b.Weight), b.State, output.Age(b.since), b.reasonColumn()})
				rows = append(rows, b.endpointRows(f.Wide())...)
			}
			return output.Table(out, strings.Fields("ROUTE ADDRESS WEIGHT STATE AGE REASON"), rows)
		},
	}, err
}

func GetNodes(ctx context.Context, f output.Format, c *client.Conn, names []string, all bool) (output.View, error) {
	// A node requested by name is shown even if it disconnected long ago.
	m, err := c.GetStatus(ctx, &operatorv1.GetStatusRequest{All: all || len(names) > 0})
	if err != nil {
		return output.View{}, client.RPCError(err)
	}
	nodes, err := selectByName("node", StatusOf(m).Nodes, names, func(n nodeStatus, name string) bool { return n.Name == name })
	return output.View{
		Value: map[string]any{"nodes": nodes},
		Names: output.NamesOf(nodes, func(n nodeStatus) string { return n.Name }),
		Table: func(out io.Writer) error { return nodeTable(f, out, nodes) },
	}, err
}

// controlOutput is the JSON form of a control node.
type controlOutput struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	Role    string `json:"role"`
	Version string `json:"version"`
	// Reachable and Lag are reported by the leader. Lag is the number of log entries by which the control node
	// trails the leader.
	Reachable bool   `json:"reachable"`
	Lag       uint64 `json:"lag"`
	Voter     bool   `json:"voter"`
	Gossip    string `json:"gossip"`
	// CommandVersion is the highest store command version that the control node supports.
	CommandVersion uint32 `json:"command_version"`
	// Fault is why a running control node does not store changes.
	Fault string `json:"fault,omitempty"`
}

func GetControls(ctx context.Context, f output.Format, c *client.Conn, names []string) (output.View, error) {
	m, err := c.ListControls(ctx, &operatorv1.ListControlsRequest{})
	if err != nil {
		return output.View{}, client.RPCError(err)
	}
	controls := []controlOutput{}
	for _, c := range m.GetControls() {
		controls = append(controls, controlOutput{
			c.GetName(), c.GetAddress(), c.GetRole(), c.GetVersion(), c.GetReachable(), c.GetLag(), c.GetVoter(), c.GetGossip(),
			c.GetCommandVersion(), c.GetFault(),
		})
	}
	controls, err = selectByName("control", controls, names, func(c controlOutput, name string) bool { return c.Name == name })
	head := "NAME ADDRESS ROLE REACHABLE LAG GOSSIP VERSION" + f.IfWide(" COMMANDS", "")
	return output.List("controls", controls, func(c controlOutput) string { return c.Name }, head, controlOutput.row), err
}

func (c controlOutput) row() []string {
	reachable, lag, commands := output.YesNo(c.Reachable), fmt.Sprint(c.Lag), ""
	if c.Role == "" { // reported by a node, which has probed only the control node it is connected to
		lag = ""
		if !c.Reachable {
			reachable = ""
		}
	}
	if c.CommandVersion > 0 { // older control nodes do not report it
		commands = fmt.Sprint(c.CommandVersion)
	}
	return []string{c.Name, c.Address, c.Role, reachable, lag, c.Gossip, c.Version, commands}
}
