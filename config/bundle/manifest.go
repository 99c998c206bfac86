package bundle

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
)

// Sum is the SHA-256 of a resource's body.
type Sum = [sha256.Size]byte

// Entry is a manifest entry.
type Entry struct {
	Key
	Sum Sum
}

// Manifest returns the entries in order.
func (b *Bundle) Manifest() iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		for i, r := range b.resources {
			if !yield(Entry{r.Key, b.sums[i]}) {
				return
			}
		}
	}
}

// Manifest lists a bundle's content. It can be verified against the digest before the bodies are available.
type Manifest struct {
	entries []Entry
	digest  Digest
}

// ErrManifest means that a list of entries does not match the expected digest.
var ErrManifest = errors.New("manifest does not match the signed digest")

// NewManifest creates a manifest from sorted entries and retains the slice. It fails if a limit is exceeded,
// and returns [ErrManifest] if the entries do not match digest.
func NewManifest(digest Digest, entries []Entry) (*Manifest, error) {
	if len(entries) > MaxResources {
		return nil, fmt.Errorf("bundle exceeds %d resources: got %d", MaxResources, len(entries))
	}
	// A matching digest also proves that the keys are sorted and unique.
	b := &Bundle{resources: make([]Resource, len(entries)), sums: make([]Sum, len(entries))}
	for i, e := range entries {
		b.resources[i].Key, b.sums[i] = e.Key, e.Sum
	}
	if b.manifestDigest() != digest {
		return nil, ErrManifest
	}
	return &Manifest{entries: entries, digest: digest}, nil
}

// Missing returns the distinct body hashes that base lacks. base may be nil.
func (m *Manifest) Missing(base *Bundle) []Sum {
	have := make(map[Sum]bool)
	if base != nil {
		for _, sum := range base.sums {
			have[sum] = true
		}
	}
	var missing []Sum
	for _, e := range m.entries {
		if !have[e.Sum] {
			have[e.Sum] = true
			missing = append(missing, e.Sum)
		}
	}
	return missing
}

// Assemble builds the bundle that m describes and verifies its digest. It takes each resource body from bodies
// or, failing that, from base. It fails if a body is missing.
func (m *Manifest) Assemble(base *Bundle, bodies map[Sum][]byte) (*Bundle, error) {
	held := make(map[Sum][]byte)
	if base != nil {
		for i, sum := range base.sums {
			held[sum] = base.resources[i].Body
		}
	}
	resources := make([]Resource, len(m.entries))
	for i, e := range m.entries {
		body, ok := bodies[e.Sum]
		if !ok {
			body, ok = held[e.Sum]
		}
		if !ok {
			return nil, fmt.Errorf("missing body for %s %q", e.Kind, e.Name)
		}
		resources[i] = Resource{e.Key, body}
	}
	b, err := New(resources)
	if err == nil && b.digest != m.digest {
		err = ErrManifest
	}
	if err != nil {
		return nil, err
	}
	return b, nil
}

// Bodies returns the resource bodies with the given hashes.
func (b *Bundle) Bodies(sums []Sum) map[Sum][]byte {
	wanted := make(map[Sum]bool, len(sums))
	for _, sum := range sums {
		wanted[sum] = true
	}
	out := make(map[Sum][]byte, len(sums))
	for i, sum := range b.sums {
		if wanted[sum] {
			out[sum] = b.resources[i].Body
		}
	}
	return out
}
