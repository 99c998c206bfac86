package deploy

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
	"github.com/pyserve/pyserve/control/access/audit"
	"github.com/pyserve/pyserve/control/store"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// secretPrefix begins the key of a secret in the store. Its SHA-256 follows, in hexadecimal digits.
const secretPrefix = "secret/"

// controlSecrets keeps the files of documents that only controls need, such as the key for DNS updates. A bundle is sent to nodes, so it
// only has their SHA-256.
type controlSecrets struct {
	store  *store.Store
	logger *slog.Logger
}

// keep stores secrets before the revision that refers to them.
func (c *controlSecrets) keep(ctx context.Context, secrets map[[sha256.Size]byte][]byte) error {
	for sum, content := range secrets {
		key := secretPrefix + hex.EncodeToString(sum[:])
		stored := c.store.Entry(key)
		if err := c.put(ctx, key, &storev1.Secret{Content: content}, stored); err != nil {
			return fmt.Errorf("store a secret of the document: %w", err)
		}
	}
	return nil
}

// put replaces the stored value of an entry, if it differs. The audit entry of an apply belongs to its revision.
func (c *controlSecrets) put(ctx context.Context, key string, m *storev1.Secret, stored []byte) error {
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil || bytes.Equal(value, stored) {
		return err
	}
	return c.store.PutEntry(audit.WithoutNote(ctx), key, value, stored)
}

// get returns the secret with this SHA-256, or nil.
func (c *controlSecrets) get(sum []byte) []byte {
	m := &storev1.Secret{}
	if err := proto.Unmarshal(c.store.Entry(secretPrefix+hex.EncodeToString(sum)), m); err != nil {
		return nil
	}
	return m.GetContent()
}

// of returns the secrets that a bundle refers to. A secret that is not stored is missing.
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

// refersTo reports whether a bundle contains the SHA-256 of a secret. Resources for nodes never do.
func refersTo(b *bundle.Bundle, sum [sha256.Size]byte) bool {
	for r := range b.All() {
		switch r.Kind {
		case model.KindRoute, model.KindPool, model.KindListener, model.KindCertificate, model.KindFile, model.KindText, model.KindOption:
		default:
			if bytes.Contains(r.Body, sum[:]) {
				return true
			}
		}
	}
	return false
}

// removeUnused removes the secrets that no stored bundle refers to, so that a rollback finds all that it needs. The history would have to be
// read for that, up to 512 MiB. Instead, a secret that the active revision does not need gets the number of that revision, and is removed when the
// history begins after it.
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
			c.logger.Warn("cannot remove a secret that no revision uses; the next apply tries again", "error", err)
		}
	}
}
