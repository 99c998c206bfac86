package dashboard

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/url"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// level is a severity. It doubles as a CSS class.
type level string

const (
	levelBad  level = "bad"  // clients are affected, or the cluster cannot be changed
	levelWarn level = "warn" // needs attention
	levelInfo level = "info" // intended or in progress
	levelOK   level = "ok"
)

func (l level) rank() int { return slices.Index([]level{levelBad, levelWarn, levelInfo, levelOK}, l) }

// Error count and error ratio thresholds for the current sampling period.
const (
	minErrors = 3
	warnRatio = 0.01
	badRatio  = 0.05
)

const maxProblems = 50

// verdict is the cluster's overall health assessment.
type verdict struct {
	Level    level     `json:"level"`
	Headline string    `json:"headline"`
	Problems []problem `json:"problems"` // worst first
	More     int       `json:"more"`     // number of problems not listed
	// Routes and Backends hold only the entries with problems, keyed by name or address.
	Routes   map[string]health `json:"routes"`
	Backends map[string]health `json:"backends"`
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

// judge computes the health verdict from the problems that pyservectl status reports, plus failing requests,
// unhealthy backends and missing nodes.
func judge(c *cluster) *verdict {
	v := &verdict{Problems: []problem{}, Routes: map[string]health{}, Backends: map[string]health{}}
	v.addChecked(c)
	v.addErrors(c)
	v.addEndpoints(c)
	v.addBackendErrors(c)
	v.markRoutes(c)
	v.addNodes(c)
	v.addControls(c)
	v.addRollout(c)
	for _, feed := range slices.Sorted(maps.Keys(c.results)) {
		if err := c.results[feed]; err != nil {
			v.add(levelWarn, "check_failed", "Cannot load "+feed, err.Error(), "events")
		}
	}
	slices.SortStableFunc(v.Problems, func(a, b problem) int { return a.Level.rank() - b.Level.rank() })
	v.Level, v.Headline = levelOK, "No problems detected"
	if len(v.Problems) > 0 {
		v.Level, v.Headline = v.Problems[0].Level, v.Problems[0].Title
	}
	if v.More = max(len(v.Problems)-maxProblems, 0); v.More > 0 {
		v.Problems = v.Problems[:maxProblems]
	}
	return v
}

func (v *verdict) add(l level, kind, title, detail, link string) {
	v.Problems = append(v.Problems, problem{l, kind, title, detail, link})
}

// mark records a subject's health unless the recorded level is at least as severe.
func mark(all map[string]health, name string, l level, label string) {
	if old, ok := all[name]; !ok || l.rank() < old.Level.rank() {
		all[name] = health{l, label}
	}
}

func link(page, key, value string) string { return page + "?" + url.Values{key: {value}}.Encode() }

func (v *verdict) addChecked(c *cluster) {
	for _, p := range slices.Concat(c.checked.Problems, c.status.Problems) {
		route := link("route", "name", p.Subject)
		switch {
		case p.Kind == "no_leader":
			_, effect, _ := strings.Cut(p.Message, ": ")
			v.add(levelBad, p.Kind, "The control nodes have no leader", effect, "nodes")
		case p.Subject == "":
			v.add(levelWarn, p.Kind, "More "+p.Kind+" problems", p.Message, "routes")
		case p.Kind == "certificate":
			l, what := levelWarn, "needs attention"
			switch {
			case strings.Contains(p.Message, " expired at "):
				l, what = levelBad, "has expired"
			case strings.Contains(p.Message, " could not be issued"):
				l, what = levelBad, "could not be issued"
			case strings.Contains(p.Message, " expires at "):
				what = "expires soon"
			}
			v.add(l, p.Kind, "The certificate for "+p.Subject+" "+what, p.Message, link("certificates", "q", p.Subject))
		case p.Kind == "route_down":
			mark(v.Routes, p.Subject, levelBad, "down")
			v.add(levelBad, p.Kind, "Route "+p.Subject+" has no healthy backend", p.Message, route)
		case p.Kind == "maintenance":
			mark(v.Routes, p.Subject, levelWarn, "maintenance")
			v.add(levelWarn, p.Kind, "Route "+p.Subject+" is in maintenance", p.Message, route)
		case p.Kind == "discovery_stale":
			v.add(levelWarn, p.Kind, "Discovery of "+p.Subject+" is stale", p.Message, link("backends", "q", p.Subject))
		default:
			v.add(levelWarn, p.Kind, p.Message, "", "events")
		}
	}
	for _, note := range slices.Concat(c.status.Notes, c.checked.Notes) {
		v.add(levelInfo, "note", note, "", "events")
	}
}

// errorLevel returns the severity of an error rate.
func errorLevel(r *operatorv1.Rates, seconds float32) level {
	switch errors := r.GetErrors(); {
	case errors*seconds < minErrors-0.5 || errors < warnRatio*r.GetRequests(): // rates are estimates
		return levelOK
	case errors < badRatio*r.GetRequests():
		return levelWarn
	}
	return levelBad
}

func errorShare(r *operatorv1.Rates) string {
	return fmt.Sprintf("%.0f%%", math.Min(100, float64(100*r.GetErrors()/r.GetRequests())))
}

func describeErrors(r *operatorv1.Rates, seconds float32, noun string) string {
	return fmt.Sprintf("%.0f of %.0f %s failed in the last %.0f s.",
		r.GetErrors()*seconds, r.GetRequests()*seconds, noun, seconds)
}

// mostErrorsFirst returns the names with errors, highest error rate first.
func mostErrorsFirst(all map[string]*operatorv1.Rates) (names []string) {
	for name, r := range all {
		if r.GetErrors() > 0 {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, func(a, b string) int { // compare orders of magnitude to keep the order stable
		magnitude := func(name string) int { return int(math.Floor(math.Log10(float64(all[name].GetErrors())))) }
		return cmp.Or(magnitude(b)-magnitude(a), cmp.Compare(a, b))
	})
	return names
}

func (v *verdict) addErrors(c *cluster) {
	seconds, rest := c.traffic.GetSeconds(), &operatorv1.Rates{}
	rest.Requests, rest.Errors = c.traffic.GetTotal().GetRequests(), c.traffic.GetTotal().GetErrors()
	for _, name := range mostErrorsFirst(c.traffic.GetRoutes()) {
		r := c.traffic.GetRoutes()[name]
		l := errorLevel(r, seconds)
		if l == levelOK || name == "none" { // "none" counts requests without a route
			continue
		}
		rest.Errors -= r.GetErrors()
		if _, explained := v.Routes[name]; explained {
			continue
		}
		detail := describeErrors(r, seconds, "requests")
		if at := slices.IndexFunc(c.failed, func(f report.FailedRequest) bool { return f.Route == name }); at >= 0 {
			detail += " " + c.failed[at].Reason
		}
		mark(v.Routes, name, l, "failing")
		v.add(l, "errors", fmt.Sprintf("%s of requests to %s are failing", errorShare(r), name), detail,
			link("route", "name", name))
	}
	// The remaining errors are spread over many routes, or belong to routes that nodes did not report.
	if l := errorLevel(rest, seconds); l != levelOK {
		total := c.traffic.GetTotal()
		v.add(l, "errors", errorShare(total)+" of all requests are failing",
			describeErrors(total, seconds, "requests"), "failures")
	}
}

func isDown(state string) bool { return state == "unhealthy" || state == "ejected" }

// endpoint is an endpoint or a single-endpoint backend.
type endpoint interface {
	GetAddress() string
	GetState() string
	GetReason() string
	GetNodes() map[string]string
}

// outage describes why an endpoint is down on some or all nodes. state is empty if the endpoint is up.
func outage(e endpoint) (state, reason string) {
	if isDown(e.GetState()) {
		return e.GetState(), e.GetReason()
	}
	var nodes []string
	for node, text := range e.GetNodes() {
		if state, _, _ := strings.Cut(text, ":"); isDown(state) {
			nodes = append(nodes, node)
		}
	}
	if slices.Sort(nodes); len(nodes) == 0 {
		return "", ""
	}
	return "down on " + output.JoinList(nodes, false), e.GetNodes()[nodes[0]]
}

func (v *verdict) addEndpoints(c *cluster) {
	reported := map[string]bool{}
	add := func(backend, name, state, reason string) {
		mark(v.Backends, backend, levelWarn, "degraded")
		if name != backend {
			name += " of " + backend
		}
		if !reported[name] {
			reported[name] = true
			v.add(levelWarn, "endpoint", "Endpoint "+name+" is "+state, reason, link("backend", "address", backend))
		}
	}
	check := func(backend string, e endpoint) {
		if state, reason := outage(e); state != "" {
			add(backend, e.GetAddress(), state, reason)
		}
	}
	for _, b := range c.backends {
		if isDown(b.State) {
			mark(v.Backends, b.Address, levelBad, b.State)
		}
		if len(b.Endpoints) == 0 {
			check(b.Address, b)
		}
		for _, e := range b.Endpoints {
			check(b.Address, e)
		}
	}
	for _, u := range c.unreachable {
		if u.endpoint == u.backend {
			mark(v.Backends, u.backend, levelBad, "unreachable")
		}
		add(u.backend, u.endpoint, "unreachable", u.reason)
	}
}

// addBackendErrors reports backends with failed attempts, which retries can hide from clients.
func (v *verdict) addBackendErrors(c *cluster) {
	seconds := c.traffic.GetSeconds()
	for _, address := range mostErrorsFirst(c.traffic.GetBackends()) {
		r := c.traffic.GetBackends()[address]
		l := errorLevel(r, seconds)
		if _, known := v.Backends[address]; known || l == levelOK && r.GetErrors() < r.GetRequests() {
			continue
		}
		mark(v.Backends, address, levelWarn, "failing")
		v.add(levelWarn, "backend_errors", fmt.Sprintf("%s of attempts to backend %s are failing", errorShare(r), address),
			describeErrors(r, seconds, "attempts"), link("backend", "address", address))
	}
}

// markRoutes derives the routes' health from their backends.
func (v *verdict) markRoutes(c *cluster) {
	usable := map[string]bool{}
	for _, b := range c.backends {
		usable[b.Route] = usable[b.Route] || b.Weight > 0 && (b.State == "healthy" || b.State == "unknown")
	}
	for _, b := range c.backends {
		if _, troubled := v.Backends[b.Address]; b.Route != "" && !usable[b.Route] {
			mark(v.Routes, b.Route, levelBad, "down")
		} else if troubled && b.Route != "" {
			mark(v.Routes, b.Route, levelWarn, "degraded")
		}
	}
}

func (v *verdict) addNodes(c *cluster) {
	serving := 0
	for _, n := range c.status.Nodes {
		page := link("node", "name", n.Name)
		switch n.State {
		case "ready":
			serving++
			if n.Note != "" && n.Gossip != "suspect" { // gossip takes a few seconds to discover a new node
				v.add(levelWarn, "node", "Node "+n.Name+" reports a problem", n.Note, page)
			}
		case "disconnected":
			v.add(levelWarn, "node", "Node "+n.Name+" is disconnected", n.Note, page)
		case "rejected":
			serving++
			v.add(levelWarn, "node", "Node "+n.Name+" rejected the config", n.Note, page)
		case "draining":
			v.add(levelInfo, "node", "Node "+n.Name+" is draining", n.Note, page)
		case "joining":
			if c.status.Revision > 0 {
				v.add(levelInfo, "node", "Node "+n.Name+" is joining", n.Note, page)
			}
		}
	}
	switch {
	case c.status.Revision == 0:
		v.add(levelInfo, "no_config", "No config has been applied yet", "Run pyservectl apply FILE.", "revisions")
	case len(c.status.Nodes) == 0:
		v.add(levelWarn, "no_nodes", "No node has enrolled yet", "Run pyserve node --token-file join-token.", "nodes")
	case serving == 0:
		v.add(levelBad, "no_nodes", "No connected node is ready",
			"Disconnected nodes may still serve their last config.", "nodes")
	case c.traffic.GetTotal() == nil:
		v.add(levelInfo, "no_traffic_data", "Waiting for traffic data", "Failing requests cannot be detected yet.", "nodes")
	}
}

func (v *verdict) addControls(c *cluster) {
	for _, control := range c.controls {
		if !control.GetReachable() {
			v.add(levelWarn, "control", "Control node "+control.GetName()+" is unreachable", control.GetAddress(), "nodes")
		}
	}
}

func (v *verdict) addRollout(c *cluster) {
	revision := c.rollout.GetRevision()
	switch state := c.rollout.GetState(); {
	case state == "running":
		v.add(levelInfo, "rollout", fmt.Sprintf("Revision %d is rolling out", revision),
			report.DescribeRollout(c.rollout), "revisions")
	case state == "paused":
		v.add(levelWarn, "rollout", fmt.Sprintf("The rollout of revision %d is paused", revision),
			report.DescribeRollout(c.rollout), "revisions")
	case state == "rolled_back" && revision > c.status.Revision:
		v.add(levelWarn, "rollout", fmt.Sprintf("Revision %d was rolled back", revision), c.rollout.GetReason(), "revisions")
	}
}
