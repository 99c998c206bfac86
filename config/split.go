package config

import (
	"fmt"
	"slices"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// part is one item of a split, as written.
type part struct {
	at       place
	weight   option[uint32]
	backends option[[]backend]
}

var splitSection = section[part]{
	form: "a mapping such as {weight: 95, backends: [{host: 10.0.0.1, port: 8000}]}",
	keys: []key[part]{
		{name: "weight", form: "number, 0 to 1000", initial: "1", about: "its share of the requests, relative to the other parts; 0: none",
			read: func(r *reader, v value, p *part) {
				take(&p.weight, v, func(v value) (uint32, bool) { return r.integer(v, 0, maxWeight) })
			}},
		{name: "backends", form: "list of backends", about: "the backends of this part; a backend can be in only one part",
			read: func(r *reader, v value, p *part) { take(&p.backends, v, r.backends) }},
	},
}

// split reads the parts of a route.
func (r *reader) split(v value) ([]part, bool) {
	before := r.errorCount()
	var parts []part
	r.list(v, "a list such as [{weight: 95, backends: [{host: a, port: 1}]}, {weight: 5, backends: [{host: b, port: 1}]}]", func(item value) {
		p := part{at: item.where()}
		switch {
		case isNull(item.node):
			r.wrongValue(item, "write "+splitSection.form)
		case len(parts) == model.MaxParts:
			r.errorf(item, "a split has at most %d parts: write fewer", model.MaxParts)
		case splitSection.read(r, item, &p):
			if !p.backends.isSet() && r.errorCount() == before {
				r.errorf(item, "this part has no backends: write %s", splitSection.form)
			}
			parts = append(parts, p)
		}
	})
	if r.errorCount() > before {
		return nil, false
	}
	if len(parts) == 0 {
		r.errorf(v, "the list has no part: write %s", splitSection.form)
		return nil, false
	}
	if !slices.ContainsFunc(parts, func(p part) bool { return p.weight.or(1) > 0 }) {
		r.warnf(v, "every part has weight 0: all requests will get 503")
	}
	return parts, true
}

// takeSplit sets the entry's backends to those of all parts.
func (r *reader) takeSplit(e *entry) {
	const message = "cannot be combined with split: delete it"
	for _, at := range append(e.single[0].written(), e.backends.at) {
		if at.isSet() {
			r.errorf(at, message)
		}
	}
	e.backends.value = nil
	for i, p := range e.split.value {
		for _, b := range p.backends.value {
			b.part = i + 1
			e.backends.value = append(e.backends.value, b)
		}
	}
}

// partPool returns the name of a part's pool. It cannot collide with the name of a route; see routeName.
func partPool(route string, part int) string { return fmt.Sprintf("%s [part %d]", route, part) }

// addPools adds the pools of the route to out. It returns the parts that refer to them, if the route has a split.
func (g *routeGroup) addPools(r *reader, check *resourcev1.HealthCheck, out *model.Resources) (parts []*resourcev1.Part) {
	if !g.first.split.isSet() {
		out.Pools[g.name] = g.pool(r, check)
		return nil
	}
	whole := g.backends
	defer func() { g.backends = whole }()
	g.refuseShared(r)
	for i, p := range g.first.split.value {
		name := partPool(g.name, i+1)
		g.backends = slices.DeleteFunc(slices.Clone(whole), func(b backend) bool { return b.part != i+1 })
		out.Pools[name] = g.pool(r, check)
		parts = append(parts, &resourcev1.Part{Weight: p.weight.or(1), Pool: name})
	}
	return parts
}

// refuseShared rejects a backend in several parts. Sticky clients stay in the part of their backend, so it must be
// unique.
func (g *routeGroup) refuseShared(r *reader) {
	first := make(map[string]*backend)
	for i := range g.backends {
		b := &g.backends[i]
		name := model.BackendAddress(b.resource())
		switch other := first[name]; {
		case other == nil:
			first[name] = b
		case other.part != b.part:
			r.errorf(b.at, "%s is also in part %d, on line %d: write it in one part", name, other.part, other.at.line)
		}
	}
}
