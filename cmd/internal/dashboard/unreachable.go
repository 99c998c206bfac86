package dashboard

import (
	"cmp"
	"context"
	"slices"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// maxSuspects limits the number of failing backends that loadUnreachable queries per poll.
const maxSuspects = 10

// unreachable is an endpoint that a node avoids after a connection failure.
type unreachable struct{ backend, endpoint, reason string }

// loadUnreachable asks the busiest node which endpoints it avoids, for each backend with failed attempts. A node
// avoids a dead endpoint after one failed connection, so the error counters barely change, and the default
// health check takes 15 s to detect the failure.
func loadUnreachable(ctx context.Context, s *session) (any, func(*cluster), error) {
	var suspects []string
	var node string
	s.view(func(c *cluster) {
		for _, u := range c.unreachable {
			suspects = append(suspects, u.backend)
		}
		suspects = slices.Compact(suspects)
		for _, address := range mostErrorsFirst(c.traffic.GetBackends()) {
			if len(suspects) < maxSuspects && !slices.Contains(suspects, address) {
				suspects = append(suspects, address)
			}
		}
		nodes := c.traffic.GetNodes()
		for name, r := range nodes {
			if r.GetRequests() > nodes[node].GetRequests() {
				node = name
			}
		}
	})
	var found []unreachable
	for _, address := range suspects {
		// An error means that the backend or the node is gone, which other feeds report.
		m, _ := s.ExplainBackend(ctx, &operatorv1.ExplainBackendRequest{Address: address, Node: node})
		for _, e := range m.GetBackends() {
			if e.GetRefused() != "" {
				reason := "node " + m.GetNode() + ": " + e.GetRefused()
				found = append(found, unreachable{address, cmp.Or(e.GetEndpoint(), address), reason})
			}
		}
	}
	return nil, func(c *cluster) { c.unreachable = found }, nil
}
