// Package bundle defines the immutable form in which resources are sent and stored. A [Bundle] is a set of
// resources with a manifest and a digest. A [Delta] transforms one bundle into another. A release is a signed
// record that assigns an epoch and a revision to a bundle. A [Directory] stores bundles and releases on disk and
// records which bundle is on trial, meaning that it is being served but has not yet proved stable.
//
// The usual call order is [Encode], [Sign] and [Between] on the control node, then [Delta.Apply], [Verify],
// [Bundle.Decode], [Directory.Stage] and [Staged.BeginTrial] on a node, and finally [Staged.Commit] and
// [Directory.ClearTrial] once the bundle is being served.
package bundle

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/site"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Limits for data from the network or disk. No valid config exceeds them.
const (
	// MaxResources is the maximum number of resources in a bundle.
	MaxResources = 1_000_000
	// MaxNameBytes is the maximum length of a resource's name.
	MaxNameBytes = 64 << 10
	// MaxBytes is the maximum total size of the resource bodies in a bundle.
	MaxBytes = 256 << 20
)

// manifestMagic prefixes every manifest for domain separation.
const manifestMagic = "pyserve manifest 1\n"

// Digest is the SHA-256 of a bundle's manifest and identifies its content. The zero value means no bundle.
type Digest [sha256.Size]byte

// String returns the digest in hexadecimal, or "" for the zero value.
func (d Digest) String() string {
	if d == (Digest{}) {
		return ""
	}
	return hex.EncodeToString(d[:])
}

// Short returns the first twelve hex digits, for display.
func (d Digest) Short() string {
	s := d.String()
	return s[:min(len(s), 12)]
}

// ParseDigest converts 32 raw bytes to a Digest.
func ParseDigest(raw []byte) (Digest, error) {
	if len(raw) != len(Digest{}) {
		return Digest{}, fmt.Errorf("digest must be %d bytes, got %d", len(Digest{}), len(raw))
	}
	return Digest(raw), nil
}

// Key identifies a resource in a bundle.
type Key struct {
	Kind model.Kind
	Name string
}

// compare orders keys as in the manifest: by kind, then by name.
func (k Key) compare(other Key) int {
	if k.Kind != other.Kind {
		return strings.Compare(string(k.Kind), string(other.Kind))
	}
	return strings.Compare(k.Name, other.Name)
}

// Resource is an encoded resource. Its body is never re-encoded, because protobuf output is not canonical and
// the manifest hashes these exact bytes.
type Resource struct {
	Key
	Body []byte
}

// Bundle is an immutable set of resources and is safe for concurrent use. Callers must not modify returned
// values.
type Bundle struct {
	resources []Resource // sorted by key
	sums      []Sum      // body hashes
	digest    Digest

	sitesOnce sync.Once
	sites     []site.ID
}

// New creates a bundle from resources in any order. It fails if a key is duplicated or a limit is exceeded.
func New(resources []Resource) (*Bundle, error) { return newSorted(clonePaced(resources)) }

// newSorted is like New, but sorts and retains the slice.
func newSorted(resources []Resource) (*Bundle, error) {
	if len(resources) > MaxResources {
		return nil, fmt.Errorf("bundle exceeds %d resources: got %d", MaxResources, len(resources))
	}
	b := &Bundle{resources: resources, sums: make([]Sum, len(resources))}
	sortPaced(b.resources, func(x, y Resource) int { return x.Key.compare(y.Key) })
	var pace Pace
	for i, r := range b.resources {
		pace.Step()
		if i > 0 && b.resources[i-1].Key == r.Key {
			return nil, fmt.Errorf("duplicate resource %s %q in bundle", r.Kind, r.Name)
		}
		if len(r.Name) > MaxNameBytes || len(r.Kind) > 64 {
			return nil, fmt.Errorf("name of %.64q resource exceeds %d bytes", r.Kind, MaxNameBytes)
		}
		b.sums[i] = sha256.Sum256(r.Body)
	}
	if err := b.finish(); err != nil {
		return nil, err
	}
	return b, nil
}

// finish checks the bundle-wide limits and computes the digest. The resources must be sorted.
func (b *Bundle) finish() error {
	if len(b.resources) > MaxResources {
		return fmt.Errorf("bundle exceeds %d resources: got %d", MaxResources, len(b.resources))
	}
	total := 0
	var pace Pace
	for _, r := range b.resources {
		pace.Step()
		if total += len(r.Body); total > MaxBytes {
			return fmt.Errorf("bundle exceeds %d MiB", MaxBytes>>20)
		}
	}
	b.digest = b.manifestDigest()
	return nil
}

// manifestDigest hashes the manifest without building it. The manifest consists of manifestMagic and, for
// each resource, the length-prefixed kind and name and the body's SHA-256.
func (b *Bundle) manifestDigest() Digest {
	h := sha256.New()
	h.Write([]byte(manifestMagic))
	var scratch []byte
	var pace Pace
	for i, r := range b.resources {
		pace.Step()
		scratch = appendField(scratch[:0], r.Kind)
		scratch = appendField(scratch, r.Name)
		scratch = append(scratch, b.sums[i][:]...)
		h.Write(scratch)
	}
	return Digest(h.Sum(nil))
}

// appendField appends a length-prefixed field.
func appendField[T ~string | ~[]byte](to []byte, text T) []byte {
	return append(binary.AppendUvarint(to, uint64(len(text))), text...)
}

// Digest returns the SHA-256 of the manifest.
func (b *Bundle) Digest() Digest { return b.digest }

// Len returns the number of resources.
func (b *Bundle) Len() int { return len(b.resources) }

// All yields the resources in manifest order.
func (b *Bundle) All() iter.Seq[Resource] { return slices.Values(b.resources) }

// Encode encodes resources as a bundle.
func Encode(r *model.Resources) (*Bundle, error) {
	out := make([]Resource, 0, 1+len(r.FurtherListeners)+len(r.Certificates)+len(r.Files)+len(r.Routes)+len(r.Pools))
	var problems []error
	options := make(map[string]bool)
	add := func(kind model.Kind, name string, m proto.Message) {
		body, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
		if err != nil {
			problems = append(problems, fmt.Errorf("encode %s %q: %w", kind, name, err))
			return
		}
		out = append(out, Resource{Key{kind, name}, body})
		model.AddNewerOptions(options, kind, body)
	}
	// Add in manifest order: sorting names is faster than sorting resources.
	if r.ACME != nil {
		add(model.KindACME, model.ACMEName, r.ACME)
	}
	for name, c := range byName(r.Certificates) {
		add(model.KindCertificate, name, c)
	}
	if r.DNS != nil {
		add(model.KindDNS, model.DNSName, r.DNS)
	}
	for name, text := range byName(r.Files) {
		out = append(out, Resource{Key{model.KindFile, name}, text})
	}
	for name, l := range byName(r.Listeners()) {
		add(model.KindListener, name, l)
	}
	beforePools := len(out)
	for name, pool := range byName(r.Pools) {
		add(model.KindPool, name, pool)
	}
	if r.Rollout != nil {
		add(model.KindRollout, model.RolloutName, r.Rollout)
	}
	for name, route := range byName(r.Routes) {
		add(model.KindRoute, name, route)
	}
	for name, text := range byName(r.Texts) {
		add(model.KindText, name, text)
	}
	if err := errors.Join(problems...); err != nil {
		return nil, err
	}
	for _, option := range slices.Backward(slices.Sorted(maps.Keys(options))) {
		out = slices.Insert(out, beforePools, Resource{Key: Key{model.KindOption, option}})
	}
	return newSorted(out)
}

// byName iterates over a map in key order.
func byName[V any](m map[string]V) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		for _, name := range slices.Sorted(maps.Keys(m)) {
			if !yield(name, m[name]) {
				return
			}
		}
	}
}

// Decode returns the typed resources. It returns an error if [Bundle.CheckSupported] fails or there is no main
// listener.
func (b *Bundle) Decode() (*model.Resources, error) {
	return b.DecodeFunc(func(Key) bool { return true })
}

// DecodeFunc is like Decode, but omits the resources for which keep returns false.
func (b *Bundle) DecodeFunc(keep func(Key) bool) (*model.Resources, error) {
	if err := b.CheckSupported(); err != nil {
		return nil, err
	}
	r := &model.Resources{
		Certificates: map[string]*resourcev1.Certificate{},
		Routes:       map[string]*resourcev1.Route{},
		Pools:        map[string]*resourcev1.Pool{},
	}
	listeners := make(map[string]*resourcev1.Listener)
	for _, stored := range b.resources {
		if !keep(stored.Key) {
			continue
		}
		var m proto.Message
		switch stored.Kind {
		case model.KindOption:
			continue // derived by Encode
		case model.KindFile:
			if r.Files == nil {
				r.Files = make(map[string][]byte)
			}
			r.Files[stored.Name] = stored.Body
			continue
		case model.KindACME:
			r.ACME = &resourcev1.Acme{}
			m = r.ACME
		case model.KindDNS:
			r.DNS = &resourcev1.DnsRecords{}
			m = r.DNS
		case model.KindRollout:
			r.Rollout = &resourcev1.Rollout{}
			m = r.Rollout
		case model.KindListener:
			l := &resourcev1.Listener{}
			listeners[stored.Name], m = l, l
		case model.KindCertificate:
			c := &resourcev1.Certificate{}
			r.Certificates[stored.Name], m = c, c
		case model.KindRoute:
			route := &resourcev1.Route{}
			r.Routes[stored.Name], m = route, route
		case model.KindPool:
			pool := &resourcev1.Pool{}
			r.Pools[stored.Name], m = pool, pool
		case model.KindText:
			text := &resourcev1.Text{}
			if r.Texts == nil {
				r.Texts = make(map[string]*resourcev1.Text)
			}
			r.Texts[stored.Name], m = text, text
		}
		if err := stored.Decode(m); err != nil {
			return nil, err
		}
	}
	if r.Listener = listeners[model.ListenerName]; r.Listener == nil {
		return nil, errors.New("bundle has no main listener")
	}
	if delete(listeners, model.ListenerName); len(listeners) > 0 {
		r.FurtherListeners = listeners
	}
	return r, nil
}

// Decode decodes the resource into a message of its kind. It returns an error if [model.CheckKnown] fails.
func (r Resource) Decode(into proto.Message) error {
	err := proto.Unmarshal(r.Body, into)
	if err == nil {
		err = model.CheckKnown(r.Kind, r.Body)
	}
	if err != nil {
		return fmt.Errorf("decode %s %q: %w", r.Kind, r.Name, err)
	}
	return nil
}
