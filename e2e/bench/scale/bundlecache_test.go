package main

import (
	"crypto/ed25519"
	"errors"
	"testing"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

var signing = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

// received returns what a node receives for a bundle that contains one route with this body.
func received(t *testing.T, body string) (bundleKey, bundle.Delta, *fleetv1.Release) {
	t.Helper()
	delta := bundle.Delta{Upserted: []bundle.Resource{{Key: bundle.Key{Kind: model.KindRoute, Name: "/"}, Body: []byte(body)}}}
	b, err := delta.Apply(nil)
	if err != nil {
		t.Fatal(err)
	}
	release := bundle.Sign(signing, 1, 1, b.Digest())
	parts := newDigester()
	parts.add(&fleetv1.OfferPart{Upserted: []*fleetv1.Resource{{Kind: string(model.KindRoute), Name: "/", Body: []byte(body)}}})
	return bundleKey{parts: parts.sum(), head: sumOf(release)}, delta, release
}

func TestEqualOffersShareABundle(t *testing.T) {
	c := &bundleCache{}
	c.setReleaseKey(signing.Public().(ed25519.PublicKey))
	key, delta, release := received(t, "a")
	one, err := c.get(key, nil, delta, release)
	if err != nil {
		t.Fatal(err)
	}
	if two, err := c.get(key, nil, delta, release); err != nil || two != one {
		t.Errorf("the same offer results in another bundle: %v", err)
	}
	other, delta, release := received(t, "b")
	if b, err := c.get(other, nil, delta, release); err != nil || b == one {
		t.Errorf("another offer results in the same bundle: %v", err)
	}
	for i := range maxCached + 1 {
		key, delta, release := received(t, string(rune('c'+i)))
		if _, err := c.get(key, nil, delta, release); err != nil {
			t.Fatal(err)
		}
	}
	if len(c.entries) != maxCached {
		t.Errorf("%d bundles are cached, want %d", len(c.entries), maxCached)
	}
}

// TestInvalidOffers checks that every node gets the error, not only the first one.
func TestInvalidOffers(t *testing.T) {
	c := &bundleCache{}
	c.setReleaseKey(signing.Public().(ed25519.PublicKey))
	key, delta, release := received(t, "a")
	release.Signature[0] ^= 1
	key.head = sumOf(release)
	for range 2 {
		if _, err := c.get(key, nil, delta, release); !errors.Is(err, bundle.ErrSignature) {
			t.Errorf("an invalid signature: %v", err)
		}
	}
	key, delta, _ = received(t, "a")
	_, _, release = received(t, "b")
	key.head = sumOf(release)
	if _, err := c.get(key, nil, delta, release); err == nil {
		t.Error("a bundle is accepted for another release")
	}
}
