package report

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Endpoint is one address of a backend.
type Endpoint struct {
	Address string            `json:"address"`
	State   string            `json:"state"`
	Reason  string            `json:"reason"`
	Since   string            `json:"since"`
	Nodes   map[string]string `json:"nodes,omitempty"`
	// Pending is set while the endpoint is health checked but receives no requests.
	Pending bool `json:"pending,omitempty"`
	// InFlight counts the remaining requests and tunnels of a terminating or removed endpoint.
	InFlight uint32 `json:"in_flight,omitempty"`

	since     time.Time
	nodeCount uint32
}

// endpointsOf returns a backend's endpoints. An IP address or Unix socket is its own endpoint.
func endpointsOf(m *operatorv1.BackendSummary, b Backend) []Endpoint {
	all := []Endpoint{}
	if _, err := netip.ParseAddrPort(b.Address); err == nil || strings.HasPrefix(b.Address, model.SocketScheme) {
		return append(all, Endpoint{Address: b.Address, State: b.State, Reason: b.Reason, Since: b.Since, Nodes: b.Nodes})
	}
	for _, e := range m.GetEndpoints() {
		one := Endpoint{
			Address: e.GetAddress(), State: e.GetState(), Reason: e.GetReason(), Nodes: e.GetNodes(), Pending: e.GetPending(),
			InFlight: e.GetInFlight(), nodeCount: e.GetNodeCount(),
		}
		if e.GetSince() != nil {
			one.since = e.GetSince().AsTime()
			one.Since = one.since.Format(time.RFC3339)
		}
		all = append(all, one)
	}
	return all
}

// has reports whether address belongs to the backend or one of its endpoints.
func (b Backend) has(address string) bool {
	return b.Address == address || slices.ContainsFunc(b.Endpoints, func(e Endpoint) bool { return e.Address == address })
}

// maxEndpointRows limits the endpoints shown per backend without -o wide.
const maxEndpointRows = 20

// endpointRows returns the table rows for the backend's endpoints, least healthy first.
func (b Backend) endpointRows(wide bool) (rows [][]string) {
	if len(b.Endpoints) == 1 && b.Endpoints[0].Address == b.Address {
		return nil
	}
	var nodes uint32
	for _, e := range b.Endpoints {
		nodes = max(nodes, e.nodeCount)
	}
	sorted := slices.SortedStableFunc(slices.Values(b.Endpoints),
		func(a, b Endpoint) int { return severity(a.State) - severity(b.State) })
	for i, e := range sorted {
		if i == maxEndpointRows && !wide {
			return append(rows, []string{"", fmt.Sprintf("  %d more (-o wide)", len(sorted)-i), "", "", "", ""})
		}
		reason := Backend{Reason: e.Reason, Nodes: e.Nodes}.reasonColumn()
		if e.Pending {
			reason += "; pending"
		}
		if e.InFlight > 0 {
			reason += fmt.Sprintf("; %d in flight", e.InFlight)
		}
		if e.nodeCount < nodes {
			reason += fmt.Sprintf("; known to %d of %d nodes", e.nodeCount, nodes)
		}
		rows = append(rows, []string{"", "  " + e.Address, "", e.State, output.Age(e.since), strings.TrimPrefix(reason, "; ")})
	}
	return rows
}
