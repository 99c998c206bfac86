package store

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/keyring"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// CA is a CA certificate and its private key. Both are opaque to the store.
type CA struct {
	// Certificate is DER-encoded; Key is DER-encoded PKCS #8.
	Certificate, Key []byte
}

const (
	maxCAs     = 2
	maxCABytes = 16 << 10
)

func casFrom(all []*storev1.Authority) ([]CA, error) {
	if len(all) == 0 || len(all) > maxCAs {
		return nil, fmt.Errorf("cluster must have 1 to %d CAs, got %d", maxCAs, len(all))
	}
	var out []CA
	for _, m := range all {
		a := CA{m.GetCertificate(), m.GetKey()}
		if err := a.check(); err != nil {
			return nil, err
		}
		out = append(out, a)
	}
	return out, nil
}

func (a *CA) check() error {
	if len(a.Certificate) == 0 || len(a.Key) == 0 || len(a.Certificate)+len(a.Key) > maxCABytes {
		return errors.New("CA certificate and key must be non-empty and total at most 16 KiB")
	}
	return nil
}

func (a *CA) toProto() *storev1.Authority {
	return &storev1.Authority{Certificate: a.Certificate, Key: a.Key}
}

// setCAs replaces the CAs if they still match the command's precondition.
func (s *state) setCAs(c *storev1.SetAuthorities) error {
	next, err := casFrom(c.GetAuthorities())
	if err != nil {
		return err
	}
	var current []byte
	if len(s.cas) > 0 {
		h := sha256.Sum256(s.cas[0].Certificate)
		current = h[:]
	}
	if !bytes.Equal(c.GetReplaces(), current) {
		return fmt.Errorf("%w: cluster CAs were changed concurrently", ErrConflict)
	}
	s.cas = next
	return nil
}

// CAs returns the trusted CAs, newest first, or nil until the first rotation. The caller must not modify
// them.
func (s *Store) CAs() []CA {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return slices.Clone(s.machine.state.cas)
}

// SetCAs sets the CAs to next, newest first. It returns [ErrConflict] unless the stored CAs still equal
// replaced, the result of an earlier call to [Store.CAs].
func (s *Store) SetCAs(ctx context.Context, next, replaced []CA) error {
	m := &storev1.SetAuthorities{}
	for _, a := range next {
		m.Authorities = append(m.Authorities, a.toProto())
	}
	if len(replaced) > 0 {
		h := sha256.Sum256(replaced[0].Certificate)
		m.Replaces = h[:]
	}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_SetAuthorities{SetAuthorities: m}}); err != nil {
		return fmt.Errorf("update cluster CAs: %w", err)
	}
	return nil
}

var (
	gossipStages = map[storev1.GossipStage]keyring.Stage{
		storev1.GossipStage_GOSSIP_STAGE_UNSPECIFIED: keyring.Settled,
		storev1.GossipStage_GOSSIP_STAGE_INSTALL:     keyring.Install,
		storev1.GossipStage_GOSSIP_STAGE_USE:         keyring.Use,
	}
	storedStages = map[keyring.Stage]storev1.GossipStage{
		keyring.Install: storev1.GossipStage_GOSSIP_STAGE_INSTALL,
		keyring.Use:     storev1.GossipStage_GOSSIP_STAGE_USE,
	}
)

func ringToProto(r *keyring.Ring) *storev1.GossipKeys {
	return &storev1.GossipKeys{Keys: r.Keys, Stage: storedStages[r.Stage], Since: timestamppb.New(r.Since)}
}

func ringFrom(m *storev1.GossipKeys) (r keyring.Ring, err error) {
	stage, known := gossipStages[m.GetStage()]
	if !known {
		return keyring.Ring{}, fmt.Errorf("unknown key rotation stage %d", m.GetStage())
	}
	r = keyring.Ring{Keys: m.GetKeys(), Stage: stage}
	if r.Since, err = timeFrom(m.GetSince()); err != nil {
		return keyring.Ring{}, err
	}
	return r, r.Check()
}

// setGossipKeys replaces the gossip keys if they still match the command's precondition.
func (s *state) setGossipKeys(c *storev1.SetGossipKeys) error {
	next, err := ringFrom(c.GetKeys())
	if err != nil {
		return err
	}
	var current []byte
	if s.gossip != nil {
		current = s.gossip.Digest()
	}
	if !bytes.Equal(c.GetReplaces(), current) {
		return fmt.Errorf("%w: gossip keys were changed concurrently", ErrConflict)
	}
	s.gossip = &next
	return nil
}

// GossipKeys returns the gossip keys and their rotation stage, or nil until the first rotation. The caller
// must not modify them.
func (s *Store) GossipKeys() *keyring.Ring {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return s.machine.state.gossip
}

// SetGossipKeys sets the gossip keys to next. It returns [ErrConflict] unless the stored keys still equal
// replaced, the result of an earlier call to [Store.GossipKeys].
func (s *Store) SetGossipKeys(ctx context.Context, next keyring.Ring, replaced *keyring.Ring) error {
	m := &storev1.SetGossipKeys{Keys: ringToProto(&next)}
	if replaced != nil {
		m.Replaces = replaced.Digest()
	}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_SetGossipKeys{SetGossipKeys: m}}); err != nil {
		return fmt.Errorf("update gossip keys: %w", err)
	}
	return nil
}

// releaseKeysEntry is the key of the entry that holds the release and voucher signing key seeds, encoded as a
// GossipKeys message.
const releaseKeysEntry = "key/release"

// ReleaseKeys returns the release key seeds and their rotation stage, or nil until the first rotation. It
// fails if a newer version stored them in a different format.
func (s *Store) ReleaseKeys() (*keyring.Ring, error) {
	ring, _, err := s.releaseKeys()
	return ring, err
}

func (s *Store) releaseKeys() (*keyring.Ring, []byte, error) {
	value := s.Entry(releaseKeysEntry)
	ring, err := parseReleaseKeys(value)
	return ring, value, err
}

func parseReleaseKeys(value []byte) (*keyring.Ring, error) {
	if value == nil {
		return nil, nil
	}
	m := &storev1.GossipKeys{}
	if err := proto.Unmarshal(value, m); err != nil {
		return nil, fmt.Errorf("read stored release keys: %w", err)
	}
	ring, err := ringFrom(m)
	if err != nil {
		return nil, fmt.Errorf("read stored release keys: %w", err)
	}
	return &ring, nil
}

// SetReleaseKeys sets the release keys to next. It returns [ErrConflict] unless the stored keys still equal
// replaced, the result of an earlier call to [Store.ReleaseKeys].
func (s *Store) SetReleaseKeys(ctx context.Context, next keyring.Ring, replaced *keyring.Ring) error {
	current, stored, err := s.releaseKeys()
	if err != nil {
		return err
	}
	if (current == nil) != (replaced == nil) || current != nil && !bytes.Equal(current.Digest(), replaced.Digest()) {
		return fmt.Errorf("%w: release keys were changed concurrently", ErrConflict)
	}
	value, err := proto.Marshal(ringToProto(&next))
	if err != nil {
		return fmt.Errorf("encode release keys: %w", err)
	}
	return s.PutEntry(ctx, releaseKeysEntry, value, stored)
}

// setSealKeys replaces the storage encryption keys if they still match the command's precondition.
func (s *state) setSealKeys(c *storev1.SetSealKeys) error {
	next, err := ringFrom(c.GetKeys())
	if err != nil {
		return err
	}
	var current []byte
	if s.seal != nil {
		current = s.seal.Digest()
	}
	if !bytes.Equal(c.GetReplaces(), current) {
		return fmt.Errorf("%w: storage encryption keys were changed concurrently", ErrConflict)
	}
	s.seal = &next
	return nil
}

// SealKeys returns the cluster's storage encryption keys and their rotation stage, or nil until the first
// rotation. The caller must not modify them.
func (s *Store) SealKeys() *keyring.Ring {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return s.machine.state.seal
}

// SetSealKeys sets the cluster's keys to next. It returns [ErrConflict] unless the stored keys still equal
// replaced, the result of an earlier call to [Store.SealKeys]. The keys take effect only through
// [Replica.UseSealKeys].
func (s *Store) SetSealKeys(ctx context.Context, next keyring.Ring, replaced *keyring.Ring) error {
	m := &storev1.SetSealKeys{Keys: ringToProto(&next)}
	if replaced != nil {
		m.Replaces = replaced.Digest()
	}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_SetSealKeys{SetSealKeys: m}}); err != nil {
		return fmt.Errorf("update storage encryption keys: %w", err)
	}
	return nil
}

// UseSealKeys sets this replica's keys; the first is used for encryption. [Options.Key] must return the same
// keys at the next start. Do not drop a key until [Replica.Reseal] has returned true.
func (r *Replica) UseSealKeys(keys [][]byte) error { return r.machine.seal.use(slices.Concat(keys...)) }

// Reseal takes a snapshot to replace all data encrypted with an old key, and purges deleted entries from the
// log file. It returns false if the log must grow first (see [Replica.PadLog]); the caller should retry
// later.
func (r *Replica) Reseal(ctx context.Context) (done bool, err error) {
	if !r.HasAppliedLog() {
		return false, nil
	}
	if r.options.Volatile {
		return true, nil
	}

	clean, err := r.isResealed()
	if err == nil && !clean {
		if err = r.replaceOldEntries(ctx); err == nil {
			clean, err = r.isResealed()
		}
	}
	if err == nil && clean {
		err = r.log.rewrite()
	}
	if err != nil {
		return false, fmt.Errorf("re-encrypt store: %w", err)
	}
	return clean, nil
}

// isResealed reports whether all log entries and snapshots are encrypted with the current key.
func (r *Replica) isResealed() (bool, error) {
	if last, err := r.lastOldEntry(); err != nil || last > 0 {
		return false, err
	}
	all, err := r.snapshots.List()
	if err != nil {
		return false, err
	}
	for _, snapshot := range all {
		_, from, err := r.snapshots.Open(snapshot.ID)
		if err != nil {
			return false, err
		}
		head := make([]byte, sealedHead)
		_, err = io.ReadFull(from, head)
		if err = errors.Join(err, from.Close()); err != nil || !r.machine.seal.isCurrent(head) {
			return false, err
		}
	}
	return true, nil
}

// lastOldEntry returns the index of the last log entry that is not encrypted with the current key, or 0.
func (r *Replica) lastOldEntry() (uint64, error) {
	first, err := r.storage.FirstIndex()
	if err != nil {
		return 0, err
	}
	last, err := r.storage.LastIndex()
	if err != nil {
		return 0, err
	}
	for i := last; i >= first && i > 0; i-- {
		var entry raft.Log
		err := r.storage.GetLog(i, &entry)
		if errors.Is(err, raft.ErrLogNotFound) {
			continue // replaced by the leader's snapshot; raft may retain earlier entries
		}
		if err != nil {
			return 0, err
		}
		if entry.Type == raft.LogCommand && !r.machine.seal.isCurrent(entry.Data) {
			return i, nil
		}
	}
	return 0, nil
}

// PadLog appends as many empty entries as raft retains after taking a snapshot, so that [Replica.Reseal] can
// remove the earlier entries on every replica. It must be called on the leader.
func (r *Replica) PadLog(ctx context.Context) error {
	err := r.await(ctx, func(node *raft.Raft) raft.Future {
		for range snapshotEntries {
			node.Barrier(0)
		}
		return node.Barrier(0)
	})
	return r.asNotLeader(err)
}

// replaceOldEntries takes a snapshot and removes all older snapshots. It is a no-op as long as raft would retain
// log entries encrypted with an old key for lagging followers.
func (r *Replica) replaceOldEntries(ctx context.Context) error {
	old, err := r.lastOldEntry()
	if err != nil {
		return err
	}
	last, err := r.storage.LastIndex()
	if err != nil {
		return err
	}
	if old > 0 && old+snapshotEntries > last {
		return nil
	}
	err = r.await(ctx, func(node *raft.Raft) raft.Future { return node.Snapshot() })
	if err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return err
	}
	newest, err := raft.NewFileSnapshotStoreWithLogger(r.options.Dir, 1, &raftLogger{to: r.logger})
	if err != nil {
		return err
	}
	return newest.ReapSnapshots()
}
