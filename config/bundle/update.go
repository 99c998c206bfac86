package bundle

import (
	"maps"
	"slices"

	"github.com/pyserve/pyserve/config/model"
)

// Update returns the same bundle as Encode(next), given that b is the encoding of previous. It
// encodes only the messages that next does not share with previous.
func (b *Bundle) Update(previous, next *model.Resources) (*Bundle, error) {
	changed := *next
	changed.Certificates = withoutShared(next.Certificates, previous.Certificates)
	changed.Routes = withoutShared(next.Routes, previous.Routes)
	changed.Pools = withoutShared(next.Pools, previous.Pools)
	changed.Texts = withoutShared(next.Texts, previous.Texts)
	changed.Files = maps.Clone(next.Files)
	maps.DeleteFunc(changed.Files, func(hash string, _ []byte) bool { return previous.Files[hash] != nil })
	upserted, err := Encode(&changed)
	if err != nil {
		return nil, err
	}

	var removed []Key
	for _, r := range b.resources {
		if !isKept(r.Key, next) && !upserted.has(r.Key) {
			removed = append(removed, r.Key)
		}
	}
	updated, err := b.merge(upserted, removed)
	if err != nil {
		return nil, err
	}

	// An option is obsolete if only the replaced and removed resources used it.
	obsolete := map[string]bool{}
	for _, r := range Between(updated, b).Upserted {
		model.AddNewerOptions(obsolete, r.Kind, r.Body)
	}
	for _, part := range []*Bundle{upserted, updated} {
		part.deleteUsed(obsolete)
	}
	if len(obsolete) == 0 {
		return updated, nil
	}
	removed = nil
	for _, option := range slices.Sorted(maps.Keys(obsolete)) {
		removed = append(removed, Key{model.KindOption, option})
	}
	return updated.merge(&Bundle{}, removed)
}

// withoutShared returns the entries of next that previous lacks.
func withoutShared[M comparable](next, previous map[string]M) map[string]M {
	changed := map[string]M{}
	for name, m := range next {
		if previous[name] != m {
			changed[name] = m
		}
	}
	return changed
}

// isKept reports whether Update keeps a resource that it has not encoded.
func isKept(key Key, next *model.Resources) bool {
	switch key.Kind {
	case model.KindCertificate:
		return next.Certificates[key.Name] != nil
	case model.KindRoute:
		return next.Routes[key.Name] != nil
	case model.KindPool:
		return next.Pools[key.Name] != nil
	case model.KindText:
		return next.Texts[key.Name] != nil
	case model.KindFile:
		_, ok := next.Files[key.Name]
		return ok
	}
	return key.Kind == model.KindOption
}

// deleteUsed deletes the options that b uses. It stops as soon as none is left.
func (b *Bundle) deleteUsed(options map[string]bool) {
	used := map[string]bool{}
	for _, r := range slices.Backward(b.resources) { // routes have the most options
		if len(options) == 0 {
			return
		}
		model.AddNewerOptions(used, r.Kind, r.Body)
		maps.DeleteFunc(options, func(option string, _ bool) bool { return used[option] })
	}
}
