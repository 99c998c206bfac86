package problems

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// effectWindow is how long after an endpoint goes down it can explain new failures of a route that is still up.
const effectWindow = time.Minute

// rootKinds are the kinds that explain other findings, the most fundamental first.
var rootKinds = []string{DiscoveryStale, Endpoint, Replication, Control, Node}

// List returns at most limit findings and incidents of each kind. Findings that the caller may not see must
// already be removed, since an incident describes all of its findings.
func List(findings []*Finding, limit int) *operatorv1.ListProblemsResponse {
	return &operatorv1.ListProblemsResponse{
		Findings: truncate(findings, limit), Incidents: truncate(Incidents(findings), limit),
	}
}

// Incidents merges the findings that have the same cause. Both lists are sorted worst first.
func Incidents(findings []*Finding) (incidents []*Finding) {
	// A node that fails open repeats its unhealthy endpoints, whose causes can be independent.
	findings = slices.DeleteFunc(slices.Clone(findings), func(f *Finding) bool {
		return f.GetKind() == Node && f.GetState() == stateFailOpen
	})

	// A disjoint-set forest, in which each group's root is its first, and thus worst, finding.
	parent := make([]int, len(findings))
	find := func(i int) int {
		for parent[i] != i {
			parent[i] = parent[parent[i]]
			i = parent[i]
		}
		return i
	}
	first, known := map[key]int{}, indexFindings(findings)
	blamed := blameEndpoints(findings, known)
	for i, f := range findings {
		parent[i] = i
		for _, link := range linksOf(f, known, blamed) {
			other, seen := first[link]
			if !seen {
				first[link] = i
				continue
			}
			a, b := find(other), find(i)
			parent[max(a, b)] = min(a, b)
		}
	}

	groups := make([][]*Finding, len(findings))
	for i, f := range findings {
		root := find(i)
		groups[root] = append(groups[root], f)
	}
	for _, group := range groups {
		if group != nil {
			incidents = append(incidents, merge(group))
		}
	}
	return incidents
}

// indexFindings returns the findings by kind and subject, except that failed attempts are indexed by route.
func indexFindings(findings []*Finding) map[key]*Finding {
	known := map[key]*Finding{}
	for _, f := range findings {
		if f.GetKind() != BackendErrors {
			known[keyOf(f)] = f
			continue
		}
		for _, route := range f.GetRoutes() {
			known[key{BackendErrors, route}] = f
		}
	}
	return known
}

// explainsRoute reports whether an endpoint that is down can be the cause of a route's findings. While the route
// has other endpoints, it gets no requests, so their failures are independent.
func explainsRoute(endpoint *Finding, route string, known map[key]*Finding) bool {
	if known[key{RouteDown, route}] != nil {
		return true
	}
	if known[key{BackendErrors, route}] != nil { // an ejection follows the same failures
		return operatorv1.BackendState(endpoint.GetState()) == operatorv1.BackendEjected
	}

	effect := cmp.Or(known[key{RouteFailing, route}], known[key{Latency, route}])
	if effect == nil || effect.GetState() == stateRedirected {
		return false
	}
	return effect.GetSince().AsTime().Sub(endpoint.GetSince().AsTime()) <= effectWindow
}

// blameEndpoints returns the endpoint that explains each route's findings. It chooses only one, so that a route
// does not merge the outages of its applications: one that the same change has broken, or else the first by address.
func blameEndpoints(findings []*Finding, known map[key]*Finding) map[string]*Finding {
	endpoints := slices.DeleteFunc(slices.Clone(findings), func(f *Finding) bool { return f.GetKind() != Endpoint })
	slices.SortStableFunc(endpoints, func(a, b *Finding) int { return cmp.Compare(a.GetSubject(), b.GetSubject()) })

	blamed := map[string]*Finding{}
	for _, e := range endpoints {
		for _, route := range e.GetRoutes() {
			effect := cmp.Or(known[key{RouteDown, route}], known[key{RouteFailing, route}])
			isBetter := blamed[route] == nil || !sameChange(blamed[route], effect) && sameChange(e, effect)
			if isBetter && explainsRoute(e, route, known) {
				blamed[route] = e
			}
		}
	}
	return blamed
}

func sameChange(a, b *Finding) bool {
	return a.GetRevision() == b.GetRevision() && a.GetService() == b.GetService()
}

// applicationOf identifies an endpoint's application: its service, or else the set of its routes.
func applicationOf(endpoint *Finding) string {
	if backend := endpoint.GetBackend(); backend != endpoint.GetSubject() && model.IsBackendName(backend) {
		return backend
	}
	return strings.Join(endpoint.GetRoutes(), "\n")
}

// linksOf returns the objects through which a finding shares its cause with other findings.
func linksOf(f *Finding, known map[key]*Finding, blamed map[string]*Finding) (links []key) {
	link := func(kind, name string) {
		if name != "" {
			links = append(links, key{kind, name})
		}
	}
	if f.GetRevision() != 0 {
		link("revision", fmt.Sprint(f.GetRevision()))
	}
	link("service", f.GetService())
	if f.GetKind() == Maintenance || f.GetKind() == RouteDown {
		link("command", f.GetCommand()) // it ends a drain or a maintenance that affects several routes
	}

	switch f.GetKind() {
	case Endpoint:
		link("backend", f.GetSubject())
		link("application", applicationOf(f))
		if known[key{DiscoveryStale, f.GetBackend()}] != nil {
			link("backend", f.GetBackend())
		}
		for _, route := range f.GetRoutes() {
			if blamed[route] == f {
				link("route", route)
			}
		}
	case BackendErrors:
		link("backend", f.GetBackend())
		link("backend", f.GetSubject())
		fallthrough
	case RouteDown, RouteFailing, Latency:
		for _, route := range f.GetRoutes() {
			link("route", route)
		}
	case DiscoveryStale:
		link("backend", f.GetSubject())
	case Node:
		link("machine", f.GetSubject())
		link("nodes", f.GetState())
	case NoNodes:
		link("nodes", string(operatorv1.NodeDisconnected))
		link("nodes", string(operatorv1.NodeDraining))
	case Control:
		link("machine", f.GetSubject())
		link("controls", "unreachable")
	case NoLeader:
		link("controls", "unreachable")
	case NodeOutdated, SiteFilesMissing, QuorumAtRisk, Replication:
		link("machine", f.GetSubject())
	}
	return links
}

// merge returns the incident for a group of findings, which it reorders.
func merge(group []*Finding) *Finding {
	slices.SortStableFunc(group, compareInGroup)
	var kinds []string
	byKind := map[string][]*Finding{}
	for _, f := range group {
		if byKind[f.GetKind()] == nil {
			kinds = append(kinds, f.GetKind())
		}
		byKind[f.GetKind()] = append(byKind[f.GetKind()], f)
	}
	root := kinds[0]
	if found := only(rootKinds, kinds); found != nil {
		root = found[0]
	}

	incident := proto.CloneOf(group[0])
	incident.Title, incident.Evidence = summarize(byKind[root]), byKind[root][0].GetEvidence()
	for _, kind := range kinds {
		switch first := byKind[kind][0]; {
		case kind == root:
		case kind == Rollout && !first.GetNotice(): // the detail says why it was not rolled back
			incident.Effects = append(incident.Effects, first.GetTitle()+": "+first.GetDetail())
		default:
			incident.Effects = append(incident.Effects, summarize(byKind[kind]))
		}
	}
	for _, f := range group {
		if f.GetKind() == Deploying {
			incident.Versions = f.GetVersions()
		}
	}
	chooseCommand(incident, group)
	return incident
}

// compareInGroup keeps an incident's title steady while rates vary. Failed attempts come after what clients
// see, a deploy comes before its past failures, and routes that are equally down are sorted by name.
func compareInGroup(a, b *Finding) int {
	position := func(f *Finding) (int, string) {
		switch f.GetKind() {
		case RouteDown, Deploying:
			return 0, f.GetSubject()
		case BackendErrors:
			return 2, ""
		}
		return 1, ""
	}
	positionA, nameA := position(a)
	positionB, nameB := position(b)
	return cmp.Or(rank(a)-rank(b), positionA-positionB, cmp.Compare(nameA, nameB))
}

// summarize returns the title of the first of several findings of one kind, with the subjects of the others.
func summarize(findings []*Finding) string {
	var others []string
	seen := map[string]bool{"": true, findings[0].GetSubject(): true}
	for _, f := range findings {
		if !seen[f.GetSubject()] {
			others = append(others, f.GetSubject())
		}
		seen[f.GetSubject()] = true
	}
	if others == nil {
		return findings[0].GetTitle()
	}
	return findings[0].GetTitle() + " (also " + joinFew(others, ", ") + ")"
}

// chooseCommand sets an incident's advice and command. It undoes a change only if that can end all of the
// incident's problems.
func chooseCommand(incident *Finding, group []*Finding) {
	worst := group[0]
	if slices.ContainsFunc(group, func(f *Finding) bool {
		return !f.GetNotice() && f.GetUndo() != worst.GetUndo()
	}) {
		incident.Revision, incident.Service, incident.Change, incident.Undo = 0, "", "", ""
	}
	if incident.GetUndo() != "" {
		incident.Advice, incident.Command = incident.GetChange(), incident.GetUndo()
		return
	}

	if incident.GetChange() != "" {
		incident.Effects = append(incident.Effects, incident.GetChange())
	}
	at := slices.IndexFunc(group, func(f *Finding) bool { return cmp.Or(f.GetAdvice(), f.GetCommand()) != "" })
	if at >= 0 {
		incident.Advice, incident.Command = group[at].GetAdvice(), group[at].GetCommand()
	}
}
