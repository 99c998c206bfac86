package report

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// statusProblem is a condition that needs attention even if the cluster has converged.
type statusProblem struct {
	Kind    string `json:"kind"`
	Subject string `json:"subject"`
	Message string `json:"message"`
}

// maxProblemsPerKind is the maximum number of problems listed per kind. A final entry counts the rest.
const maxProblemsPerKind = 20

// problemChecks use the list RPCs rather than GetStatus, so that they also work when connected to a node or an
// older control node.
var problemChecks = []struct {
	kind    string
	listing string // the command that shows the details
	run     func(context.Context, operatorv1.OperatorClient) ([]statusProblem, error)
}{
	{"no_leader", "get controls", checkLeader},
	{"certificate", "get certificates", checkCertificates},
	{"route_down", "get backends", checkRoutes},
	{"maintenance", "maintenance", checkMaintenance},
}

var errLeaderUnknown = errors.New("proxy nodes do not report which control node is the leader")

// AddProblems runs all problem checks. An unsupported check is reported as a note, and a failed check as a
// problem. The checks run concurrently because each RPC blocks for a second when there is no leader.
func (o *Status) AddProblems(ctx context.Context, c operatorv1.OperatorClient) {
	found, errs := make([][]statusProblem, len(problemChecks)), make([]error, len(problemChecks))
	var group sync.WaitGroup
	for i, check := range problemChecks {
		group.Go(func() { found[i], errs[i] = check.run(ctx, c) })
	}
	group.Wait()
	for i, check := range problemChecks {
		switch err := errs[i]; {
		case status.Code(err) == codes.Unimplemented:
			o.Notes = append(o.Notes, fmt.Sprintf("%s was not checked: the server runs an older version", check.kind))
		case errors.Is(err, errLeaderUnknown):
			o.Notes = append(o.Notes, fmt.Sprintf("%s was not checked: %v", check.kind, err))
		case err != nil:
			message := fmt.Sprintf("cannot check for %s: %v", check.kind, client.RPCError(err))
			o.Problems = append(o.Problems, statusProblem{"check_failed", check.kind, message})
		}
		for n, p := range found[i] {
			if n == maxProblemsPerKind {
				message := fmt.Sprintf("and %s more: see pyservectl %s",
					output.Thousands(uint64(len(found[i])-n)), check.listing)
				o.Problems = append(o.Problems, statusProblem{check.kind, "", message})
				break
			}
			o.Problems = append(o.Problems, statusProblem{check.kind, p.Subject, p.Message})
		}
	}
}

func checkLeader(ctx context.Context, c operatorv1.OperatorClient) ([]statusProblem, error) {
	m, err := c.ListControls(ctx, &operatorv1.ListControlsRequest{})
	if err != nil {
		return nil, err
	}
	message := "the node cannot reach a control node: the config cannot be changed and certificates are not renewed"
	for _, control := range m.GetControls() {
		switch {
		case control.GetRole() == "leader":
			return nil, nil
		case control.GetRole() != "": // nodes report no roles
			message = "the control nodes have no leader: the config cannot be changed and certificates are not renewed; " +
				"see pyservectl get controls"
		case control.GetReachable():
			return nil, errLeaderUnknown
		}
	}
	return []statusProblem{{Message: message}}, nil
}

func checkCertificates(ctx context.Context, c operatorv1.OperatorClient) (problems []statusProblem, err error) {
	stream, err := c.ListCertificates(ctx, &operatorv1.ListCertificatesRequest{})
	rows, err := client.ReceiveRows(stream, err, (*operatorv1.ListCertificatesResponse).GetCertificates)
	for _, row := range rows {
		var what string
		switch state := row.GetState(); {
		case state == "failed":
			what = "could not be issued"
		case state == "expired":
			what = "expired at " + output.RFC3339(row.GetExpires())
		case state == "expiring", strings.HasPrefix(row.GetReason(), "not renewed"):
			what = "expires at " + output.RFC3339(row.GetExpires())
		case state == "pending" && row.GetExpires() != nil: // no expiry means that the first order is in progress
			what = "is not valid yet"
		default:
			continue
		}
		name := "serial " + row.GetSerial()
		if len(row.GetNames()) > 0 {
			name = row.GetNames()[0]
		}
		message := fmt.Sprintf("the certificate for %s %s: %s", name, what, row.GetReason())
		problems = append(problems, statusProblem{Subject: name, Message: strings.TrimSuffix(message, ": ")})
	}
	return problems, err
}

func checkRoutes(ctx context.Context, c operatorv1.OperatorClient) (problems []statusProblem, err error) {
	stream, err := c.ListBackends(ctx, &operatorv1.ListBackendsRequest{})
	rows, err := client.ReceiveRows(stream, err, (*operatorv1.ListBackendsResponse).GetBackends)
	var order []string
	routes := map[string][]*operatorv1.BackendSummary{} // the parts of a split fail over to each other, so group them
	for _, row := range rows {
		name := row.GetRoute()
		if name == "" { // drained and no longer in the config
			continue
		}
		if routes[name] == nil {
			order = append(order, name)
		}
		routes[name] = append(routes[name], row)
	}
	for _, name := range order {
		if outage := describeOutage(routes[name]); outage != "" {
			problems = append(problems, statusProblem{
				Subject: name, Message: "route " + name + " has no healthy backend" + outage,
			})
		}
	}
	return problems, err
}

// describeOutage describes where or why a pool has no usable backend. It returns "" if every node has a
// usable backend.
func describeOutage(pool []*operatorv1.BackendSummary) string {
	// usableOn reports whether node has a usable backend. If the node reports no state for a backend, the
	// majority state applies.
	usableOn := func(node string) bool {
		return slices.ContainsFunc(pool, func(b *operatorv1.BackendSummary) bool {
			state, _, _ := strings.Cut(b.GetNodes()[node], ":")
			if state == "" {
				state = b.GetState()
			}
			return b.GetWeight() > 0 && (state == "healthy" || state == "unknown")
		})
	}
	nodes := map[string]string{}
	for _, b := range pool {
		maps.Copy(nodes, b.GetNodes())
	}
	down := slices.DeleteFunc(slices.Sorted(maps.Keys(nodes)), usableOn)
	switch {
	case len(down) > 0 && len(down) < len(nodes):
		return " on " + output.JoinList(down, false)
	case len(down) == 0 && (len(nodes) > 0 || usableOn("")):
		return ""
	}
	first := pool[0]
	text := strings.TrimSuffix(fmt.Sprintf(": %s is %s: %s", first.GetAddress(), first.GetState(), first.GetReason()), ": ")
	if len(pool) > 1 {
		text += fmt.Sprintf(" (and %d more)", len(pool)-1)
	}
	return text
}

func checkMaintenance(ctx context.Context, c operatorv1.OperatorClient) (problems []statusProblem, err error) {
	m, err := c.ListMaintenance(ctx, &operatorv1.ListMaintenanceRequest{})
	for _, r := range m.GetRoutes() {
		message := fmt.Sprintf("route %s is in maintenance until %s", r.GetRoute(), output.RFC3339(r.GetUntil()))
		problems = append(problems, statusProblem{Subject: r.GetRoute(), Message: message})
	}
	return problems, err
}
