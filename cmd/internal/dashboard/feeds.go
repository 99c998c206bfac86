package dashboard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/control/problems"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// feed is a polled part of the cluster's state. Its JSON matches the corresponding pyservectl command or API
// message, so new fields reach the page automatically.
type feed struct {
	name      string
	interval  time.Duration
	sensitive bool // omitted if Options.Restricted is set
	internal  bool // only used for the verdict
	// load returns the value to publish and a function that updates the cluster state. Either may be nil.
	load func(context.Context, *session) (value any, change func(*cluster), err error)
}

var feeds = []feed{
	{name: "status", interval: time.Second, load: loadStatus},
	{name: "problems", interval: time.Second / 2, load: loadProblems, internal: true},
	{name: "traffic", interval: time.Second / 2, load: loadTraffic},
	{name: "backends", interval: time.Second, load: loadBackends},
	{name: "routes", interval: time.Second, load: loadRoutes},
	{name: "controls", interval: time.Second, load: loadControls},
	{name: "rollout", interval: time.Second, load: loadRollout},
	{name: "apply", interval: time.Second, load: loadApply},
	{name: "revisions", interval: 2 * time.Second, load: loadRevisions},
	{name: "certificates", interval: 2 * time.Second, load: loadCertificates},
	{name: "events", interval: 2 * time.Second, load: loadEvents},
	{name: "failures", interval: 2 * time.Second, load: loadFailures, sensitive: true},
}

// Maximum list lengths in the dashboard. The corresponding pyservectl commands show the complete lists.
const (
	maxRevisions  = 200
	maxDeploys    = 50
	maxEvents     = 500
	maxFailures   = 100
	maxApplyNodes = 50
)

// message encodes a protobuf message as JSON, using proto field names and including zero values.
type message struct{ proto.Message }

func (m message) MarshalJSON() ([]byte, error) {
	return protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}.Marshal(m.Message)
}

func loadStatus(ctx context.Context, s *session) (any, func(*cluster), error) {
	m, err := s.GetStatus(ctx, &operatorv1.GetStatusRequest{})
	status := report.StatusOf(m)
	return status, func(c *cluster) { c.status, c.source = status, m }, err
}

func loadProblems(ctx context.Context, s *session) (any, func(*cluster), error) {
	var known *operatorv1.GetStatusResponse
	s.view(func(c *cluster) { known = c.source })
	list, notes := s.checker.List(ctx, s.Conn, known, problems.MaxListed)
	return nil, func(c *cluster) { c.problems, c.notes = list, notes }, nil
}

func loadTraffic(ctx context.Context, s *session) (any, func(*cluster), error) {
	m, err := s.GetTraffic(ctx, &operatorv1.GetTrafficRequest{})
	if err != nil && ifSupported(err) == nil {
		m, err = s.fallback.sample(ctx, s.Conn)
	}
	return message{m}, func(c *cluster) { c.traffic = m }, err
}

func loadBackends(ctx context.Context, s *session) (any, func(*cluster), error) {
	stream, err := s.ListBackends(ctx, &operatorv1.ListBackendsRequest{})
	backends, err := client.ReceiveRows(stream, err, (*operatorv1.ListBackendsResponse).GetBackends)
	for _, b := range backends {
		keepDissenters(b.GetNodes(), b.GetState())
		for _, e := range b.GetEndpoints() {
			keepDissenters(e.GetNodes(), e.GetState())
		}
	}
	return message{&operatorv1.ListBackendsResponse{Backends: backends}}, func(c *cluster) { c.backends = backends }, err
}

// keepDissenters deletes the nodes that report the given majority state, leaving only the nodes that disagree.
func keepDissenters(nodes map[string]string, state string) {
	maps.DeleteFunc(nodes, func(_, text string) bool { return strings.HasPrefix(text, state) })
}

// loadRoutes fetches the route list if the revision has changed since the last fetch.
func loadRoutes(ctx context.Context, s *session) (any, func(*cluster), error) {
	var revision, listed string
	s.view(func(c *cluster) { revision, listed = fmt.Sprint(c.status.Revision, " ", c.status.Digest), c.routesOf })
	if revision == listed {
		return nil, nil, nil
	}
	stream, err := s.ListRoutes(ctx, &operatorv1.ListRoutesRequest{})
	routes, err := client.ReceiveRows(stream, err, (*operatorv1.ListRoutesResponse).GetRoutes)
	m := &operatorv1.ListRoutesResponse{Routes: routes}
	return message{m}, func(c *cluster) { c.routes, c.routesOf = m, revision }, err
}

func loadControls(ctx context.Context, s *session) (any, func(*cluster), error) {
	m, err := s.ListControls(ctx, &operatorv1.ListControlsRequest{})
	return message{m}, nil, err
}

func loadRollout(ctx context.Context, s *session) (any, func(*cluster), error) {
	m, err := s.GetRollout(ctx, &operatorv1.GetRolloutRequest{})
	rollout := cmp.Or(m.GetRollout(), &operatorv1.RolloutStatus{})
	return message{rollout}, nil, ifSupported(err)
}

func loadRevisions(ctx context.Context, s *session) (any, func(*cluster), error) {
	history, err := report.ListRevisions(ctx, s.Conn, maxRevisions)
	if err != nil {
		return nil, nil, err
	}
	deploys, err := report.ListDeploys(ctx, s.Conn, "", maxDeploys)
	if errors.Is(err, report.ErrNoDeploys) {
		err = nil
	}
	return struct {
		report.History
		Deploys []report.Deploy `json:"deploys"`
	}{history, deploys}, nil, err
}

func loadCertificates(ctx context.Context, s *session) (any, func(*cluster), error) {
	all, err := report.ListCertificates(ctx, s.Conn)
	return append([]report.Certificate{}, all...), nil, err
}

func loadEvents(ctx context.Context, s *session) (any, func(*cluster), error) {
	events, err := listEvents(ctx, s.Conn, maxEvents)
	return events, nil, err
}

// listEvents returns recent events, newest first.
func listEvents(ctx context.Context, c *client.Conn, limit uint32) ([]report.Event, error) {
	events := []report.Event{}
	stream, err := c.WatchEvents(ctx, &operatorv1.WatchEventsRequest{Limit: limit})
	err = client.ReceiveAll(stream, err, func(m *operatorv1.WatchEventsResponse) {
		for _, e := range m.GetEvents() {
			events = append(events, report.EventOf(e))
		}
	})
	slices.Reverse(events)
	return events, err
}

type failures struct {
	Failed  []report.FailedRequest `json:"failed"`
	Refused []report.FailedRequest `json:"refused"`
}

func loadFailures(ctx context.Context, s *session) (any, func(*cluster), error) {
	var nodes int
	s.view(func(c *cluster) { nodes = len(c.status.Nodes) })
	// The limit applies per node, so lower it in large clusters.
	f, err := listFailures(ctx, s.Conn, uint32(min(maxFailures, 10+10_000/max(nodes, 1))))
	return f, func(c *cluster) { c.failed = f.Failed }, err
}

func listFailures(ctx context.Context, c *client.Conn, limit uint32) (failures, error) {
	convert := func(all []*operatorv1.ListedFailure) []report.FailedRequest {
		out := []report.FailedRequest{}
		for _, f := range all {
			out = append(out, report.FailedRequestOf(f.GetNode(), f.GetRequest()))
		}
		return out
	}
	m, err := c.ListFailures(ctx, &operatorv1.ListFailuresRequest{Limit: limit})
	return failures{convert(m.GetFailed()), convert(m.GetRefused())}, ifSupported(err)
}

// apply describes the running or most recent config apply.
type apply struct {
	Revision uint64 `json:"revision"`
	Author   string `json:"author"`
	Message  string `json:"message"`
	DryRun   bool   `json:"dry_run"`
	Began    string `json:"began"`
	// Ended is the time the apply ended, or empty while it is running.
	Ended   string `json:"ended"`
	Outcome string `json:"outcome"`
	Reason  string `json:"reason"`
	// Phases counts the nodes in each phase. Nodes lists each node's progress, with problem nodes first.
	Phases map[string]int        `json:"phases"`
	Nodes  []report.NodeProgress `json:"nodes"`
}

// phaseOrder is the order in which nodes are listed.
var phaseOrder = []string{"refused", "timed out", "skipped", "away", "offered", "prepared", "serving"}

func loadApply(ctx context.Context, s *session) (any, func(*cluster), error) {
	a, err := getApply(ctx, s.Conn)
	return a, nil, err
}

// getApply returns nil if there has been no apply or the control node lacks GetApply.
func getApply(ctx context.Context, c *client.Conn) (*apply, error) {
	response, err := c.GetApply(ctx, &operatorv1.GetApplyRequest{})
	m := response.GetApply()
	if err != nil || m == nil {
		return nil, ifSupported(err)
	}
	a := &apply{
		Revision: m.GetRevision(), Author: m.GetAuthor(), Message: m.GetMessage(), DryRun: m.GetDryRun(),
		Began: output.RFC3339(m.GetBegan()), Ended: output.RFC3339(m.GetEnded()),
		Outcome: report.Outcomes[m.GetResult().GetOutcome()], Reason: cmp.Or(m.GetError(), m.GetResult().GetReason()),
		Phases: map[string]int{}, Nodes: []report.NodeProgress{},
	}
	for _, n := range m.GetNodes() {
		phase := report.Phases[n.GetPhase()]
		a.Phases[phase]++
		a.Nodes = append(a.Nodes, report.NodeProgress{Name: n.GetName(), Phase: phase, Note: n.GetNote()})
	}
	slices.SortStableFunc(a.Nodes, func(x, y report.NodeProgress) int {
		return cmp.Compare(slices.Index(phaseOrder, x.Phase), slices.Index(phaseOrder, y.Phase))
	})
	a.Nodes = a.Nodes[:min(len(a.Nodes), maxApplyNodes)]
	return a, nil
}
