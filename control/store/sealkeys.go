package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/pyserve/pyserve/control/access/keyring"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// setSealKeys replaces the keys of the store if they are still those that the command expects.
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
		return fmt.Errorf("%w: the keys of the store were changed meanwhile", ErrConflict)
	}
	s.seal = &next
	return nil
}

// SealKeys returns the keys that the controls should encrypt their stores with, and the stage of their rotation, or nil
// while the cluster uses its first key. Do not modify them.
func (s *Store) SealKeys() *keyring.Ring {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return s.machine.state.seal
}

// SetSealKeys replaces the keys that [Store.SealKeys] returned. It fails with [ErrConflict] if they have changed since.
// It does not change what this store uses: see [Replica.UseSealKeys].
func (s *Store) SetSealKeys(ctx context.Context, next keyring.Ring, replaced *keyring.Ring) error {
	m := &storev1.SetSealKeys{Keys: ringToProto(&next)}
	if replaced != nil {
		m.Replaces = replaced.Digest()
	}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_SetSealKeys{SetSealKeys: m}}); err != nil {
		return fmt.Errorf("change the key of the store: %w", err)
	}
	return nil
}

// UseSealKeys replaces the keys of this store. The first one encrypts from now on. [Options.Key] must return the same keys
// at the next start. Before a key is dropped, [Replica.Reseal] must have returned true.
func (r *Replica) UseSealKeys(keys [][]byte) error { return r.machine.seal.use(slices.Concat(keys...)) }

// Reseal replaces everything in the directory that is not encrypted with the current key, by a new snapshot, and removes
// deleted entries from the log's file. It returns false if the log must first grow, see [Replica.PadLog]: call it again later.
func (r *Replica) Reseal(ctx context.Context) (done bool, err error) {
	if !r.HasAppliedLog() {
		return false, nil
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
		return false, fmt.Errorf("encrypt the store with the new key: %w", err)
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
			continue // a snapshot of the leader replaced it, and raft keeps some entries before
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

// PadLog adds as many empty entries to the log as raft keeps behind a snapshot, so that [Replica.Reseal] can remove those
// before, on every control. Only the leader can do this.
func (r *Replica) PadLog(ctx context.Context) error {
	err := r.await(ctx, func(node *raft.Raft) raft.Future {
		for range snapshotEntries {
			node.Barrier(0)
		}
		return node.Barrier(0)
	})
	return r.asNotLeader(err)
}

// replaceOldEntries takes a snapshot and removes all others. It does nothing while raft would keep old entries behind the
// snapshot, for followers that lack some.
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
