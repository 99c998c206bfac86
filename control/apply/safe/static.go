package safe

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/loops"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/config/site"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// A defect is harm to a route that follows from the two configs, without a request.
type defect struct {
	route string // its name before the change, unless it is new
	// harm completes the phrase "the route would".
	harm string
	// certain is set if the harm is a mistake even on a route without traffic.
	certain bool
	// unreachable is set if the harm is that no backend responds.
	unreachable bool
}

// defects returns the defects that need no contact with a backend.
func (c *Change) defects(f Facts) []defect {
	all := c.newLoops()
	certificates := c.compareCertificates(f.Now)
	for _, name := range c.remaining {
		if d := certificates.defectOf(c.before.Routes[name], c.after.Routes[c.successor(name)]); d.harm != "" {
			all = append(all, defect{route: name, harm: d.harm, certain: d.certain})
		}
		if index := c.lostIndex(name, f.Manifest); index != "" {
			all = append(all, defect{route: name, harm: "lose its " + index})
		}
	}
	return all
}

func (c *Change) newLoops() (all []defect) {
	routes := slices.DeleteFunc(loops.Find(c.after), func(name string) bool { return !c.owns(name) })
	if len(routes) == 0 {
		return nil
	}

	known := map[string]bool{}
	for _, name := range loops.Find(c.before) {
		known[c.successor(name)] = true
	}
	for _, name := range routes {
		if !known[name] {
			all = append(all, defect{route: name, harm: "redirect in a loop", certain: true})
		}
	}
	return all
}

// lostIndex returns the index that a route's site had and now lacks, or "".
func (c *Change) lostIndex(route string, manifest func(site.ID) *site.Manifest) string {
	a, b := c.before.Routes[route].GetFiles(), c.after.Routes[c.successor(route)].GetFiles()
	if a.GetSite() == "" || b.GetSite() == "" || a.GetSite() == b.GetSite() && a.GetIndex() == b.GetIndex() {
		return ""
	}

	hasIndex := func(m *site.Manifest, index string) bool {
		return slices.ContainsFunc(m.Files, func(f site.File) bool {
			return strings.TrimPrefix(f.Path, "/") == index
		})
	}
	old, next := manifest(site.ID(a.GetSite())), manifest(site.ID(b.GetSite()))
	if old == nil || next == nil || !hasIndex(old, a.GetIndex()) || hasIndex(next, b.GetIndex()) {
		return ""
	}
	return b.GetIndex()
}

// coverage holds the names that a config's certificates cover.
type coverage struct {
	secure, valid, expired map[string]bool
	leaves                 []*x509.Certificate // the valid ones
}

func coverageOf(r *model.Resources, now time.Time) (c coverage) {
	c.secure, c.valid, c.expired = map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, host := range r.SecureHosts() {
		c.secure[host] = true
	}
	for _, name := range append(r.ACMENames(), r.LocalNames()...) {
		c.valid[name] = true
	}

	for _, name := range slices.Sorted(maps.Keys(r.Certificates)) {
		leaf := model.ParseLeaf(r.Certificates[name].GetChainPem())
		if leaf == nil {
			continue
		}
		names := c.expired
		if !now.After(leaf.NotAfter) {
			names, c.leaves = c.valid, append(c.leaves, leaf)
		}
		for _, name := range model.CertificateNames(leaf) {
			names[name] = true
		}
	}
	return c
}

func covers(names map[string]bool, host string) bool {
	_, parent, _ := strings.Cut(host, ".")
	return names[host] || names["*."+parent]
}

// certificateChange compares the certificates of two configs.
type certificateChange struct {
	before, after coverage
	replaced      bool   // the second config has a new certificate
	orphan        string // a name of a valid certificate that has lost all its names, or ""
}

// compareCertificates returns nil if the change can take no certificate away.
func (c *Change) compareCertificates(now time.Time) *certificateChange {
	sameIssuers := (c.before.ACME == nil) == (c.after.ACME == nil) &&
		equal(c.before.LocalCA(), c.after.LocalCA())
	if !c.certificatesChanged && sameIssuers || !c.hasTLS {
		return nil
	}
	change := &certificateChange{before: coverageOf(c.before, now), after: coverageOf(c.after, now)}
	for name, next := range c.after.Certificates {
		change.replaced = change.replaced ||
			!bytes.Equal(c.before.Certificates[name].GetChainPem(), next.GetChainPem())
	}

	for _, leaf := range change.before.leaves {
		names := model.CertificateNames(leaf)
		kept := slices.ContainsFunc(names, func(name string) bool { return covers(change.after.valid, name) })
		if len(names) > 0 && !kept && c.after.ACME == nil {
			change.orphan = names[0]
		}
	}
	return change
}

// defectOf returns the harm to the hosts that two versions of a route share. c may be nil.
func (c *certificateChange) defectOf(before, after *resourcev1.Route) defect {
	if c == nil {
		return defect{}
	}
	for _, host := range model.HostsOf(after) {
		lost := c.before.secure[host] && c.after.secure[host] &&
			covers(c.before.valid, host) && !covers(c.after.valid, host)
		// A route without hosts may be moving to another name, so only its traffic can tell.
		anyHost := host == "" && model.HostsOf(before)[0] == "" && c.orphan != ""
		if anyHost {
			host = c.orphan
		}

		switch {
		case !lost && !anyHost:
		case covers(c.after.expired, host):
			return defect{harm: "get an expired certificate for " + host, certain: true}
		case lost:
			return defect{harm: "lose its certificate for " + host, certain: c.replaced}
		}
	}
	return defect{}
}

// lostMatches returns the busy routes that remain, but whose old hosts and paths would all get 404. It
// stands in for the replay after the nodes have restarted.
func (c *Change) lostMatches(f Facts) (all []defect) {
	var router *opens.Router
	for _, name := range c.remaining {
		r := c.before.Routes[name]
		if !c.removes(name) || r.GetTcp() != nil || !f.Use.Busy(name, f.Now) ||
			f.Past[name].Requests >= busyRequests {
			continue
		}
		if router == nil {
			router = opens.NewRouter(c.after)
		}

		served := false
		for listener := range c.after.Listeners() {
			for _, pattern := range model.HostsOf(r) {
				host, path := loops.Sample(pattern, r)
				route, certain := router.Lookup(listener, host, path)
				served = served || route != "" || !certain
			}
		}
		if !served {
			all = append(all, defect{route: name, harm: "lose its host or path"})
		}
	}
	return all
}

// takeovers returns a warning for each remaining route that loses all its requests to a new one. The
// parser warns if that follows from the config alone.
func (c *Change) takeovers(f Facts) (warnings []string) {
	isNew := func(name string) bool {
		r := c.after.Routes[name]
		return r != nil && c.before.Routes[name] == nil && c.beforeByKey[model.RouteKey(r)] == nil
	}
	takenBy, partly := map[string]string{}, map[string]bool{}
	for _, m := range f.Replay.GetMoved() {
		partly[m.GetFrom()] = partly[m.GetFrom()] || !m.GetEmpties() || !isNew(m.GetTo())
		takenBy[m.GetFrom()] = m.GetTo()
	}
	maps.DeleteFunc(takenBy, func(from, _ string) bool { return partly[from] || f.Past[from].Good() == 0 })

	for _, from := range slices.Sorted(maps.Keys(takenBy)) {
		warnings = append(warnings,
			fmt.Sprintf("the new route %s takes all the requests of route %s", takenBy[from], from))
	}
	return warnings
}
