package report

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/control/problems"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// statusProblem is the JSON form of a problem or a notice.
type statusProblem struct {
	Kind     string `json:"kind"`
	Subject  string `json:"subject"`
	Message  string `json:"message"`
	Severity string `json:"severity"`
	Since    string `json:"since"`
	// Requests is the number of affected requests per second, or 0 if it is unknown.
	Requests float32 `json:"requests_per_second"`
	// Revision, or the latest deploy of Service, can have caused the problem. The command Undo undoes it.
	Revision uint64 `json:"revision"`
	Service  string `json:"service"`
	Undo     string `json:"undo"`
}

func problemOf(f *problems.Finding) statusProblem {
	return statusProblem{
		f.GetKind(), f.GetSubject(), f.GetMessage(), f.GetSeverity(), output.RFC3339(f.GetSince()), f.GetRequests(),
		f.GetRevision(), f.GetService(), f.GetUndo(),
	}
}

// maxProblemsPerKind is the maximum number of problems listed per kind. A final entry counts the rest.
const maxProblemsPerKind = 20

// AddProblems adds the cluster's problems and notices.
func (o *Status) AddProblems(ctx context.Context, c operatorv1.OperatorClient) {
	o.addProblems(ctx, c, new(Checker))
}

func (o *Status) addProblems(ctx context.Context, c operatorv1.OperatorClient, checker *Checker) {
	list, notes := checker.List(ctx, c, o.source, maxProblemsPerKind)
	o.Notes = append(o.Notes, notes...)
	for _, f := range list.GetIncidents() {
		o.Incidents = append(o.Incidents, IncidentOf(f))
	}
	for _, f := range list.GetFindings() {
		if f.GetNotice() {
			o.Notices = append(o.Notices, problemOf(f))
		} else {
			o.Problems = append(o.Problems, problemOf(f))
		}
	}
}

// Checker lists a cluster's problems. Nodes, and control nodes before 0.4.0, compute no list, so the Checker applies
// the same rules to their listings.
type Checker struct {
	// Traffic, if set, replaces the GetTraffic call for such a server.
	Traffic func() *operatorv1.GetTrafficResponse
	monitor problems.Monitor
}

// List returns at most limit findings and incidents of each kind, and notes about the checks that the server
// does not support. A failed check is a finding. known is the server's status.
func (k *Checker) List(
	ctx context.Context, c operatorv1.OperatorClient, known *operatorv1.GetStatusResponse, limit int,
) (_ *operatorv1.ListProblemsResponse, notes []string) {
	m, err := c.ListProblems(ctx, &operatorv1.ListProblemsRequest{Limit: uint32(limit)})
	if err == nil {
		if len(m.GetIncidents()) == 0 {
			m.Incidents = olderIncidents(m.GetFindings())
		}
		return m, nil
	}
	s := &problems.State{Status: known, Failed: map[string]error{}}
	if status.Code(err) == codes.Unimplemented {
		notes = k.collect(ctx, c, s)
	} else {
		s.Failed["problems"] = client.RPCError(err)
	}
	s.Now = time.Now()
	return problems.List(k.monitor.Update(s), limit), notes
}

// olderIncidents groups the findings of a 0.4.0 control node. Their details include the commands, and they name
// any recent revision, which is thus no sign of a common cause.
func olderIncidents(findings []*problems.Finding) []*problems.Finding {
	var converted []*problems.Finding
	for _, f := range findings {
		f = proto.CloneOf(f)
		f.Evidence, f.Revision, f.Undo = f.GetDetail(), 0, ""
		converted = append(converted, f)
	}
	return problems.Incidents(converted)
}

// collect fills s from the list RPCs. They run concurrently because each blocks for a second when there is no leader.
func (k *Checker) collect(ctx context.Context, c operatorv1.OperatorClient, s *problems.State) (notes []string) {
	var group sync.WaitGroup
	var mu sync.Mutex // guards notes and s.Failed
	load := func(kind string, call func() error) {
		group.Go(func() {
			err := call()
			mu.Lock()
			defer mu.Unlock()
			if status.Code(err) == codes.Unimplemented {
				notes = append(notes, fmt.Sprintf("%s was not checked: the server is a node or runs an older version", kind))
			} else if err != nil {
				s.Failed[kind] = client.RPCError(err)
			}
		})
	}
	load(problems.NoLeader, func() error {
		m, err := c.ListControls(ctx, &operatorv1.ListControlsRequest{})
		s.Controls = m.GetControls()
		return err
	})
	load(problems.Certificate, func() error {
		stream, err := c.ListCertificates(ctx, &operatorv1.ListCertificatesRequest{})
		s.Certificates, err = client.ReceiveRows(stream, err, (*operatorv1.ListCertificatesResponse).GetCertificates)
		for _, row := range s.Certificates { // older control nodes lack the field
			row.RenewalFailed = strings.HasPrefix(row.GetReason(), "not renewed")
		}
		return err
	})
	load(problems.RouteDown, func() error {
		stream, err := c.ListBackends(ctx, &operatorv1.ListBackendsRequest{})
		s.Backends, err = client.ReceiveRows(stream, err, (*operatorv1.ListBackendsResponse).GetBackends)
		return err
	})
	load(problems.Maintenance, func() error {
		m, err := c.ListMaintenance(ctx, &operatorv1.ListMaintenanceRequest{})
		s.Maintenance = m.GetRoutes()
		return err
	})
	load(problems.RouteFailing, func() (err error) {
		if k.Traffic != nil {
			s.Traffic = k.Traffic()
			return nil
		}
		s.Traffic, err = c.GetTraffic(ctx, &operatorv1.GetTrafficRequest{})
		return err
	})
	load(problems.Rollout, func() error {
		m, err := c.GetRollout(ctx, &operatorv1.GetRolloutRequest{})
		if s.Rollout = m.GetRollout(); status.Code(err) == codes.Unimplemented { // such a server has no rollouts
			return nil
		}
		return err
	})
	group.Wait()
	if slices.ContainsFunc(s.Controls, func(c *operatorv1.ControlSummary) bool { return c.GetRole() == "" && c.GetReachable() }) {
		notes = append(notes, "no_leader was not checked: proxy nodes do not report which control node is the leader")
	}
	slices.Sort(notes)
	return notes
}
