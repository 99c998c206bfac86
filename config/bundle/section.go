package bundle

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
)

// Section contains the resources of one kind, ordered by name. The zero value is empty.
type Section struct {
	resources []Resource
	sums      []Sum
}

// Section returns the resources of a kind.
func (b *Bundle) Section(kind model.Kind) Section {
	begin, _ := slices.BinarySearchFunc(b.resources, kind, func(r Resource, kind model.Kind) int {
		return strings.Compare(string(r.Kind), string(kind))
	})
	length, _ := slices.BinarySearchFunc(b.resources[begin:], kind, func(r Resource, kind model.Kind) int {
		if r.Kind == kind {
			return -1
		}
		return 1
	})
	end := begin + length
	return Section{b.resources[begin:end], b.sums[begin:end]}
}

// Len returns the number of resources.
func (s Section) Len() int { return len(s.resources) }

// At returns the resource at index i.
func (s Section) At(i int) Resource { return s.resources[i] }

// Sum returns the hash of the body of the resource at index i.
func (s Section) Sum(i int) Sum { return s.sums[i] }

// Find returns the index of the named resource.
func (s Section) Find(name string) (at int, ok bool) {
	return slices.BinarySearchFunc(s.resources, name, func(r Resource, name string) int { return strings.Compare(r.Name, name) })
}

// Unchanged maps each index of s to the index of the identical resource in old, or -1. Both sections must be
// of the same kind. It compares only hashes.
func (s Section) Unchanged(old Section) []int32 {
	same := make([]int32, len(s.resources))
	j := 0
	var pace Pace
	for i := range s.resources {
		pace.Step()
		order := -1
		for ; j < len(old.resources); j++ {
			if order = strings.Compare(old.resources[j].Name, s.resources[i].Name); order >= 0 {
				break
			}
		}
		same[i] = -1
		if order == 0 && old.sums[j] == s.sums[i] {
			same[i] = int32(j)
		}
	}
	return same
}

// Without returns the names in s that other, a section of the same kind, does not contain.
func (s Section) Without(other Section) iter.Seq[string] {
	return func(yield func(string) bool) {
		j := 0
		var pace Pace
		for i := range s.resources {
			pace.Step()
			name := s.resources[i].Name
			for j < len(other.resources) && other.resources[j].Name < name {
				j++
			}
			if (j == len(other.resources) || other.resources[j].Name != name) && !yield(name) {
				return
			}
		}
	}
}

// MissingOptions returns the required options that are not in known, omitting sub-options of a missing
// option.
func (b *Bundle) MissingOptions(known []string) []string {
	var missing []string
	needed := b.Section(model.KindOption)
	for i := range needed.Len() {
		option := needed.At(i).Name
		inside := func(outer string) bool {
			return strings.HasPrefix(option, outer+".") || strings.HasPrefix(option, outer+": ")
		}
		if !slices.Contains(known, option) && !slices.ContainsFunc(missing, inside) {
			missing = append(missing, option)
		}
	}
	return missing
}

// CheckSupported returns [model.ErrNewerVersion] if the bundle needs an unknown option or resource kind. A
// node must never serve a partial bundle.
func (b *Bundle) CheckSupported() error {
	if missing := b.MissingOptions(model.NewerOptions()); missing != nil {
		return fmt.Errorf("bundle requires `%s`, %w", strings.Join(missing, "`, `"), model.ErrNewerVersion)
	}
	for i := range b.resources {
		switch r := &b.resources[i]; r.Kind {
		case model.KindRoute, model.KindPool, model.KindCertificate, model.KindListener, model.KindDNS,
			model.KindRollout, model.KindACME, model.KindFile, model.KindText, model.KindOption:
		default:
			return fmt.Errorf("bundle contains a resource of kind %.64q, %w", r.Kind, model.ErrNewerVersion)
		}
	}
	return nil
}
