package translate

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/model"
)

const reasonLimitExceeded = "LimitExceeded"

// table holds the routes of one Gateway's config. Routes are added oldest first, and never change what earlier ones
// have added, so a new route changes only its own lines.
type table struct {
	lines      [sectionCount][]routeLine
	tcp        []*line
	files      map[string][]byte
	terminated map[*listener][]string // the hosts of TLSRoutes on listeners that terminate TLS

	slots       map[slot][]*match
	regexHosts  map[address]bool
	httpPaths   httpPaths
	names       map[string]int // how often each name was requested
	services    map[string]bool
	usage       usage
	byNamespace map[string]*usage
	pending     change
}

// Sections of the HTTP routes. The catch-all routes of hosts with regexes must follow those regexes.
const (
	httpSection   = iota
	rankedSection // the regex routes of Ingresses
	catchAllSection
	remainderSection // the regexes of GRPCRoutes, for requests that are not gRPC calls
	remainderCatchAllSection
	sectionCount
)

// routeLine is an HTTP route in the config.
type routeLine struct {
	keys    string // precede the action's keys
	action  *action
	ports   []*port
	hosts   []string // the empty host stands for all
	isRegex bool
	rank    int
}

type address struct {
	port *port
	host string
}

// slot identifies the matches that differ only in their conditions. TCP routes have an empty path.
type slot struct {
	address
	pathMatch
}

// change records what the current route has added, so that it can be undone.
type change struct {
	slots []slot
	names []string
	cost  usage
	full  bool // a slot has too many matches
}

// placeRoutes builds the Gateway's table. If the routes exceed a limit, it halves the share that one namespace may use
// until they fit, so that the largest namespaces lose their newest routes.
func (g *gateway) placeRoutes() *table {
	regexHosts := map[address]bool{}
	var matches, slots int
	for _, b := range g.bindings {
		matches += len(b.reported().matches)
		slots += len(b.reported().matches) * len(b.sites)
		if slices.ContainsFunc(b.reported().matches, func(m *match) bool { return m.kind == gatewayv1.PathMatchRegularExpression }) {
			for _, s := range b.sites {
				regexHosts[address{s.listener.port, s.host}] = true
			}
		}
	}
	httpPaths := g.httpPaths()
	const maxDivisor = 64
	closed := closedHosts{}
	for divisor := 1; ; {
		t := newTable(matches, slots)
		t.regexHosts, t.httpPaths = regexHosts, httpPaths
		fits := true
		for _, b := range g.bindings {
			if b.overLimit = closed.check(b); b.overLimit == nil {
				fits = t.add(b, divisor) && fits
			}
		}
		if !fits && divisor < maxDivisor {
			divisor *= 2
		} else if !closed.add(g.bindings) {
			t.isolateListeners(g)
			slices.SortStableFunc(t.lines[rankedSection], func(a, b routeLine) int {
				return cmp.Compare(a.rank, b.rank)
			})
			return t
		}
	}
}

// newTable returns an empty table with room for the expected numbers of matches and slots.
func newTable(matches, slots int) *table {
	limit := limits[routeCount].max
	matches = min(matches, limit)
	t := &table{
		files:       map[string][]byte{},
		terminated:  map[*listener][]string{},
		slots:       make(map[slot][]*match, min(slots, limit)),
		names:       make(map[string]int, matches),
		services:    map[string]bool{},
		byNamespace: map[string]*usage{},
	}
	t.lines[httpSection] = make([]routeLine, 0, matches)
	return t
}

// add adds a route unless it exceeds a limit. It returns false if the route is within its namespace's share, but the
// Gateway is full.
func (t *table) add(b *binding, divisor int) bool {
	if len(b.sites) == 0 {
		return true
	}
	linesBefore, tcpBefore := t.lines, t.tcp
	rules := b.reported()
	t.pending = change{slots: t.pending.slots[:0], names: t.pending.names[:0]}
	for _, m := range rules.matches {
		if t.pending.cost[routeBytes] <= limits[routeBytes].max {
			t.addMatch(m, b.sites)
		}
	}
	var terminated []site
	if rules.stream != "" && b.ingress != nil {
		t.addPassthrough(b)
	} else if rules.stream != "" {
		terminated = t.addStream(b)
	}
	for _, service := range rules.services {
		if !t.services[service] {
			t.pending.cost[serviceCount]++
		}
	}
	own := t.byNamespace[b.GetNamespace()]
	if own == nil {
		own = new(usage)
		t.byNamespace[b.GetNamespace()] = own
	}
	if b.overLimit = own.check(t.pending.cost, divisor, reasonLimitExceeded); t.pending.full {
		b.overLimit = problemf(reasonLimitExceeded, "a hostname and path can have at most %d matches", maxMatchesPerPath)
	}
	full := t.usage.check(t.pending.cost, 1, reasonLimitExceeded)
	fits := b.overLimit != nil || full == nil
	if b.overLimit = cmp.Or(b.overLimit, full); b.overLimit != nil {
		t.lines, t.tcp = linesBefore, tcpBefore
		for _, s := range t.pending.slots {
			t.slots[s] = t.slots[s][:len(t.slots[s])-1]
		}
		for _, name := range t.pending.names {
			delete(t.names, name)
		}
		return fits
	}
	own.add(t.pending.cost)
	t.usage.add(t.pending.cost)
	maps.Copy(t.files, rules.files)
	for _, service := range rules.services {
		t.services[service] = true
	}
	for _, s := range terminated {
		t.terminated[s.listener] = append(t.terminated[s.listener], s.host)
	}
	return true
}

// claim adds a match to a slot, and returns its rank among the equally specific ones. ok is false if an earlier match
// has the same conditions; nodes would merge the two.
func (t *table) claim(s slot, m *match) (rank int, ok bool) {
	earlier := t.slots[s]
	for _, other := range earlier {
		if m.isHiddenBy(other) {
			return 0, false
		}
		if other.specificity == m.specificity {
			rank++
		}
	}
	if len(earlier) == maxMatchesPerPath {
		t.pending.full = true
		return 0, false
	}
	t.slots[s], t.pending.slots = append(earlier, m), append(t.pending.slots, s)
	return rank, true
}

// variant is a match on some hosts of some ports, where it has the same keys.
type variant struct {
	variantKey
	ports []*port
	hosts []string
}

type variantKey struct {
	match            *match
	order            int
	redirect         string
	asRegex, anyHost bool
}

// addMatch adds as few routes as possible for a match, since rate limits and metrics are per route.
func (t *table) addMatch(m *match, sites []site) {
	if len(m.variants) > 0 {
		t.addVariants(m, sites)
	}

	variants := make([]variant, 0, 2) // usually for HTTP and HTTPS
	for _, s := range sites {
		at := address{s.listener.port, s.host}
		if m.calls == nil {
			variants = t.claimVariant(variants, m, at)
			continue
		}
		for _, m := range t.httpPaths.split(m, at, t.regexHosts[at]) {
			variants = t.claimVariant(variants, m, at)
		}
	}
	for i := range variants {
		v := &variants[i]
		j := slices.IndexFunc(variants[i+1:], func(later variant) bool {
			return later.variantKey == v.variantKey && slices.Equal(later.hosts, v.hosts)
		})
		if j >= 0 {
			variants[i+1+j].ports = append(v.ports, variants[i+1+j].ports...)
		} else {
			t.addVariant(v.match, v)
		}
	}
}

// claimVariant claims a match's slot at an address, and adds the address to the variants.
func (t *table) claimVariant(variants []variant, m *match, at address) []variant {
	rank, ok := t.claim(slot{at, m.pathMatch}, m)
	if !ok {
		return variants
	}
	key := variantKey{
		match:    m,
		redirect: m.action.redirect.keys(at.port),
		asRegex:  m.pathMatch == catchAll && t.regexHosts[at], anyHost: at.host == "",
	}
	// With an order, it is not an error that another tenant's route hides this one.
	if m.conditions != "" || key.asRegex || m.isRegex() || len(m.variants) > 0 || m.isRemainder {
		key.order = 1 + rank - m.specificity*(maxMatchesPerPath+1)
	}
	i := slices.IndexFunc(variants, func(v variant) bool {
		return v.variantKey == key && v.ports[0] == at.port && len(v.hosts) < maxHostsPerRoute
	})
	if i < 0 {
		i, variants = len(variants), append(variants, variant{variantKey: key, ports: []*port{at.port}})
	}
	variants[i].hosts = append(variants[i].hosts, at.host)
	return variants
}

func (t *table) addVariant(m *match, v *variant) {
	const maxNameBytes, catchAllSize = 128, 4
	listeners := make([]string, 0, 2)
	for _, p := range v.ports {
		listeners = append(listeners, p.http)
	}
	hosts, order, section := "", "", httpSection
	if !v.anyHost {
		hosts = ", hosts: " + hostList(v.hosts)
	}
	if v.order != 0 {
		order = ", order: " + strconv.Itoa(v.order)
	}
	if v.asRegex {
		section = catchAllSection
		t.pending.cost[regexInstructions] += catchAllSize
	}
	switch {
	case m.rank > 0:
		section = rankedSection
	case m.isRemainder && v.asRegex:
		section = remainderCatchAllSection
	case m.isRemainder && m.isRegex():
		section = remainderSection
	}

	keys := "name: " + strconv.Quote(t.uniqueName(m.name, maxNameBytes)) +
		", listeners: [" + strings.Join(listeners, ", ") + "]" + hosts +
		m.keys(v.asRegex) + order + v.redirect
	added := routeLine{keys, m.action, v.ports, v.hosts, v.asRegex || m.isRegex(), m.rank}
	t.lines[section] = append(t.lines[section], added)
	t.pending.cost[routeBytes] += len(keys) + len(m.action.keys.Value())
	t.pending.cost[routeCount]++
	t.pending.cost[regexInstructions] += m.regexSize + m.action.regexSize
	t.pending.cost[fileBytes] += m.action.fileBytes
}

// hostList formats validated hostnames, which need no escapes.
func hostList(hosts []string) string { return `["` + strings.Join(hosts, `", "`) + `"]` }

// uniqueName shortens a route name to the given length, and numbers it if it is taken.
func (t *table) uniqueName(name string, limit int) string {
	if limit -= len("_9999999"); len(name) > limit {
		hash := "-" + model.ShortHash(name)[1:]
		name = name[:limit-len(hash)] + hash
	}
	unique := name
	for t.names[unique] > 0 {
		t.names[name]++
		unique = name + "_" + strconv.Itoa(t.names[name])
	}
	t.names[unique], t.pending.names = 1, append(t.pending.names, unique)
	return unique
}

// addStream adds a TLSRoute or TCPRoute, for the hosts that no older route has. It returns the sites on which it
// terminates TLS.
func (t *table) addStream(b *binding) (terminated []site) {
	var listeners []*listener
	hosts := map[*listener][]string{}
	for _, s := range b.sites {
		if _, ok := t.claim(slot{address: address{s.listener.port, s.host}}, &match{}); !ok {
			continue
		}
		if hosts[s.listener] == nil {
			listeners = append(listeners, s.listener)
		}
		if hosts[s.listener] = append(hosts[s.listener], s.host); s.listener.terminatesTLS() {
			terminated = append(terminated, s)
		}
	}
	for _, l := range listeners {
		rules, ssl := b.passthrough, ""
		if l.terminatesTLS() {
			rules, ssl = b.rules, ", ssl: true"
		}
		for chunk := range slices.Chunk(hosts[l], maxHostsPerRoute) {
			t.addTCPRoute(b.GetNamespace()+"."+b.GetName()+"."+flow(l.Port), l.port, chunk, ssl+rules.stream)
			if t.pending.cost[fileBytes] += totalSize(rules.files); ssl != "" {
				t.pending.cost[tcpRouteBytes] += len(hostList(chunk)) // client_auth may repeat them
			}
		}
	}
	return terminated
}

func (t *table) addTCPRoute(name string, p *port, hosts []string, keys string) {
	const maxNameBytes = 64
	if hosts[0] != "" {
		keys = ", sni: " + hostList(hosts) + keys
	}
	if p.http != "" {
		keys = ", listener: " + p.http + keys
	} else {
		keys = ", listen: " + flow(p.number) + keys
	}
	keys = "name: " + strconv.Quote(t.uniqueName(name, maxNameBytes)) + keys
	t.tcp = append(t.tcp, &line{keys: keys})
	t.pending.cost[tcpRouteBytes] += len(keys)
	t.pending.cost[tcpRouteCount]++
}

// listenerName returns the port's name in the config. Without HTTP, that is the name of its route without sni.
func (p *port) listenerName() string {
	if p.http != "" {
		return p.http
	}
	return "tcp-" + flow(p.number)
}

var notFound = &action{keys: actionKeys(mapping{"respond": mapping{"status": http.StatusNotFound}})}

// isolateListeners adds the routes that reject what no route of a listener matches. Nodes would otherwise try the
// routes of less specific listeners.
func (t *table) isolateListeners(g *gateway) {
	free := func(p *port, host string) bool {
		_, ok := t.claim(slot{address: address{p, host}}, &match{})
		return ok
	}
	for _, p := range g.sortedPorts() {
		if p.http == "" && slices.ContainsFunc(p.listeners, func(l *listener) bool { return !l.servesHTTP() }) && free(p, "") {
			t.addTCPRoute(p.listenerName(), p, []string{""}, rejectConnections)
		}
		for _, l := range p.listeners {
			name := []string{l.parent.GetNamespace(), "listener:" + l.parent.GetName(), string(l.Name)}
			switch {
			case !l.nested:
			case l.servesHTTP() && p.http != "":
				t.addMatch(&match{name: strings.Join(name, "/"), pathMatch: catchAll, action: notFound}, []site{{l, l.hostname}})
			case !l.servesHTTP() && !p.aboveHTTPS[l.hostname] && free(p, l.hostname):
				t.addTCPRoute(strings.ReplaceAll(strings.Join(name, "."), ":", "-"), p, []string{l.hostname}, rejectConnections)
			}
		}
	}
}
