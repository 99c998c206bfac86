package bundle

import (
	"slices"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/opens"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Openings is like [opens.Find]. It keeps only the changed routes and their neighbors in memory, because
// a node calls it for every revision. A bundle that cannot be decoded counts as an opening.
func Openings(before, after *Bundle) []opens.Opening {
	a, b, err := decodeChange(before, after)
	if err != nil {
		return []opens.Opening{{Reason: err.Error(), Kind: opens.Weakened, Hosts: []string{""}}}
	}
	return opens.Find(a, b)
}

func decodeChange(before, after *Bundle) (a, b *model.Resources, err error) {
	if a, err = decodeWithout(before, after); err != nil {
		return nil, nil, err
	}
	if b, err = decodeWithout(after, before); err != nil {
		return nil, nil, err
	}

	relevant, routes := opens.Relevant(a, b), after.Section(model.KindRoute)
	for i := 0; i < routes.Len() && relevant != nil; i++ {
		stored, r := routes.At(i), &resourcev1.Route{}
		if b.Routes[stored.Name] != nil {
			continue
		}
		if err := stored.Decode(r); err != nil {
			return nil, nil, err
		}
		if relevant(r) {
			a.Routes[stored.Name], b.Routes[stored.Name] = r, r
		}
	}

	if err := decodePools(a, before); err != nil {
		return nil, nil, err
	}
	return a, b, decodePools(b, after)
}

// decodeWithout decodes the listeners and files of b, and the routes that other lacks.
func decodeWithout(b, other *Bundle) (*model.Resources, error) {
	routes := b.Section(model.KindRoute)
	changed := map[string]bool{}
	for i, old := range routes.Unchanged(other.Section(model.KindRoute)) {
		if old < 0 {
			changed[routes.At(i).Name] = true
		}
	}
	return b.DecodeFunc(func(k Key) bool {
		return k.Kind == model.KindRoute && changed[k.Name] ||
			slices.Contains([]model.Kind{model.KindListener, model.KindFile}, k.Kind)
	})
}

// decodePools adds the pools of r's routes.
func decodePools(r *model.Resources, b *Bundle) error {
	pools := b.Section(model.KindPool)
	for _, route := range r.Routes {
		names := []string{route.GetPool()}
		for _, part := range route.GetSplit() {
			names = append(names, part.GetPool())
		}
		for _, name := range names {
			at, ok := pools.Find(name)
			if !ok {
				continue
			}
			r.Pools[name] = &resourcev1.Pool{}
			if err := pools.At(at).Decode(r.Pools[name]); err != nil {
				return err
			}
		}
	}
	return nil
}
