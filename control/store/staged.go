package store

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Stage stores the bundle and document of a proposal on all controls, without making them the active revision. The result
// identifies them for [Store.Staged]. They are kept until another revision is committed or staged. Stage fails with [ErrConflict] if
// the active revision is not the proposal's parent, and with [ErrTooOld].
func (s *Store) Stage(ctx context.Context, p Proposal) ([]byte, error) {
	if err := s.CheckRollout(); err != nil {
		return nil, err
	}
	s.machine.mu.RLock()
	parent, active := s.machine.state.activeNumber(), s.machine.state.activeBundle()
	s.machine.mu.RUnlock()
	if parent != p.Parent {
		return nil, fmt.Errorf("%w: revision %d, not %d", ErrConflict, parent, p.Parent)
	}
	c, err := newCommit(&storev1.Revision{Parent: parent}, p.Document, bundle.Between(active, p.Bundle), s.machine.hasBody)
	if err != nil {
		return nil, err
	}
	parts, last, err := splitRevision(c)
	if err != nil {
		return nil, err
	}
	end, err := s.beginUpload(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	if err := s.upload(ctx, parts, last.GetSha256()); err != nil {
		return nil, fmt.Errorf("store the content of a revision: %w", err)
	}
	return last.GetSha256(), nil
}

// CheckRollout fails with [ErrTooOld] while a control has a version without rollouts in waves.
func (s *Store) CheckRollout() error { return s.Replica.checkVersion(rolloutVersion) }

// Staged returns what [Store.Stage] has stored. It fails if another revision has replaced it.
func (s *Store) Staged(id []byte) (*bundle.Bundle, []byte, error) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	c, err := s.machine.state.upload.revision(id)
	if err != nil {
		return nil, nil, err
	}
	b, err := s.machine.state.successor(c)
	if err != nil {
		return nil, nil, err
	}
	document, err := decompress(c.GetDocument())
	return b, document, err
}

// rolloutKey is the key of the latest rollout in waves.
const rolloutKey = rolloutPrefix + "latest"

// Rollout returns the latest rollout in waves, or nil.
func (s *Store) Rollout() (*storev1.Rollout, error) {
	value := s.Entry(rolloutKey)
	if value == nil {
		return nil, nil
	}
	m := &storev1.Rollout{}
	if err := proto.Unmarshal(value, m); err != nil {
		return nil, fmt.Errorf("read the rollout: %w", err)
	}
	return m, nil
}

// PutRollout replaces the latest rollout. previous is what the caller has read, or nil: PutRollout fails with [ErrConflict] if it was
// changed meanwhile, and with [ErrTooOld].
func (s *Store) PutRollout(ctx context.Context, m, previous *storev1.Rollout) error {
	encode := proto.MarshalOptions{Deterministic: true}
	value, err := encode.Marshal(m)
	if err != nil {
		return fmt.Errorf("encode the rollout: %w", err)
	}
	var replaces []byte
	if previous != nil {
		if replaces, err = encode.Marshal(previous); err != nil {
			return fmt.Errorf("encode the rollout: %w", err)
		}
	}
	return s.PutEntry(ctx, rolloutKey, value, replaces)
}
