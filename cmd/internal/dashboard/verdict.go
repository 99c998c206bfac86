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
		Level: levelOK, Headline: "No problems detected", Problems: []problem{},
		Routes: map[string]health{}, Backends: map[string]health{}, Endpoints: map[string]health{},
	}
	for _, f := range c.findings {
		v.addFinding(f, c)
	}
	v.markBackendsDown(c.backends)
	for _, note := range c.notes {
		v.Problems = append(v.Problems, problem{levelInfo, problems.Note, note, "", "events"})
	}
	for _, feed := range slices.Sorted(maps.Keys(c.results)) {
		if err := c.results[feed]; err != nil {
			v.Problems = append(v.Problems, problem{levelWarn, problems.CheckFailed, "Cannot load " + feed, err.Error(), "events"})
		}
	}
	if len(v.Problems) == 0 && c.traffic.GetTotal() == nil {
		v.Problems = []problem{
			{levelInfo, "no_traffic_data", "Waiting for traffic data", "Failing requests cannot be detected yet.", "nodes"},
		}
	}
	slices.SortStableFunc(v.Problems, func(a, b problem) int { return a.Level.rank() - b.Level.rank() })
	if len(v.Problems) > 0 {
		v.Level, v.Headline = v.Problems[0].Level, v.Problems[0].Title
	}
	if v.More = max(len(v.Problems)-maxProblems, 0); v.More > 0 {
		v.Problems = v.Problems[:maxProblems]
	}
	return v
}

func (v *verdict) addFinding(f *problems.Finding, c *cluster) {
	how := presentation[f.GetKind()]
	p := problem{cmp.Or(levels[f.GetSeverity()], levelWarn), f.GetKind(), f.GetTitle(), f.GetDetail(), cmp.Or(how.page, "events")}
	if subject := cmp.Or(f.GetBackend(), f.GetSubject()); how.parameter != "" && subject != "" {
		p.Link += "?" + url.Values{how.parameter: {subject}}.Encode()
	} else if how.parameter != "" {
		p.Link = strings.TrimSuffix(p.Link, "s") + "s" // the list
	}
	if f.GetKind() == problems.RouteFailing {
		if at := slices.IndexFunc(c.failed, func(r report.FailedRequest) bool { return r.Route == f.GetSubject() }); at >= 0 {
			p.Detail += ". " + c.failed[at].Reason
		}
	}
	v.Problems = append(v.Problems, p)
	for _, route := range f.GetRoutes() {
		mark(v.Routes, route, health{p.Level, how.label})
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
