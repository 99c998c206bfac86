package teams

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// guard holds a cluster route's value for each of [model.AccessOptions], or nil for an unset option. Equal values share
// a pointer. A route without access control has a nil guard.
type guard []proto.Message

// includes reports whether g has every option of o.
func (g guard) includes(o guard) bool {
	for i, option := range o {
		if option != nil && (g == nil || g[i] != option) {
			return false
		}
	}
	return true
}

// guardValues holds the canonical pointer of each value in a guard.
type guardValues map[guardKey]proto.Message

type guardKey struct{ option, encoded string }

// guardOf returns the guard of a route, which may be nil.
func (known guardValues) guardOf(r *resourcev1.Route) (g guard) {
	for i := range model.AccessOptions {
		o := &model.AccessOptions[i]
		if !o.IsSet(r) {
			continue
		}
		if g == nil {
			g = make(guard, len(model.AccessOptions))
		}
		value := r.ProtoReflect().Get(o.Field).Message().Interface()
		encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(value)
		key := guardKey{o.Name, string(encoded)}
		if known[key] == nil || err != nil {
			known[key] = value
		}
		g[i] = known[key]
	}
	return g
}

// clusterRules indexes the cluster's routes on the listeners that serve the teams' routes.
type clusterRules struct {
	listeners map[string]bool
	at        ruleIndex
	withGuard map[string][]*rule // by host, shortest path first
	defaults  guard

	namesHosts   bool // some route lists hosts
	guarded      bool // some route, or server.defaults, has a guard
	defaultsUsed bool // a team's route inherits from server.defaults
}

func indexCluster(cluster *Config) *clusterRules {
	c := &clusterRules{listeners: map[string]bool{model.ListenerName: true}, at: ruleIndex{}, withGuard: map[string][]*rule{}}
	for name, l := range cluster.Resources.FurtherListeners {
		if l.GetAdditional().GetDefault() {
			c.listeners[name] = true
		}
	}
	guardOf := guardValues{}.guardOf
	c.defaults = guardOf(cluster.DefaultAccess.Route)
	for _, r := range slices.Backward(rulesOf(cluster.Resources.Routes)) {
		if named := r.route.GetListeners(); len(named) > 0 {
			shared := slices.DeleteFunc(slices.Clone(named), func(l string) bool { return !c.listeners[l] })
			if r.partial = len(shared) < len(c.listeners); len(shared) == 0 {
				continue
			}
		}
		c.at.add(r)
		c.namesHosts = c.namesHosts || r.host != ""
		if r.guard = guardOf(r.route); r.guard != nil {
			c.withGuard[r.host] = append(c.withGuard[r.host], r)
		}
	}
	c.guarded = len(c.withGuard) > 0 || c.defaults != nil
	return c
}

// maxRules limits the rules that assignGuards derives for one team.
const maxRules = 4 * MaxRoutes

// assignGuards gives each of a team's rules the guard that would apply to its requests without teams. If only
// some of a rule's paths need a guard, it appends a narrower rule, or reports an error if it cannot.
func (c *clusterRules) assignGuards(rules []*rule, errorf func(route, format string, args ...any)) []*rule {
	own, written := ruleIndex{}, len(rules)
	for _, t := range rules {
		own.add(t)
	}
	for i := 0; i < len(rules); i++ {
		t := rules[i]
		cover := c.cover(t)
		if cover != nil {
			t.guard = cover.guard
		} else {
			t.guard, c.defaultsUsed = c.defaults, true
		}
		for g := range c.guardedNear(t.host) {
			switch {
			case t.guard.includes(g.guard), !t.sharesPath(g), g.outranks(t), cover != nil && cover.outranks(g):
			case shields(own, t, g), shields(c.at, t, g):
			case t.match == matchPrefix && g.match != matchRegex && hostContains(g.host, t.host) &&
				pathContains(t.path, g.path) && g.pathRank() > t.pathRank():
				part := *t
				part.match, part.path, part.stem, part.narrowed = g.match, g.path, g.path, true
				rules = append(rules, &part)
				own.add(&part)
			default:
				errorf(t.name, "could capture requests for %s from the cluster's route %q, "+
					"bypassing its auth or ip options; "+
					"change the hosts, path, conditions, priority or order of either route", t.host, g.name)
			}
		}
		if len(rules)-written > maxRules {
			errorf(t.name, "the cluster's auth and ip options divide the team's routes into more than %d parts", maxRules)
			return nil
		}
	}
	return rules
}

// cover returns the cluster's highest-ranking rule that matches every request that t matches, or nil.
func (c *clusterRules) cover(t *rule) (best *rule) {
	for host := range model.HostsAround(t.host) {
		for r := range c.at.containing(host, t) {
			if (r.count == 0 || r.conditions == t.conditions) && (best == nil || r.outranks(best)) {
				best = r
			}
		}
	}
	return best
}

// guardedNear yields the guarded rules whose host pattern overlaps host, which may be a name or a wildcard.
func (c *clusterRules) guardedNear(host string) iter.Seq[*rule] {
	hosts := slices.Collect(model.HostsAround(host))
	if strings.HasPrefix(host, "*.") {
		for _, inner := range slices.Sorted(maps.Keys(c.withGuard)) {
			if inner != host && hostContains(host, inner) {
				hosts = append(hosts, inner)
			}
		}
	}
	return func(yield func(*rule) bool) {
		for _, host := range hosts {
			if slices.ContainsFunc(c.withGuard[host], func(r *rule) bool { return !yield(r) }) {
				return
			}
		}
	}
}

// shields reports whether some rule in x takes precedence over rule t for every request that matches both t and
// rule g.
func shields(x ruleIndex, t, g *rule) bool {
	for r := range x.containing(t.host, g) {
		if r.outranks(t) && (r.count == 0 || r.conditions == t.conditions || r.conditions == g.conditions) {
			return true
		}
	}
	return false
}

// combine returns a value that admits only the clients that both values of an option admit, or nil if there is none.
func combine(cluster, team proto.Message) proto.Message {
	if proto.Equal(cluster, team) {
		return cluster
	}
	if a, ok := cluster.(*resourcev1.AddressFilter); ok {
		if both := intersect(a, team.(*resourcev1.AddressFilter)); both != nil {
			return both
		}
	}
	return nil
}

// intersect returns the intersection of two filters, or nil if a single filter cannot express it.
func intersect(a, b *resourcev1.AddressFilter) *resourcev1.AddressFilter {
	out := proto.CloneOf(a)
	out.Deny = slices.Compact(slices.Sorted(slices.Values(slices.Concat(a.Deny, b.Deny))))
	if out.DenyFile == "" {
		out.DenyFile = b.DenyFile
	} else if b.DenyFile != "" && b.DenyFile != a.DenyFile {
		return nil
	}
	switch {
	case len(b.Allow) == 0 && b.AllowFile == "":
	case len(a.Allow) == 0 && a.AllowFile == "":
		out.Allow, out.AllowFile = b.Allow, b.AllowFile
	case a.AllowFile != "" || b.AllowFile != "":
		return nil
	default:
		if out.Allow = commonNetworks(a.Allow, b.Allow); len(out.Allow) == 0 {
			return nil // an empty list would admit everyone
		}
	}
	return out
}

// commonNetworks returns the intersection of two network lists. Two networks are either nested or disjoint.
func commonNetworks(a, b []string) (out []string) {
	for _, lists := range [][2][]string{{a, b}, {b, a}} {
		outer := map[netip.Prefix]bool{}
		for _, text := range lists[0] {
			if network, err := netip.ParsePrefix(text); err == nil {
				outer[network.Masked()] = true
			}
		}
		for _, text := range lists[1] {
			network, err := netip.ParsePrefix(text)
			for bits := network.Bits(); err == nil && bits >= 0; bits-- {
				if outer[netip.PrefixFrom(network.Addr(), bits).Masked()] {
					out = append(out, text)
				}
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
