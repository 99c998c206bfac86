package apply

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/store"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// secretPrefix is the store key prefix for secrets. It is followed by the hex-encoded SHA-256 hash.
const secretPrefix = "secret/"

// controlSecrets stores referenced files that only control nodes need, such as the DNS update key. Bundles
// are sent to nodes, so they contain only the SHA-256.
type controlSecrets struct {
	store  *store.Store
	logger *slog.Logger
}

// keep stores secrets ahead of the revision that references them.
func (c *controlSecrets) keep(ctx context.Context, secrets map[[sha256.Size]byte][]byte) error {
	for sum, content := range secrets {
		key := secretPrefix + hex.EncodeToString(sum[:])
		stored := c.store.Entry(key)
		if err := c.put(ctx, key, &storev1.Secret{Content: content}, stored); err != nil {
			return fmt.Errorf("store config secret: %w", err)
		}
	}
	return nil
}

// put updates a store entry if its value differs. It writes no audit entry, because the apply operation records
// an audit entry with its revision.
func (c *controlSecrets) put(ctx context.Context, key string, m *storev1.Secret, stored []byte) error {
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil || bytes.Equal(value, stored) {
		return err
	}
	return c.store.PutEntry(audit.WithoutNote(ctx), key, value, stored)
}

// get returns the secret with the given SHA-256 hash, or nil.
func (c *controlSecrets) get(sum []byte) []byte {
	m := &storev1.Secret{}
	if err := proto.Unmarshal(c.store.Entry(secretPrefix+hex.EncodeToString(sum)), m); err != nil {
		return nil
	}
	return m.GetContent()
}

// of returns the stored secrets that a bundle references, omitting missing ones.
func (c *controlSecrets) of(b *bundle.Bundle) map[[sha256.Size]byte][]byte {
	out := map[[sha256.Size]byte][]byte{}
	for sum, m := range c.all() {
		if refersTo(b, sum) {
			out[sum] = m.GetContent()
		}
	}
	return out
}

func (c *controlSecrets) all() map[[sha256.Size]byte]*storev1.Secret {
	out := map[[sha256.Size]byte]*storev1.Secret{}
	for _, e := range c.store.Entries(secretPrefix) {
		m := &storev1.Secret{}
		sum, err := hex.DecodeString(strings.TrimPrefix(e.Key, secretPrefix))
		if err == nil && len(sum) == sha256.Size && proto.Unmarshal(e.Value, m) == nil {
			out[[sha256.Size]byte(sum)] = m
		}
	}
	return out
}

// refersTo reports whether a bundle contains a secret's SHA-256 hash. It skips node resources, which never
// contain one.
func refersTo(b *bundle.Bundle, sum [sha256.Size]byte) bool {
	for r := range b.All() {
		switch r.Kind {
		case model.KindRoute, model.KindPool, model.KindListener, model.KindCertificate,
			model.KindFile, model.KindText, model.KindOption:
		default:
			if bytes.Contains(r.Body, sum[:]) {
				return true
			}
		}
	}
	return false
}

// removeUnused removes secrets that no stored bundle references; the rest are kept for rollbacks. To avoid
// scanning up to 512 MiB of history, it tags each secret that the active revision does not use with the
// active revision's number, and removes the secret once that revision's bundle has been pruned.
func (c *controlSecrets) removeUnused(ctx context.Context) {
	active := c.store.Active()
	if active == nil {
		return
	}
	for sum, m := range c.all() {
		key := secretPrefix + hex.EncodeToString(sum[:])
		stored := c.store.Entry(key)
		var err error
		switch {
		case refersTo(active.Bundle, sum):
			continue
		case m.GetLastRevision() == 0:
			m.LastRevision = active.Number
			err = c.put(ctx, key, m, stored)
		case m.GetLastRevision() < c.store.OldestBundle():
			err = c.store.PutEntry(audit.WithoutNote(ctx), key, nil, stored)
		}
		if err != nil {
			c.logger.Warn("cannot remove an unused secret; the next apply will retry", "error", err)
		}
	}
}
