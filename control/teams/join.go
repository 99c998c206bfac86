package teams

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Join merges the configs into the resources of one revision. s must contain the cluster's config, each team's
// config must have passed [Check], and the grants must not overlap. changed is the owner whose config is new;
// problem messages are addressed to that owner. The resources are nil if any problem is an error.
//
// A team's route inherits the access control that would apply to its requests if there were no teams. The
// route replaces any cluster route that matches the same requests.
func (s State) Join(changed string) (*model.Resources, []Problem) {
	cluster := s[""]
	if !s.HasTeams() {
		return cluster.Resources, nil
	}
	j := &joiner{out: copyOf(cluster.Resources), cluster: indexCluster(cluster), changed: changed}
	j.tcp = cluster.Resources.TCPClaims()
	j.defaults = cluster.DefaultAccess
	for name := range cluster.Resources.Routes {
		if team := s.Owner(name); team != "" {
			j.errorf(name, "names starting with %q are reserved for team %s", team+"/", team)
		}
	}
	for _, team := range slices.Sorted(maps.Keys(s))[1:] {
		j.add(s[team])
	}
	if len(j.out.Routes) > config.MaxRoutes {
		j.errorf("", "too many routes in the cluster: %d (limit %d)", len(j.out.Routes), config.MaxRoutes)
	}
	if FirstError(j.problems) != nil {
		return nil, j.problems
	}
	if changed != "" && s[changed] != nil {
		j.warnOfUncertifiedHosts(s[changed].Resources)
	}
	if j.cluster.defaultsUsed {
		maps.Copy(j.out.Files, cluster.DefaultAccess.Files)
	}
	return j.out, j.problems
}

// copyOf returns a copy of r whose per-owner maps may be modified.
func copyOf(r *model.Resources) *model.Resources {
	out := *r
	out.Routes, out.Pools, out.Files, out.Texts = cloned(r.Routes), cloned(r.Pools), cloned(r.Files), cloned(r.Texts)
	out.Secrets = cloned(r.Secrets)
	return &out
}

// cloned is like [maps.Clone], but never returns nil.
func cloned[M ~map[string]V, V any](m M) M {
	if m == nil {
		return M{}
	}
	return maps.Clone(m)
}

type joiner struct {
	out      *model.Resources
	cluster  *clusterRules
	defaults *model.DefaultAccess
	tcp      model.TCPClaims
	changed  string
	problems []Problem
}

func (j *joiner) errorf(route, format string, args ...any) {
	j.problems = append(j.problems, Problem{Route: route, Message: fmt.Sprintf(format, args...)})
}

// warnf adds a warning about a team's route, unless another team made the change.
func (j *joiner) warnf(route, format string, args ...any) {
	if j.changed == "" || Owns(j.changed, route) {
		j.problems = append(j.problems, Problem{Route: route, Message: fmt.Sprintf(format, args...), Warning: true})
	}
}

func (j *joiner) add(c *Config) {
	r := c.Resources
	maps.Copy(j.out.Routes, r.Routes)
	maps.Copy(j.out.Pools, r.Pools)
	maps.Copy(j.out.Files, r.Files)
	maps.Copy(j.out.Texts, r.Texts)
	maps.Copy(j.out.Secrets, r.Secrets)
	j.warnOfTCPRoutes(r)
	if !j.cluster.guarded && !j.cluster.namesHosts {
		return
	}
	rules := rulesOf(r.Routes)
	if j.cluster.guarded {
		rules = j.protect(c, rules)
	}
	for _, t := range rules {
		j.replace(t)
	}
}

// warnOfTCPRoutes warns about a team's hosts whose connections go to one of the cluster's TCP routes.
func (j *joiner) warnOfTCPRoutes(r *model.Resources) {
	if len(j.tcp) == 0 {
		return
	}
	all, shared := j.out.Listeners(), slices.Sorted(maps.Keys(j.cluster.listeners))
	for _, name := range slices.Sorted(maps.Keys(r.Routes)) {
		for _, host := range r.Routes[name].GetHosts() {
			for _, l := range shared {
				if tcp := j.tcp.Route(l, host); tcp != "" && (model.HasTLS(all[l]) || j.tcp.Route(l, "") != "") {
					j.warnf(name, "the cluster's TCP route %q intercepts connections for %s on listener %s",
						tcp, host, model.ListenerDisplayName(l))
				}
			}
		}
	}
}

// warnOfUncertifiedHosts warns about a team's TLS hosts that the cluster's config gives no certificate.
func (j *joiner) warnOfUncertifiedHosts(r *model.Resources) {
	hosts := j.out.UncertifiedHosts(r.Routes)
	for _, name := range slices.Sorted(maps.Keys(r.Routes)) {
		for _, host := range r.Routes[name].GetHosts() {
			if i, found := slices.BinarySearch(hosts, host); found {
				hosts = slices.Delete(hosts, i, i+1)
				j.warnf(name, "no certificate covers %s: clients will reject the connection; ask an admin to add one", host)
			}
		}
	}
}

// replace removes t's host from the cluster's routes that match the same requests, since nodes reject duplicates.
func (j *joiner) replace(t *rule) {
	for _, same := range j.cluster.at[t.place()] {
		if same.conditions != t.conditions || same.priority != t.priority || same.order != t.order {
			continue
		}
		if slices.ContainsFunc(same.route.GetListeners(), func(l string) bool { return !j.cluster.listeners[l] }) {
			j.errorf(t.name, "matches the same requests as the cluster's route %q, which also serves other listeners", same.name)
			continue
		}
		if same.guard == nil {
			j.warnf(t.name, "replaces the cluster's route %q for %s", same.name, t.host)
		}
		route := proto.CloneOf(j.out.Routes[same.name])
		route.Hosts = slices.DeleteFunc(route.Hosts, func(host string) bool { return host == t.host })
		if j.out.Routes[same.name] = route; len(route.Hosts) == 0 {
			delete(j.out.Routes, same.name)
			for _, pool := range poolNames(route) {
				delete(j.out.Pools, *pool)
			}
		}
	}
}

// protect adds the cluster's access control options (guards) to a team's routes. It returns the rules of those
// routes and of any derived routes.
func (j *joiner) protect(c *Config, rules []*rule) []*rule {
	rules = j.cluster.assignGuards(rules, j.errorf)
	first := make(map[string]guard, len(c.Resources.Routes))
	for _, t := range rules {
		g, seen := first[t.name]
		switch {
		case !seen && !t.narrowed:
			if first[t.name] = t.guard; t.guard != nil {
				j.out.Routes[t.name] = j.guarded(c.Team, t)
			}
		case t.narrowed:
			j.derive(c, t)
		case !slices.Equal(g, t.guard):
			rest := proto.CloneOf(j.out.Routes[t.name])
			rest.Hosts = slices.DeleteFunc(rest.Hosts, func(host string) bool { return host == t.host })
			j.out.Routes[t.name] = rest
			j.derive(c, t)
		}
	}
	return rules
}

// derive adds a derived route for the host and path of a team's route that require different access control.
func (j *joiner) derive(c *Config, t *rule) {
	name := partName(t.name, []string{t.host}, t.match, t.path)
	if j.out.Routes[name] != nil {
		j.errorf(t.name, "name %q is reserved for a route derived from this one", name)
		return
	}
	route := j.guarded(c.Team, t)
	if t.narrowed && route.StripPath && route.StripPrefix == "" {
		route.StripPrefix = route.Path
	}
	route.Hosts, route.Match, route.Path = []string{t.host}, t.match, t.path
	for _, pool := range poolNames(route) {
		own := name + (*pool)[len(t.name):] // keep the split suffix
		j.out.Pools[own], *pool = c.Resources.Pools[*pool], own
	}
	j.out.Routes[name] = route
}

func partName(route string, hosts []string, match resourcev1.PathMatch, path string) string {
	return fmt.Sprintf("%s [%s]", route, model.RuleText(hosts, match, path, ""))
}

// PartsOf returns the sorted names of the routes that Join has derived from a team's route.
func PartsOf(joined *model.Resources, route string) []string {
	return slices.Sorted(slices.Values(Parts(joined)[route]))
}

// Parts returns the names of the derived routes, by the name of the route that they were derived from.
func Parts(joined *model.Resources) map[string][]string {
	parts := map[string][]string{}
	for name, r := range joined.Routes {
		if !strings.HasSuffix(name, "]") {
			continue
		}
		if route, ok := strings.CutSuffix(name, partName("", r.GetHosts(), r.GetMatch(), r.GetPath())); ok {
			parts[route] = append(parts[route], name)
		}
	}
	return parts
}

// guarded returns a copy of t's route with t's guard applied. A route has only one value for each option, so
// the cluster's options may conflict with the team's. On conflict, a change to the team's config is rejected,
// whereas a change to the cluster's config overrides the team's option.
func (j *joiner) guarded(team string, t *rule) *resourcev1.Route {
	route := proto.CloneOf(t.route)
	for i, value := range t.guard {
		if value == nil {
			continue
		}
		o := &model.AccessOptions[i]
		if o.IsSet(route) {
			switch both := combine(value, route.ProtoReflect().Get(o.Field).Message().Interface()); {
			case both != nil:
				value = both
			case j.changed == team:
				j.errorf(t.name, "%s conflicts with the %[1]s that the cluster's config sets for %s: remove it to inherit the cluster's",
					o.Name, t.host)
			default:
				j.warnf(t.name, "the cluster's config overrides this route's %s for %s", o.Name, t.host)
			}
		}
		route.ProtoReflect().Set(o.Field, protoreflect.ValueOfMessage(j.markInherited(value).ProtoReflect()))
	}
	return route
}

// markInherited returns the value of a cluster's option for a team's route. A login gets the mark
// that makes the route share the cluster's sessions.
func (j *joiner) markInherited(option proto.Message) proto.Message {
	auth, _ := option.(*resourcev1.Auth)
	if auth.GetOidc() == nil {
		return option
	}

	auth = proto.CloneOf(auth)
	login := auth.GetOidc()
	secret, ok := j.out.Files[login.ClientSecretFile]
	if !ok {
		secret = j.defaults.Files[login.ClientSecretFile]
	}
	login.ClientSecretFile += model.InheritedSuffix
	j.out.Files[login.ClientSecretFile] = secret
	return auth
}
