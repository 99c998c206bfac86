package bundle

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/model"
)

func route(name, body string) Resource { return Resource{Key{model.KindRoute, name}, []byte(body)} }

// Apply must handle deltas that only a bug or an attacker would produce.
func TestInvalidDeltaIsRefused(t *testing.T) {
	base, err := New([]Resource{route("/b", "b"), route("/d", "d")})
	if err != nil {
		t.Fatal(err)
	}
	removed := func(names ...string) Delta {
		d := Delta{Base: base.Digest()}
		for _, name := range names {
			d.Removed = append(d.Removed, Key{model.KindRoute, name})
		}
		return d
	}
	for name, test := range map[string]struct {
		delta Delta
		want  string
	}{
		"it removes what sorts before all":  {removed("/a"), `"/a", which is not in its base`},
		"it removes what sorts between two": {removed("/b", "/c"), `"/c", which is not in its base`},
		"it removes what sorts after all":   {removed("/d", "/e"), `"/e", which is not in its base`},
		"it removes one twice":              {removed("/b", "/b"), `"/b", which is not in its base`},
		"it brings one twice": {Delta{Base: base.Digest(),
			Upserted: []Resource{route("/x", "1"), route("/x", "2")}}, "duplicate resource"},
		"it brings a name that is too long": {Delta{Base: base.Digest(),
			Upserted: []Resource{route(strings.Repeat("x", MaxNameBytes+1), "")}}, "exceeds 65536 bytes"},
	} {
		if _, err := test.delta.Apply(base); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%s: %v, want %q", name, err, test.want)
		}
	}
}

// The limits apply to the resulting bundle, not only to the delta.
func TestLimitsApplyToDeltaResult(t *testing.T) {
	const half = MaxBytes/2 + 1
	base, err := New([]Resource{{Key{model.KindPool, "a"}, make([]byte, half)}})
	if err != nil {
		t.Fatal(err)
	}
	d := Delta{Base: base.Digest(), Upserted: []Resource{{Key{model.KindPool, "b"}, make([]byte, half)}}}
	if _, err := d.Apply(base); err == nil || !strings.Contains(err.Error(), "bundle exceeds 256 MiB") {
		t.Errorf("two halves that are too large together: %v", err)
	}
	d.Removed = []Key{{model.KindPool, "a"}}
	if b, err := d.Apply(base); err != nil || b.Len() != 1 {
		t.Errorf("one of them in the other's place: %v", err)
	}
}

// large returns a bundle of n routes and pools. change modifies one of them.
func large(b *testing.B, routes int, change string) *Bundle {
	b.Helper()
	resources := make([]Resource, 0, 2*routes)
	for i := range routes {
		name, body := fmt.Sprintf("/service/%06d", i), fmt.Sprintf("the body of route %d, as long as one is", i)
		if i == routes/2 {
			body += change
		}
		resources = append(resources, route(name, body), Resource{Key{model.KindPool, name}, []byte(body)})
	}
	made, err := New(resources)
	if err != nil {
		b.Fatal(err)
	}
	return made
}

func BenchmarkNew10kRoutes(b *testing.B) {
	resources := large(b, 10_000, "").resources
	for b.Loop() {
		if _, err := New(resources); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkBetweenOneOf10kRoutes(b *testing.B) {
	// The names are equal but not identical strings, as in bundles from two configs.
	base, target := large(b, 10_000, ""), large(b, 10_000, "changed")
	for b.Loop() {
		if d := Between(base, target); len(d.Upserted) != 2 {
			b.Fatal(d)
		}
	}
}

func BenchmarkApplyOneOf10kRoutes(b *testing.B) {
	base, target := large(b, 10_000, ""), large(b, 10_000, "changed")
	d := Between(base, target)
	for b.Loop() {
		if made, err := d.Apply(base); err != nil || made.Digest() != target.Digest() {
			b.Fatal(err)
		}
	}
}

func BenchmarkWrite100kRoutes(b *testing.B) {
	whole := large(b, 100_000, "")
	b.ReportAllocs()
	for b.Loop() {
		if _, err := writeContent(sha256.New(), nil, whole); err != nil {
			b.Fatal(err)
		}
	}
}
