package problems

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// checkRoutes reports the routes that have no usable backend or are in maintenance.
func (u *update) checkRoutes() {
	routes := map[string][]*operatorv1.BackendSummary{}
	for _, row := range u.Backends {
		routes[row.GetRoute()] = append(routes[row.GetRoute()], row)
	}
	delete(routes, "") // drained and no longer in the config
	for _, name := range slices.Sorted(maps.Keys(routes)) {
		u.checkRoute(name, routes[name])
	}
	u.checkMaintenance()
}

// checkMaintenance reports the closed routes. The routes of one host share the command that opens them.
func (u *update) checkMaintenance() {
	hostOf := func(r *fleetv1.Maintenance) string {
		if hosts := u.routes[r.GetRoute()].GetHosts(); len(hosts) > 0 && !strings.HasPrefix(hosts[0], "*") {
			return hosts[0]
		}
		return ""
	}
	closed := map[string]int{}
	for _, r := range u.Maintenance {
		closed[hostOf(r)]++
	}

	for _, r := range u.Maintenance {
		selector := r.GetRoute()
		if host := hostOf(r); host != "" && closed[host] > 1 {
			selector = host
		}
		until := "until " + formatTime(r.GetUntil())
		f := u.outage(Maintenance, Warning, r.GetRoute(), "is in maintenance", " "+until)
		f.Evidence, f.Advice = until, "to end it now, run"
		f.Command = "pyservectl maintenance end " + quote(selector)
		u.add(f)
	}
}

// checkRoute reports a route without a usable backend, or else its first such part that cannot fail over.
func (u *update) checkRoute(name string, rows []*operatorv1.BackendSummary) {
	if outage := describeOutage(rows); outage != "" {
		u.addRouteDown(name, "has no healthy backend", outage, rows)
		return
	}
	isolated := map[uint32][]*operatorv1.BackendSummary{}
	for _, row := range rows {
		if part := row.GetPart(); model.IsIsolatedPart(u.routes[name], part) {
			isolated[part] = append(isolated[part], row)
		}
	}
	for _, part := range slices.Sorted(maps.Keys(isolated)) {
		if outage := describeOutage(isolated[part]); outage != "" {
			u.addRouteDown(name, fmt.Sprint("has no healthy backend in split part ", part), outage, isolated[part])
			return
		}
	}
}

func (u *update) addRouteDown(route, what, outage string, pool []*operatorv1.BackendSummary) {
	f := u.outage(RouteDown, Critical, route, what, outage)
	f.Evidence, f.Command = strings.TrimLeft(outage, ": "), whyCommand(route)
	if address := u.drainedEndpoint(pool); address != "" {
		f.Advice, f.Command = "to end the drain, run", "pyservectl backend undrain "+quote(address)
	}
	u.add(f)
}

// outage records that a route serves no requests, and returns the finding. rest completes its message.
func (u *update) outage(kind, severity, route, what, rest string) *Finding {
	u.noteOutage(route)
	return &Finding{
		Kind: kind, Subject: route, Routes: []string{route}, Severity: severity,
		Requests: u.Traffic.GetRoutes()[route].GetRequests(),
		Title:    "Route " + route + " " + what, Message: "route " + route + " " + what + rest,
	}
}

// drainedEndpoint returns the address of a drained backend or endpoint in a pool, or "".
func (u *update) drainedEndpoint(pool []*operatorv1.BackendSummary) string {
	for _, b := range pool {
		for _, e := range b.GetEndpoints() {
			if slices.Contains(u.Drained, e.GetAddress()) {
				return e.GetAddress()
			}
		}
		if slices.Contains(u.Drained, b.GetAddress()) {
			return b.GetAddress()
		}
	}
	return ""
}

// stateOf returns the state in an entry of [operatorv1.BackendSummary.Nodes], which has the form "state: reason".
func stateOf(entry string) operatorv1.BackendState {
	state, _, _ := strings.Cut(entry, ":")
	return operatorv1.BackendState(state)
}

// describeOutage describes where or why a pool has no usable backend. It returns "" if every node has a
// usable backend.
func describeOutage(pool []*operatorv1.BackendSummary) string {
	// usableOn reports whether node has a usable backend. If the node reports no state for a backend, the
	// majority state applies.
	usableOn := func(node string) bool {
		return slices.ContainsFunc(pool, func(b *operatorv1.BackendSummary) bool {
			state := cmp.Or(stateOf(b.GetNodes()[node]), operatorv1.BackendState(b.GetState()))
			return b.GetWeight() > 0 && state.IsUsable()
		})
	}
	nodes := map[string]string{}
	for _, b := range pool {
		maps.Copy(nodes, b.GetNodes())
	}
	down := slices.DeleteFunc(slices.Sorted(maps.Keys(nodes)), usableOn)
	switch {
	case len(down) > 0 && len(down) < len(nodes):
		return " on " + formatNames(down)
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

func (u *update) checkDiscovery() {
	add := func(subject, message string) {
		u.add(&Finding{
			Kind: DiscoveryStale, Subject: subject, Severity: Warning,
			Title: "Discovery of " + subject + " is stale", Evidence: message, Message: message,
			Command: "pyservectl get backends",
		})
	}
	for _, s := range u.Status.GetStaleSources() {
		add(s.GetSubject(), fmt.Sprintf("the endpoints of %s have not been updated for %s: %s",
			s.GetSubject(), u.age(s.GetSince()), s.GetReason()))
	}
	byBackend := map[string][]*fleetv1.StaleName{}
	for _, n := range u.Status.GetStaleNames() {
		byBackend[n.GetBackend()] = append(byBackend[n.GetBackend()], n)
	}
	for _, backend := range slices.Sorted(maps.Keys(byBackend)) {
		oldest := slices.MinFunc(byBackend[backend], func(a, b *fleetv1.StaleName) int {
			return a.GetResolved().AsTime().Compare(b.GetResolved().AsTime())
		})
		nodes := "node " + oldest.GetNode()
		if more := len(byBackend[backend]) - 1; more > 0 {
			nodes += fmt.Sprintf(" and %d more", more)
		}
		add(backend, fmt.Sprintf("the endpoints of %s are %s old on %s: %s",
			backend, u.age(oldest.GetResolved()), nodes, oldest.GetError()))
	}
}

// endpoint is an endpoint or a single-endpoint backend.
type endpoint interface {
	GetAddress() string
	GetState() string
	GetReason() string
	GetNodes() map[string]string
}

// endpointOutage describes why an endpoint is down on some or all nodes. state is empty if the endpoint is up.
func endpointOutage(e endpoint) (state, reason string) {
	if operatorv1.BackendState(e.GetState()).IsDown() {
		return e.GetState(), e.GetReason()
	}
	var nodes []string
	for node, entry := range e.GetNodes() {
		if stateOf(entry).IsDown() {
			nodes = append(nodes, node)
		}
	}
	if slices.Sort(nodes); len(nodes) == 0 {
		return "", ""
	}
	return "down on " + formatNames(nodes), e.GetNodes()[nodes[0]]
}

// checkEndpoints reports endpoints that are down, and those with failed attempts, which retries can hide from
// clients. Routes that share an endpoint share the finding.
func (u *update) checkEndpoints() {
	avoided := u.avoidedEndpoints()
	var all []*Finding
	merged := map[[2]string]*Finding{}
	check := func(b *operatorv1.BackendSummary, e endpoint) {
		name, rates := e.GetAddress(), u.Traffic.GetBackends()[b.GetAddress()]
		if name != b.GetAddress() {
			name, rates = name+" of "+b.GetAddress(), u.Traffic.GetEndpoints()[name]
		}
		state, reason := endpointOutage(e)
		if refusal := avoided[[2]string{b.GetAddress(), e.GetAddress()}]; state == "" && refusal != "" {
			state, reason = "unreachable", refusal
		}
		var f *Finding
		switch c := countsOf(rates, u.Traffic.GetSeconds()); {
		case state != "":
			f = &Finding{Kind: Endpoint, Title: "Endpoint " + name + " is " + state, Evidence: reason, State: state}
		case c.failing(noticeRatio) || c.errors > 0 && c.errors >= c.requests:
			f = &Finding{
				Kind: BackendErrors, Title: c.errorShare() + " of attempts to " + name + " are failing",
				Evidence: c.describe("attempts"), State: c.errorShare() + " errors",
			}
		default:
			return
		}
		k := [2]string{f.GetTitle(), f.GetEvidence()}
		if merged[k] == nil {
			f.Subject, f.Backend, f.Severity, f.Notice = e.GetAddress(), b.GetAddress(), Warning, true
			f.Message = messageOf(f.GetTitle(), f.GetEvidence())
			f.Command = whyCommand(b.GetAddress())
			merged[k], f.Requests, all = f, rates.GetErrors(), append(all, f)
		}
		merged[k].Routes = append(merged[k].Routes, b.GetRoute())
	}
	for _, b := range u.Backends {
		if len(b.GetEndpoints()) == 0 {
			check(b, b)
		}
		for _, e := range b.GetEndpoints() {
			if !e.GetPending() { // it gets no requests
				check(b, e)
			}
		}
	}
	for _, f := range all {
		u.add(f)
	}
}

// maxSuspects limits the number of backends that one update asks a node about.
const maxSuspects = 10

// avoidedEndpoints asks the busiest node which endpoints it avoids, and why, for each backend with failed attempts.
// A node avoids a dead endpoint after one failed connection, so the error counters barely change, and the default
// health check takes 15 s to detect the failure. The keys are a backend and an endpoint.
func (u *update) avoidedEndpoints() map[[2]string]string {
	node := u.topNode(requests)
	if u.Ask == nil || node == "" {
		return nil
	}
	suspects := map[string]float32{}
	for k, c := range u.open {
		if k.kind == Endpoint {
			suspects[c.backend] = 0
		}
	}
	for address, r := range u.Traffic.GetBackends() {
		if r.GetErrors() > 0 {
			suspects[address] = r.GetErrors()
		}
	}
	avoided := map[[2]string]string{}
	for _, address := range largestFirst(suspects)[:min(len(suspects), maxSuspects)] {
		for _, e := range u.Ask(node, &fleetv1.NodeCommand{Backend: address}).GetVerdicts().GetEvidence() {
			if e.GetRefused() != "" {
				avoided[[2]string{address, cmp.Or(e.GetEndpoint(), address)}] = "node " + node + ": " + e.GetRefused()
			}
		}
	}
	return avoided
}
