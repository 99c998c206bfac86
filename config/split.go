package config

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// part is one entry of a traffic split, as written in the config file.
type part struct {
	at       place
	weight   option[uint32]
	backends option[[]backend]
}

var splitSection = section[backendDecoder, part]{
	Form: "a mapping such as {weight: 95, backends: [{host: 10.0.0.1, port: 8000}]}",
	Keys: []key[backendDecoder, part]{
		{Name: "weight", Form: "number, 0 to 1000", Default: "1",
			Doc:  "the share of requests, relative to the other parts; 0 sends no requests",
			Read: func(r backendDecoder, v value, p *part) { p.weight.Take(v, r.AsUint32(0, maxWeight)) }},
		{Name: "backends", Form: "list of backends", Doc: "the backends of this part; a backend may belong to only one part",
			Read: func(r backendDecoder, v value, p *part) { p.backends.Take(v, r.backends) }},
	},
}

// split reads the parts of a traffic split.
func (r backendDecoder) split(v value) ([]part, bool) {
	before := r.ErrorCount()
	var parts []part
	r.List(v, "a list such as [{weight: 95, backends: [{host: a, port: 1}]}, {weight: 5, backends: [{host: b, port: 1}]}]",
		func(item value) {
			p := part{at: item.Where()}
			switch {
			case syntax.IsNull(item.Node):
				r.WrongValue(item, "expected "+splitSection.Form)
			case len(parts) == model.MaxParts:
				r.Errorf(item, "too many split parts (limit %d)", model.MaxParts)
			case splitSection.Read(r, item, &p):
				if !p.backends.IsSet() && r.ErrorCount() == before {
					r.Errorf(item, "this split part has no backends: expected %s", splitSection.Form)
				}
				parts = append(parts, p)
			}
		})
	if r.ErrorCount() > before {
		return nil, false
	}
	if len(parts) == 0 {
		r.Errorf(v, "empty list: add %s", splitSection.Form)
		return nil, false
	}
	if !slices.ContainsFunc(parts, func(p part) bool { return p.weight.Or(1) > 0 }) {
		r.Warnf(v, "every part has weight 0: all requests will get 503")
	}
	return parts, true
}

// takeSplit collects the backends of all parts of a traffic split into the entry.
func (r *reader) takeSplit(e *entry) {
	r.rejectBackendKeys(e, append(e.single[0].written(), e.backends.At), "split", "remove it")
	e.backends.Value = nil
	for i, p := range e.split.Value {
		for _, b := range p.backends.Value {
			b.part = i + 1
			e.backends.Value = append(e.backends.Value, b)
		}
	}
}

// partPool returns the name of a part's pool. It cannot collide with a route name; see routeName.
func partPool(route string, part int) string { return fmt.Sprintf("%s [part %d]", route, part) }

// addPools adds the route's pools to out. If the route has a traffic split, addPools returns the split entries,
// each of which references one pool.
func (g *routeGroup) addPools(r *reader, check *resourcev1.HealthCheck, out *model.Resources) (parts []*resourcev1.Part) {
	if !g.first.split.IsSet() {
		out.Pools[g.name] = g.pool(r, check)
		return nil
	}
	whole := g.backends
	defer func() { g.backends = whole }()
	g.rejectSharedBackends(r)
	for i, p := range g.first.split.Value {
		name := partPool(g.name, i+1)
		g.backends = slices.DeleteFunc(slices.Clone(whole), func(b backend) bool { return b.part != i+1 })
		out.Pools[name] = g.pool(r, check)
		parts = append(parts, &resourcev1.Part{Weight: p.weight.Or(1), Pool: name})
	}
	return parts
}

// rejectSharedBackends reports an error if a backend appears in more than one split entry, because a sticky
// client's split entry is derived from its backend.
func (g *routeGroup) rejectSharedBackends(r *reader) {
	first := make(map[string]*backend)
	for i := range g.backends {
		b := &g.backends[i]
		resource := b.resource()
		name := cmp.Or(model.DiscoveryKey(resource), model.BackendAddress(resource))
		switch other := first[name]; {
		case other == nil:
			first[name] = b
		case other.part != b.part:
			r.Errorf(b.at, "%s is also in split part %d, on line %d: keep it in only one part", name, other.part, other.at.Line)
		}
	}
}
