package problems

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// This file decides which changes of a revision can cause a finding. The lists hold field names of Route and
// Pool. Those for failures and rejections name the harmless fields, so that a new option is a suspect.
var (
	matchFields = []string{"path", "match", "hosts", "methods", "headers", "query", "clients", "listeners", "priority"}
	// connectionFields can make a running backend unusable.
	connectionFields = []string{"health_check", "tls", "http2", "send_proxy_protocol"}
	// harmlessFields cause no finding. A route's position changes whenever another route is inserted.
	harmlessFields = []string{
		"compression", "security_headers", "response_headers", "error_pages", "mirror", "order", "rank", "pool",
	}
	// rejectionFields can cause a 4xx status, but no failure or delay. failureFields are the reverse.
	rejectionFields = []string{"ip", "rate_limit", "cors", "max_body_bytes", "hosts"}
	failureFields   = []string{"timeouts", "retries", "circuit_breaker", "outlier_detection", "slow_start"}
)

// configChange is what a revision changed. It does not retain the configs, which can be large.
type configChange struct {
	compared     time.Time
	routes       map[string]routeChange // only the created and changed routes
	rerouted     bool                   // some requests may match another route, or none
	listeners    bool
	certificates bool
}

type routeChange struct {
	created bool
	fields  []string // of the route and its pools, except the backends
	// added and removed hold backend addresses. A created route adds only those that no route had.
	added, removed []string
}

// relevantChanges returns the names of the changes in a candidate's revision that can cause a finding.
func (u *update) relevantChanges(f *Finding, candidate *cause) (names []string) {
	change := u.changeOf(candidate.revision)
	add := func(changed bool, name string) {
		if changed {
			names = append(names, name)
		}
	}

	switch f.GetKind() {
	case Certificate:
		add(change.certificates, "certificates")
		add(change.listeners && f.GetState() == stateCRL, "listeners")
	case UnmatchedRequests, TrafficDrop:
		add(change.rerouted, "routing")
		add(change.listeners, "listeners")
		add(change.certificates && f.GetKind() == TrafficDrop, "certificates")
	case DiscoveryStale:
		for _, r := range change.routes {
			add(slices.Contains(r.added, f.GetSubject()), "backends")
		}
	default:
		for _, route := range f.GetRoutes() {
			own := u.relevantToRoute(f, route, change.routes[route], candidate.time)
			if own == nil && f.GetKind() == Endpoint {
				return nil // it is also down for a route that the revision did not affect
			}
			names = append(names, own...)
		}
		if names == nil && (f.GetKind() == ClientErrors || f.GetState() == stateRedirected) {
			add(change.rerouted, "routing")
			add(change.listeners, "listeners")
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// relevantToRoute is like relevantChanges, for one route of a finding.
func (u *update) relevantToRoute(f *Finding, route string, change routeChange, applied time.Time) []string {
	// An ejection follows failed requests, whatever their cause. Any other state means a failed connection
	// or health check, which most options cannot cause.
	var ejected, unreachable, addedIsDown bool
	for _, e := range u.downEndpoints[route] {
		isOther := f.GetKind() == Endpoint && e != f
		if isOther || e.GetSince().AsTime().Before(applied) && !u.rollingOut() {
			continue
		}
		if operatorv1.BackendState(e.GetState()) == operatorv1.BackendEjected {
			ejected = true
		} else {
			unreachable = true
		}
		addedIsDown = addedIsDown || slices.Contains(change.added, e.GetBackend())
	}

	var names []string
	backends := len(change.added)+len(change.removed) > 0
	switch kind := f.GetKind(); {
	case kind == LoginFailing:
		return only(change.fields, []string{"auth"})
	case kind == ClientErrors, f.GetState() == stateRedirected:
		names = without(change.fields, harmlessFields, failureFields)
	case unreachable, kind == RouteDown && !ejected:
		names = only(change.fields, connectionFields)
		backends = addedIsDown || kind != Endpoint && len(change.removed) > 0
		change.created = false
	default:
		names = without(change.fields, harmlessFields, rejectionFields)
	}

	switch {
	case change.created:
		return []string{"routing"}
	case backends:
		return append(names, "backends")
	}
	return names
}

// changeOf compares a revision with its parent. If either is not stored, nothing counts as changed.
func (u *update) changeOf(r *operatorv1.RevisionSummary) *configChange {
	if known := u.changes[r.GetRevision()]; known != nil {
		return known
	}
	change := &configChange{}
	if u.ConfigOf != nil {
		before, after := u.ConfigOf(r.GetParent()), u.ConfigOf(r.GetRevision())
		if before != nil && after != nil {
			change = compareConfigs(before, after)
		}
	}

	change.compared = u.Now
	if u.changes == nil {
		u.changes = map[uint64]*configChange{}
	}
	u.changes[r.GetRevision()] = change
	return change
}

func compareConfigs(before, after *model.Resources) *configChange {
	change := &configChange{
		routes:       map[string]routeChange{},
		listeners:    !equalMaps(before.Listeners(), after.Listeners()),
		certificates: !equalMaps(before.Certificates, after.Certificates) || !proto.Equal(before.ACME, after.ACME),
	}
	known := map[string]bool{}
	for name, route := range before.Routes {
		change.rerouted = change.rerouted || after.Routes[name] == nil
		for address := range backendsOf(before, route) {
			known[address] = true
		}
	}

	for name := range after.Routes {
		r := compareRoutes(before, after, name)
		if r.created {
			r.added = slices.DeleteFunc(r.added, func(address string) bool { return known[address] })
		}
		if r.created || len(r.fields)+len(r.added)+len(r.removed) > 0 {
			change.routes[name] = r
		}
		change.rerouted = change.rerouted || r.created || only(r.fields, matchFields) != nil
	}
	return change
}

func compareRoutes(before, after *model.Resources, name string) routeChange {
	old, route := before.Routes[name], after.Routes[name]
	change := routeChange{created: old == nil}
	oldBackends, backends := backendsOf(before, old), backendsOf(after, route)
	change.added, change.removed = missingBackends(backends, oldBackends), missingBackends(oldBackends, backends)
	if change.created {
		change.fields = only(changedFields(old, route), []string{"auth"})
		return change
	}

	change.fields = changedFields(old, route)
	oldPools := maps.Collect(before.PoolsOf(old))
	for part, pool := range after.PoolsOf(route) {
		change.fields = append(change.fields, without(changedFields(oldPools[part], pool), []string{"backends"})...)
	}
	return change
}

// backendsOf returns the backends of a route that get requests, by address.
func backendsOf(config *model.Resources, route *resourcev1.Route) map[string]*resourcev1.Backend {
	backends := map[string]*resourcev1.Backend{}
	for _, pool := range config.PoolsOf(route) {
		for _, b := range pool.GetBackends() {
			if b.GetWeight() > 0 {
				backends[model.BackendAddress(b)] = b
			}
		}
	}
	return backends
}

// missingBackends returns the addresses of the backends that others lacks or connects to differently.
func missingBackends(backends, others map[string]*resourcev1.Backend) (addresses []string) {
	for address, b := range backends {
		other := others[address]
		if other == nil || other.GetTls() != b.GetTls() || other.GetHttp2() != b.GetHttp2() {
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// changedFields returns the names of the fields that differ. Either message may be a nil pointer.
func changedFields[M proto.Message](a, b M) (names []string) {
	if proto.Equal(a, b) {
		return nil
	}
	x, y := a.ProtoReflect(), b.ProtoReflect()
	fields := x.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if x.Has(field) != y.Has(field) || !x.Get(field).Equal(y.Get(field)) {
			names = append(names, string(field.Name()))
		}
	}
	return names
}

func equalMaps[M proto.Message](a, b map[string]M) bool {
	return maps.EqualFunc(a, b, func(x, y M) bool { return proto.Equal(x, y) })
}

// only returns the names that are in a list, or nil.
func only(names, list []string) (kept []string) {
	for _, name := range names {
		if slices.Contains(list, name) {
			kept = append(kept, name)
		}
	}
	return kept
}

// without returns the names that are in none of the lists, or nil.
func without(names []string, lists ...[]string) (kept []string) {
	excluded := slices.Concat(lists...)
	for _, name := range names {
		if !slices.Contains(excluded, name) {
			kept = append(kept, name)
		}
	}
	return kept
}
