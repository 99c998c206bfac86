package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

type routeOutput struct {
	Name         string   `json:"name"`
	Path         string   `json:"path"`
	Match        string   `json:"match"`
	Hosts        []string `json:"hosts"`
	StripPath    bool     `json:"strip_path"`
	PreserveHost bool     `json:"preserve_host"`
	Backends     []string `json:"backends"`
	// Response describes the proxy's response. It is empty if the route has backends.
	Response string `json:"answer"`
	// Conditions are what the route matches besides host and path.
	Conditions []string `json:"conditions"`
}

func getRoutes(ctx context.Context, f format, c *client, names []string) (view, error) {
	routes := []routeOutput{}
	stream, err := c.ListRoutes(ctx, &operatorv1.ListRoutesRequest{})
	err = receiveAll(stream, err, func(m *operatorv1.ListRoutesResponse) {
		for _, r := range m.GetRoutes() {
			routes = append(routes, routeOutput{
				r.GetName(), r.GetPath(), r.GetMatch(), orEmpty(r.GetHosts()), r.GetStripPath(), r.GetPreserveHost(), orEmpty(r.GetBackends()),
				r.GetAnswer(), orEmpty(r.GetConditions()),
			})
		}
	})
	if err != nil {
		return view{}, err
	}
	routes, err = selectByName("route", routes, names, func(r routeOutput, name string) bool { return r.Name == name || r.Path == name })
	if err != nil {
		return view{}, err
	}
	v := view{value: map[string]any{"routes": routes}}
	var rows [][]string
	for _, r := range routes {
		v.names = append(v.names, r.Name)
		row := []string{r.Name, r.Path, r.Match, strings.Join(r.Hosts, ","), strings.Join(r.Conditions, " "), yesNo(r.StripPath), yesNo(r.PreserveHost), joinList(r.Backends, f.wide())}
		if r.Response != "" {
			row[len(row)-1] = r.Response
		}
		rows = append(rows, row)
	}
	v.text = func(out io.Writer) error {
		return table(out, []string{"NAME", "PATH", "MATCH", "HOSTS", "CONDITIONS", "STRIPS", "KEEPS-HOST", "BACKENDS"}, rows)
	}
	return v, nil
}

func orEmpty(list []string) []string {
	if list == nil {
		return []string{}
	}
	return list
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// joinList joins a list with commas. Unless all is set, it shortens a long list.
func joinList(list []string, all bool) string {
	const few = 3
	if all || len(list) <= few {
		return strings.Join(list, ",")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:few], ","), len(list)-few)
}

type backendOutput struct {
	Route   string            `json:"route"`
	Part    uint32            `json:"part"` // position in the route's split, or 0 without a split
	Address string            `json:"address"`
	State   string            `json:"state"`
	Reason  string            `json:"reason"`
	Since   string            `json:"since"`
	Weight  uint32            `json:"weight"`
	Nodes   map[string]string `json:"nodes,omitempty"`
	// FailOpen is set if the backend is unhealthy but still used, because too few backends are healthy.
	FailOpen bool `json:"fail_open"`

	since time.Time
}

// explained returns the REASON column.
func (b backendOutput) explained() string {
	reason := b.Reason
	if b.FailOpen {
		reason += "; still used: too few backends are healthy"
	}
	if len(b.Nodes) > 0 {
		reason += "; nodes differ (-o json)"
	}
	return strings.TrimPrefix(reason, "; ")
}

func listBackends(ctx context.Context, c *client) ([]backendOutput, error) {
	backends := []backendOutput{}
	stream, err := c.ListBackends(ctx, &operatorv1.ListBackendsRequest{})
	err = receiveAll(stream, err, func(m *operatorv1.ListBackendsResponse) {
		for _, b := range m.GetBackends() {
			row := backendOutput{
				Route: b.GetRoute(), Part: b.GetPart(), Address: b.GetAddress(), State: b.GetState(), Reason: b.GetReason(), Weight: b.GetWeight(), Nodes: b.GetNodes(),
				FailOpen: b.GetFailOpen(),
			}
			if b.GetSince() != nil {
				row.since = b.GetSince().AsTime()
				row.Since = row.since.Format(time.RFC3339)
			}
			backends = append(backends, row)
		}
	})
	return backends, err
}

func getBackends(ctx context.Context, _ format, c *client, names []string) (view, error) {
	backends, err := listBackends(ctx, c)
	if err != nil {
		return view{}, err
	}
	backends, err = selectByName("backend", backends, names, func(b backendOutput, name string) bool { return b.Address == name })
	if err != nil {
		return view{}, err
	}
	v := view{value: map[string]any{"backends": backends}}
	var rows [][]string
	for _, b := range backends {
		v.names = append(v.names, b.Address)
		route := cmp.Or(b.Route, "-") // a drained backend that is no longer in the config
		if b.Part > 0 {
			route = fmt.Sprintf("%s (part %d)", route, b.Part)
		}
		rows = append(rows, []string{route, b.Address, strconv.FormatUint(uint64(b.Weight), 10), b.State, age(b.since), b.explained()})
	}
	v.text = func(out io.Writer) error {
		return table(out, []string{"ROUTE", "ADDRESS", "WEIGHT", "STATE", "AGE", "REASON"}, rows)
	}
	return v, nil
}

func getNodes(ctx context.Context, f format, c *client, names []string, all bool) (view, error) {
	// A named node is shown even if it disconnected long ago.
	m, err := c.GetStatus(ctx, &operatorv1.GetStatusRequest{All: all || len(names) > 0})
	if err != nil {
		return view{}, rpcError(err)
	}
	nodes, err := selectByName("node", statusOf(m).Nodes, names, func(n nodeOutput, name string) bool { return n.Name == name })
	if err != nil {
		return view{}, err
	}
	v := view{value: map[string]any{"nodes": nodes}, text: func(out io.Writer) error { return nodeTable(f, out, nodes) }}
	for _, n := range nodes {
		v.names = append(v.names, n.Name)
	}
	return v, nil
}

// controlOutput is the JSON form of a control node.
type controlOutput struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	Role    string `json:"role"`
	Version string `json:"version"`
	// Reachable and Lag are reported by the leader. Lag is the number of log entries behind the leader.
	Reachable bool   `json:"reachable"`
	Lag       uint64 `json:"lag"`
	Voter     bool   `json:"voter"`
	Gossip    string `json:"gossip"`
	// CommandVersion is the highest store command version that the control node supports.
	CommandVersion uint32 `json:"command_version"`
}

func getControls(ctx context.Context, f format, c *client, names []string) (view, error) {
	m, err := c.ListControls(ctx, &operatorv1.ListControlsRequest{})
	if err != nil {
		return view{}, rpcError(err)
	}
	controls := []controlOutput{}
	for _, c := range m.GetControls() {
		controls = append(controls, controlOutput{
			c.GetName(), c.GetAddress(), c.GetRole(), c.GetVersion(), c.GetReachable(), c.GetLag(), c.GetVoter(), c.GetGossip(),
			c.GetCommandVersion(),
		})
	}
	controls, err = selectByName("control", controls, names, func(c controlOutput, name string) bool { return c.Name == name })
	if err != nil {
		return view{}, err
	}
	v := view{value: map[string]any{"controls": controls}}
	head, wide := []string{"NAME", "ADDRESS", "ROLE", "REACHABLE", "LAG", "GOSSIP", "VERSION"}, f.wide()
	if wide {
		head = append(head, "COMMANDS")
	}
	var rows [][]string
	for _, c := range controls {
		v.names = append(v.names, c.Name)
		reachable, lag := yesNo(c.Reachable), strconv.FormatUint(c.Lag, 10)
		if c.Role == "" { // reported by a node, which has probed only the control node it is connected to
			lag = ""
			if !c.Reachable {
				reachable = ""
			}
		}
		row := []string{c.Name, c.Address, c.Role, reachable, lag, c.Gossip, c.Version}
		switch {
		case wide && c.CommandVersion > 0:
			row = append(row, strconv.FormatUint(uint64(c.CommandVersion), 10))
		case wide: // an older control node responded
			row = append(row, "")
		}
		rows = append(rows, row)
	}
	v.text = func(out io.Writer) error {
		return table(out, head, rows)
	}
	return v, nil
}
