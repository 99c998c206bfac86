package bundle

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// drawResources draws resources in random order from a small set of names, so that two draws often overlap.
func drawResources(t *rapid.T, label string) []Resource {
	key := rapid.Custom(func(t *rapid.T) Key {
		return Key{
			rapid.SampledFrom([]model.Kind{model.KindRoute, model.KindPool, model.KindCertificate, "r", ""}).Draw(t, "kind"),
			rapid.StringMatching(`[a-cé]{0,2}`).Draw(t, "name"),
		}
	})
	bodies := rapid.MapOf(key, rapid.SliceOfN(rapid.Byte(), 0, 3)).Draw(t, label)
	out := make([]Resource, 0, len(bodies))
	for key, body := range bodies {
		out = append(out, Resource{key, body})
	}
	return out
}

func made(t *rapid.T, resources []Resource) *Bundle {
	b, err := New(resources)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func drawBundle(t *rapid.T, label string) *Bundle { return made(t, drawResources(t, label)) }

// checkSame checks that two bundles have the same content if and only if they have the same digest.
func checkSame(t *rapid.T, what string, got, want *Bundle) {
	same := slices.EqualFunc(got.resources, want.resources, func(a, b Resource) bool {
		return a.Key == b.Key && bytes.Equal(a.Body, b.Body)
	})
	if !same || got.Digest() != want.Digest() {
		t.Fatalf("%s: %v, want %v", what, got.resources, want.resources)
	}
}

func TestDeltaAppliedToItsBaseGivesTheTarget(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		base, target := drawBundle(t, "base"), drawBundle(t, "target")
		got, err := Between(base, target).Apply(base)
		if err != nil {
			t.Fatal(err)
		}
		checkSame(t, "there", got, target)
		back, err := Between(target, base).Apply(got)
		if err != nil {
			t.Fatal(err)
		}
		checkSame(t, "and back", back, base)
		whole, err := Between(nil, target).Apply(nil)
		if err != nil {
			t.Fatal(err)
		}
		checkSame(t, "the whole", whole, target)
	})
}

func TestApplyAllEqualsApplyingEachDelta(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		base := drawBundle(t, "base")
		at := base
		var way []Delta
		for range rapid.IntRange(0, 5).Draw(t, "deltas") {
			next := drawBundle(t, "next")
			way = append(way, Between(at, next))
			at = next
		}
		got, err := ApplyAll(base, way)
		if err != nil {
			t.Fatal(err)
		}
		checkSame(t, "the end of the way", got, at)
	})
}

// The sizes are around the limits of a length prefix and of the write buffer.
func TestStoredBundleLoadsAtAnySize(t *testing.T) {
	d, err := openDirectory(t.TempDir(), quickDisk)
	if err != nil {
		t.Fatal(err)
	}
	sizes := rapid.SampledFrom([]int{0, 127, 128, 16383, 16384, pieceBytes - 1, 2 * pieceBytes})
	d.largeBytes = 2 * pieceBytes
	rapid.Check(t, func(t *rapid.T) {
		want := made(t, []Resource{
			{Key{model.KindPool, strings.Repeat("n", sizes.Draw(t, "name"))}, nil},
			{Key{model.KindRoute, "a"}, bytes.Repeat([]byte("a"), sizes.Draw(t, "first body"))},
			{Key{model.KindRoute, "b"}, bytes.Repeat([]byte("b"), sizes.Draw(t, "second body"))},
		})
		if err := save(d, &fleetv1.Release{}, want); err != nil {
			t.Fatal(err)
		}

		_, got, skipped, err := d.Load(func(*fleetv1.Release, *Bundle) error { return nil })
		if err := errors.Join(skipped, err); err != nil {
			t.Fatal(err)
		}
		if got.Digest() != want.Digest() {
			t.Fatalf("digest = %s, want %s", got.Digest(), want.Digest())
		}
	})
}

func TestShareBodiesKeepsTheContent(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b, base := drawBundle(t, "bundle"), drawBundle(t, "base")
		got := b.ShareBodies(base)
		checkSame(t, "shared", got, b)
		if !slices.Equal(got.sums, b.sums) {
			t.Fatal("its sums are others")
		}
		for i, r := range got.resources {
			at, ok := slices.BinarySearchFunc(base.resources, r.Key, func(r Resource, k Key) int { return r.Key.compare(k) })
			if ok && bytes.Equal(base.resources[at].Body, r.Body) && unsafe.SliceData(base.resources[at].Body) != unsafe.SliceData(r.Body) {
				t.Fatalf("%v is in memory twice (%d)", r, i)
			}
		}
	})
}

func TestSectionsContainTheResourcesOfAKind(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b, old := drawBundle(t, "bundle"), drawBundle(t, "old")
		for _, kind := range []model.Kind{model.KindRoute, model.KindPool, model.KindCertificate, model.KindListener, "r", ""} {
			of := func(b *Bundle) []Resource {
				return slices.DeleteFunc(slices.Clone(b.resources), func(r Resource) bool { return r.Kind != kind })
			}
			want, before := of(b), of(old)
			s, earlier := b.Section(kind), old.Section(kind)
			if s.Len() != len(want) || earlier.Len() != len(before) {
				t.Fatalf("%q: %d resources, want %d", kind, s.Len(), len(want))
			}
			var without []string
			for i, same := range s.Unchanged(earlier) {
				r := s.At(i)
				if at, ok := s.Find(r.Name); r.Key != want[i].Key || !ok || at != i {
					t.Fatalf("%v is at %d, want %v at %d", r, at, want[i], i)
				}
				at := slices.IndexFunc(before, func(o Resource) bool { return o.Key == r.Key })
				if _, ok := earlier.Find(r.Name); ok != (at >= 0) {
					t.Fatalf("%v is in the old one: %v", r, ok)
				}
				if at < 0 {
					without = append(without, r.Name)
				} else if !bytes.Equal(before[at].Body, r.Body) {
					at = -1
				}
				if int(same) != at {
					t.Fatalf("%v is unchanged at %d, want %d", r, same, at)
				}
			}
			if got := slices.Collect(s.Without(earlier)); !slices.Equal(got, without) {
				t.Fatalf("%q: without %q, want %q", kind, got, without)
			}
		}
	})
}

func TestDeltaOmitsUnchangedResources(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		base, target := drawBundle(t, "base"), drawBundle(t, "target")
		d := Between(base, target)
		for _, r := range d.Upserted {
			if slices.ContainsFunc(base.resources, func(held Resource) bool {
				return held.Key == r.Key && bytes.Equal(held.Body, r.Body)
			}) {
				t.Fatalf("%v is sent, and the base has it", r)
			}
		}
		for _, key := range d.Removed {
			if slices.ContainsFunc(target.resources, func(wanted Resource) bool { return wanted.Key == key }) {
				t.Fatalf("%v is removed, and the target has it", key)
			}
		}
	})
}

func TestDigestIgnoresResourceOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		resources := drawResources(t, "resources")
		b := made(t, resources)
		checkSame(t, "in another order", made(t, rapid.Permutation(resources).Draw(t, "order")), b)
	})
}

// The bundles may contain the same string in different fields: kind, name or body.
func TestBundlesWithTheSameDigestAreEqual(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := drawBundle(t, "one"), drawBundle(t, "other")
		if a.Digest() == b.Digest() {
			checkSame(t, "one digest", a, b)
		}
		for i := range a.resources {
			kind, name := a.resources[i].Kind, a.resources[i].Name
			if name == "" {
				continue
			}
			moved := slices.Clone(a.resources)
			moved[i].Key = Key{kind + model.Kind(name[:1]), name[1:]}
			if other, err := New(moved); err == nil && other.Digest() == a.Digest() {
				t.Fatalf("%q %q and %q %q have one digest", kind, name, moved[i].Kind, moved[i].Name)
			}
		}
	})
}

func flipped(t *rapid.T, label string, data []byte) []byte {
	out := bytes.Clone(data)
	at := rapid.IntRange(0, 8*len(data)-1).Draw(t, label)
	out[at/8] ^= 1 << (at % 8)
	return out
}

// TestEveryFlippedBitIsRefused flips one bit of a signed bundle as a node receives it: in a resource's kind, name or
// body, in the signature, in the digest, or in the release's other fields.
func TestEveryFlippedBitIsRefused(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	rapid.Check(t, func(t *rapid.T) {
		resources := append(drawResources(t, "resources"), Resource{Key{"kind", "name"}, []byte("body")})
		b := made(t, resources)
		release := Sign(private, rapid.Uint64().Draw(t, "epoch"), rapid.Uint64().Draw(t, "revision"), b.Digest())
		if err := Verify([][]byte{public}, release, b); err != nil {
			t.Fatal(err)
		}
		refused := func(what string, release *fleetv1.Release, b *Bundle) {
			if err := Verify([][]byte{public}, release, b); err == nil {
				t.Fatalf("a flipped bit of the %s is accepted", what)
			}
		}
		last := len(resources) - 1
		with := func(r Resource) *Bundle { return made(t, append(slices.Clone(resources[:last]), r)) }
		refused("kind", release, with(Resource{Key{model.Kind(flipped(t, "kind's bit", []byte("kind"))), "name"}, []byte("body")}))
		refused("name", release, with(Resource{Key{"kind", string(flipped(t, "name's bit", []byte("name")))}, []byte("body")}))
		refused("body", release, with(Resource{Key{"kind", "name"}, flipped(t, "body's bit", []byte("body"))}))
		refused("bundle, cut", release, made(t, resources[:last]))

		change := func(change func(*fleetv1.Release)) *fleetv1.Release {
			out := proto.CloneOf(release)
			change(out)
			return out
		}
		bit := uint64(1) << rapid.IntRange(0, 63).Draw(t, "number's bit")
		refused("epoch", change(func(r *fleetv1.Release) { r.Epoch ^= bit }), b)
		refused("revision", change(func(r *fleetv1.Release) { r.Revision ^= bit }), b)
		refused("digest", change(func(r *fleetv1.Release) { r.Digest = flipped(t, "digest's bit", r.Digest) }), b)
		refused("signature", change(func(r *fleetv1.Release) { r.Signature = flipped(t, "signature's bit", r.Signature) }), b)
		if err := Verify([][]byte{flipped(t, "key's bit", public)}, release, b); err == nil {
			t.Fatal("a flipped bit of the key is accepted")
		}

		data, err := marshal(release, b)
		if err != nil {
			t.Fatal(err)
		}
		if _, _, err := Unmarshal(flipped(t, "file's bit", data)); err == nil {
			t.Fatal("a flipped bit of the file is accepted")
		}
		read, back, err := Unmarshal(data)
		if err != nil || !proto.Equal(read, release) {
			t.Fatalf("read %v, %v", read, err)
		}
		checkSame(t, "from the file", back, b)
	})
}

// The digest of the result detects the flipped bit if the delta can be applied at all.
func TestDeltaBitFlipsAreRejected(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		base, target := drawBundle(t, "base"), drawBundle(t, "target")
		d := Between(base, target)
		d.Upserted = slices.Clone(d.Upserted)
		if len(d.Upserted) == 0 {
			t.Skip("nothing to flip")
		}
		at := rapid.IntRange(0, len(d.Upserted)-1).Draw(t, "resource")
		if len(d.Upserted[at].Body) == 0 {
			t.Skip("nothing to flip")
		}
		d.Upserted[at].Body = flipped(t, "bit", d.Upserted[at].Body)
		if got, err := d.Apply(base); err == nil && got.Digest() == target.Digest() {
			t.Fatal("the flipped bit caused no error")
		}
	})
}
