package main

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"sync"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// bundleCache holds the bundles of all light nodes. The first node that receives an offer builds and verifies the
// bundle, as every real node does. A node that receives the same bytes for the same base gets the same bundle or error.
type bundleCache struct {
	mu         sync.Mutex // guards the fields below
	releaseKey ed25519.PublicKey
	entries    []*cacheEntry // oldest first
}

// maxCached is the cache's capacity in bundles. Nodes also hold a reference to the bundle they serve.
const maxCached = 3

// bundleKey identifies the data that a bundle is built from.
type bundleKey struct {
	base  bundle.Digest
	parts [sha256.Size]byte // hash of the resources in all parts
	head  [sha256.Size]byte // hash of the signed release
}

// cacheEntry holds a bundle, built at most once.
type cacheEntry struct {
	key    bundleKey
	once   sync.Once
	bundle *bundle.Bundle
	err    error
}

// get returns the bundle that results from applying delta to base, verified against release.
func (c *bundleCache) get(key bundleKey, base *bundle.Bundle, delta bundle.Delta, release *fleetv1.Release) (*bundle.Bundle, error) {
	e, releaseKey := c.entry(key)
	e.once.Do(func() {
		if e.bundle, e.err = delta.Apply(base); e.err == nil {
			e.err = bundle.Verify([][]byte{releaseKey}, release, e.bundle)
		}
	})
	return e.bundle, e.err
}

// setReleaseKey sets the cluster's release signing key.
func (c *bundleCache) setReleaseKey(key ed25519.PublicKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.releaseKey = key
}

// entry returns the cache entry for key, creating it if necessary, and the release signing key. If the cache is
// full, the oldest entry is evicted.
func (c *bundleCache) entry(key bundleKey) (*cacheEntry, ed25519.PublicKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.entries {
		if e.key == key {
			return e, c.releaseKey
		}
	}
	e := &cacheEntry{key: key}
	if c.entries = append(c.entries, e); len(c.entries) > maxCached {
		c.entries = append([]*cacheEntry(nil), c.entries[1:]...)
	}
	return e, c.releaseKey
}

// digester hashes the resources in an offer's parts. Equal hashes mean that two nodes received the same data.
type digester struct{ hash hash.Hash }

func newDigester() digester { return digester{sha256.New()} }

func (d digester) add(m *fleetv1.OfferPart) {
	var scratch []byte
	field := func(s string) { scratch = append(binary.AppendUvarint(scratch, uint64(len(s))), s...) }
	for _, r := range m.GetRemoved() {
		scratch = append(scratch, '-')
		field(r.GetKind())
		field(r.GetName())
	}
	for _, r := range m.GetUpserted() {
		scratch = append(scratch, '+')
		field(r.GetKind())
		field(r.GetName())
		field(string(r.GetBody()))
	}
	d.hash.Write(scratch)
}

func (d digester) sum() [sha256.Size]byte { return [sha256.Size]byte(d.hash.Sum(nil)) }

// sumOf returns the hash of a signed release.
func sumOf(r *fleetv1.Release) [sha256.Size]byte {
	b := binary.BigEndian.AppendUint64(nil, r.GetEpoch())
	b = binary.BigEndian.AppendUint64(b, r.GetRevision())
	b = append(append(b, r.GetDigest()...), r.GetSignature()...)
	return sha256.Sum256(b)
}
