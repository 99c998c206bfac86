package dashboard

import (
	"cmp"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/control/problems"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// level is a severity. It doubles as a CSS class.
type level string

const (
	levelBad  level = "bad"
	levelWarn level = "warn"
	levelInfo level = "info"
	levelOK   level = "ok"
)

var levels = map[string]level{problems.Critical: levelBad, problems.Warning: levelWarn, problems.Info: levelInfo}

func (l level) rank() int { return slices.Index([]level{levelBad, levelWarn, levelInfo, levelOK}, l) }

const maxProblems = 50

// verdict is the cluster's overall health.
type verdict struct {
	Level    level     `json:"level"`
	Headline string    `json:"headline"`
	Problems []problem `json:"problems"` // worst first
	More     int       `json:"more"`     // number of problems not listed
	// Incidents groups the problems by cause, worst first.
	Incidents     []incident `json:"incidents"`
	MoreIncidents int        `json:"more_incidents"`
	// Routes, Backends and Endpoints hold only the entries with problems, keyed by name or address.
	Routes    map[string]health `json:"routes"`
	Backends  map[string]health `json:"backends"`
	Endpoints map[string]health `json:"endpoints"`
}

type problem struct {
	Level  level  `json:"level"`
	Kind   string `json:"kind"`
	Title  string `json:"title"`
	Detail string `json:"detail"`
	Link   string `json:"link"` // the page that shows the cause
}

type incident struct {
	report.Incident
	Level level  `json:"level"`
	Link  string `json:"link"`
}

type health struct {
	Level level  `json:"level"`
	Label string `json:"label"`
}

// presentation says, by kind, which page shows the cause of a finding, which query parameter selects its subject,
// and how the affected routes are labeled.
var presentation = map[string]struct{ page, parameter, label string }{
	problems.NoLeader:          {"nodes", "", ""},
	problems.QuorumAtRisk:      {"nodes", "", ""},
	problems.Replication:       {"nodes", "", ""},
	problems.RestoredCopy:      {"nodes", "", ""},
	problems.NoNodes:           {"nodes", "", ""},
	problems.Control:           {"nodes", "", ""},
	problems.Gossip:            {"nodes", "", ""},
	problems.SiteNotReplicated: {"nodes", "", ""},
	problems.SiteFilesMissing:  {"node", "name", ""},
	problems.Node:              {"node", "name", ""},
	problems.ConfigFile:        {"revisions", "", ""},
	problems.NoConfig:          {"revisions", "", ""},
	problems.Rollout:           {"revisions", "", ""},
	problems.Deploying:         {"revisions", "", ""},
	problems.Certificate:       {"certificates", "q", ""},
	problems.HostsURLFailing:   {"certificates", "", ""},
	problems.DiscoveryStale:    {"backends", "q", ""},
	problems.UnmatchedRequests: {"revisions", "", "unmatched"},
	problems.RouteDown:         {"route", "name", "down"},
	problems.RouteFailing:      {"route", "name", "failing"},
	problems.Maintenance:       {"route", "name", "maintenance"},
	problems.TrafficDrop:       {"route", "name", "no traffic"},
	problems.Latency:           {"route", "name", "slow"},
	problems.ClientErrors:      {"route", "name", "4xx"},
	problems.Endpoint:          {"backend", "address", "degraded"},
	problems.BackendErrors:     {"backend", "address", "degraded"},
}

// verdictOf presents the control node's findings, and adds the dashboard's own failures to load data.
func verdictOf(c *cluster) *verdict {
	v := &verdict{
		Level: levelOK, Headline: "No problems detected", Problems: []problem{}, Incidents: []incident{},
		Routes: map[string]health{}, Backends: map[string]health{}, Endpoints: map[string]health{},
	}
	for _, f := range c.problems.GetFindings() {
		v.addFinding(f, c)
	}
	for _, f := range c.problems.GetIncidents() {
		v.addIncident(f, c)
	}
	v.markBackendsDown(c.backends)

	for _, note := range c.notes {
		v.addOwn(problem{levelInfo, problems.Note, note, "", "events"})
	}
	for _, feed := range slices.Sorted(maps.Keys(c.results)) {
		if err := c.results[feed]; err != nil {
			v.addOwn(problem{levelWarn, problems.CheckFailed, "Cannot load " + feed, err.Error(), "events"})
		}
	}
	if len(v.Problems) == 0 && c.traffic.GetTotal() == nil {
		v.addOwn(problem{
			levelInfo, "no_traffic_data", "Waiting for traffic data", "Failing requests cannot be detected yet.", "nodes",
		})
	}

	slices.SortStableFunc(v.Problems, func(a, b problem) int { return a.Level.rank() - b.Level.rank() })
	slices.SortStableFunc(v.Incidents, func(a, b incident) int { return a.Level.rank() - b.Level.rank() })
	if len(v.Problems) > 0 {
		v.Level, v.Headline = v.Problems[0].Level, v.Problems[0].Title
	}
	v.Problems, v.More = truncate(v.Problems)
	v.Incidents, v.MoreIncidents = truncate(v.Incidents)
	return v
}

func truncate[T any](all []T) (listed []T, more int) {
	listed = all[:min(len(all), maxProblems)]
	return listed, len(all) - len(listed)
}

// addOwn adds a problem of the dashboard itself.
func (v *verdict) addOwn(p problem) {
	row := report.IncidentOf(&problems.Finding{Kind: p.Kind, Title: p.Title, Evidence: p.Detail})
	v.Problems = append(v.Problems, p)
	v.Incidents = append(v.Incidents, incident{row, p.Level, p.Link})
}

func (v *verdict) addIncident(f *problems.Finding, c *cluster) {
	row := incident{report.IncidentOf(f), levelOf(f), linkOf(f)}
	if reason := failureReason(f, c); reason != "" {
		row.Evidence += ". " + reason
	}
	v.Incidents = append(v.Incidents, row)
}

func levelOf(f *problems.Finding) level { return cmp.Or(levels[f.GetSeverity()], levelWarn) }

// linkOf returns the page that shows the cause of a finding.
func linkOf(f *problems.Finding) string {
	how := presentation[f.GetKind()]
	page, subject := cmp.Or(how.page, "events"), cmp.Or(f.GetBackend(), f.GetSubject())
	switch {
	case how.parameter == "":
		return page
	case subject == "":
		return strings.TrimSuffix(page, "s") + "s" // the list
	}
	return page + "?" + url.Values{how.parameter: {subject}}.Encode()
}

// failureReason returns why the latest request to a failing route failed, or "".
func failureReason(f *problems.Finding, c *cluster) string {
	at := slices.IndexFunc(c.failed, func(r report.FailedRequest) bool { return r.Route == f.GetSubject() })
	if f.GetKind() != problems.RouteFailing || at < 0 {
		return ""
	}
	return c.failed[at].Reason
}

func (v *verdict) addFinding(f *problems.Finding, c *cluster) {
	p := problem{levelOf(f), f.GetKind(), f.GetTitle(), f.GetDetail(), linkOf(f)}
	if reason := failureReason(f, c); reason != "" {
		p.Detail += ". " + reason
	}
	v.Problems = append(v.Problems, p)
	if f.GetState() == problems.StateRecovered {
		return
	}

	for _, route := range f.GetRoutes() {
		mark(v.Routes, route, health{p.Level, presentation[f.GetKind()].label})
	}
	if f.GetBackend() == "" {
		return
	}
	own := health{levelBad, f.GetState()}
	if f.GetKind() == problems.BackendErrors {
		own.Level = levelWarn
	}
	if f.GetSubject() != f.GetBackend() {
		mark(v.Endpoints, f.GetSubject(), own)
		own = health{levelWarn, "degraded"}
	}
	mark(v.Backends, f.GetBackend(), own)
}

// markBackendsDown labels the backends whose endpoints are all down, which the findings list one by one.
func (v *verdict) markBackendsDown(backends []*operatorv1.BackendSummary) {
	for _, b := range backends {
		if operatorv1.BackendState(b.GetState()).IsDown() {
			mark(v.Backends, b.GetAddress(), health{levelBad, b.GetState()})
		}
	}
}

// mark records a subject's health unless the recorded level is at least as severe.
func mark(all map[string]health, name string, h health) {
	if old, ok := all[name]; !ok || h.Level.rank() < old.Level.rank() {
		all[name] = h
	}
}
