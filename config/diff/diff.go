// Package diff describes the changes between two sets of resources, without revealing secrets.
package diff

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxDetails limits the details listed per change.
const maxDetails = 20

// Action is the type of a change.
type Action string

const (
	Created Action = "created"
	Changed Action = "changed"
	Removed Action = "removed"
)

// Change describes an added, modified or removed object. Pool changes are reported with their route.
type Change struct {
	Action Action
	// Kind is KindListener, KindCertificate, KindACME, KindDNS, KindRollout, KindRoute or KindAssertion.
	Kind model.Kind
	Name string
	// Details lists the differences, such as "backends: + 10.0.0.3:8000", without private keys or secrets. For
	// a removal, it only describes what a route matched.
	Details []string
	// Narrowed marks a changed route that no longer matches everything that it matched, unless another route now has
	// exactly its former match.
	Narrowed bool

	previous *resourcev1.Route // the former version of a changed route
}

// Resources compares two sets of resources semantically, ignoring order and equivalent notations. A nil argument
// is treated as an empty set. Changes are sorted by kind (listeners, certificates, ACME, DNS, rollout, routes,
// assertions), then by name.
func Resources(old, new *model.Resources) []Change {
	if old == nil {
		old = &model.Resources{}
	}
	if new == nil {
		new = &model.Resources{}
	}
	return slices.Concat(
		diffKind(model.KindListener, old.Listeners(), new.Listeners(), listenerDetails),
		diffKind(model.KindCertificate, old.Certificates, new.Certificates, certificateDetails),
		diffACME(old, new),
		diffKind(model.KindDNS, one(model.DNSName, old.DNS), one(model.DNSName, new.DNS), dnsDetails),
		diffRollout(old, new),
		diffRoutes(old, new),
		diffKind(model.KindAssertion, assertionsByURL(old), assertionsByURL(new), assertionDetails))
}

// one wraps an optional singleton resource in a map.
func one[T any](name string, resource *T) map[string]*T {
	if resource == nil {
		return nil
	}
	return map[string]*T{name: resource}
}

// diffKind compares objects of one kind by name. details returns their differences, or describes b if a is
// nil.
func diffKind[T any](kind model.Kind, old, new map[string]*T, details func(a, b *T) []string) []Change {
	var changes []Change
	for name, a := range old {
		b, ok := new[name]
		if !ok {
			changes = append(changes, Change{Action: Removed, Kind: kind, Name: name})
		} else if d := details(a, b); len(d) > 0 {
			changes = append(changes, Change{Action: Changed, Kind: kind, Name: name, Details: shorten(d)})
		}
	}
	for name, b := range new {
		if _, ok := old[name]; !ok {
			changes = append(changes, Change{Action: Created, Kind: kind, Name: name, Details: shorten(details(nil, b))})
		}
	}
	slices.SortFunc(changes, func(a, b Change) int { return strings.Compare(a.Name, b.Name) })
	return changes
}

func shorten(details []string) []string {
	if len(details) <= maxDetails {
		return details
	}
	return append(details[:maxDetails:maxDetails], fmt.Sprintf("and %d more", len(details)-maxDetails))
}

// detail returns "name: a → b" if the values differ, or "name: b" if first is set, which marks a new object.
func detail[V comparable](first bool, name string, a, b V) []string {
	switch {
	case first:
		return []string{fmt.Sprintf("%s: %v", name, b)}
	case a != b:
		return []string{fmt.Sprintf("%s: %v → %v", name, a, b)}
	}
	return nil
}

// detailUnless is like detail, but returns nil if the object is new (first is set) and b equals the default
// value, initial.
func detailUnless[V comparable](initial V, first bool, name string, a, b V) []string {
	if first && b == initial {
		return nil
	}
	return detail(first, name, a, b)
}

// setDetails lists the elements added to a set, then the elements removed from it.
func setDetails(name string, a, b []string) []string {
	var details []string
	compare := func(sign string, these, others []string) {
		known := make(map[string]bool, len(others))
		for _, x := range others {
			known[x] = true
		}
		for _, x := range these {
			if !known[x] {
				details = append(details, name+": "+sign+" "+x)
			}
		}
	}
	compare("+", b, a)
	compare("-", a, b)
	return details
}

// fileDetail describes an added, removed or changed file.
func fileDetail(label string, a, b []byte) []string {
	if bytes.Equal(a, b) {
		return nil
	}
	return []string{label + " " + fileChange(a, b)}
}

func fileChange(a, b []byte) string {
	switch {
	case len(a) == 0:
		return "added"
	case len(b) == 0:
		return "removed"
	}
	return "changed"
}

func duration(d *durationpb.Duration) string { return visible.Duration(d.AsDuration()) }
