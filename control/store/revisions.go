package store

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/bundle"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Active returns the newest revision, or nil before the first commit. It never blocks.
func (s *Store) Active() *Snapshot { return s.machine.active.Load() }

// Next returns the epoch and revision number for the next release.
func (s *Store) Next() (epoch, revision uint64) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return s.machine.state.epoch, s.machine.state.next()
}

// Commit makes the proposal the active revision, atomically and durably. It returns [ErrConflict] if the
// proposal's parent is not the active revision. After any other error, such as a timeout, the revision may
// have been committed; retrying with the same request ID commits it at most once.
func (s *Store) Commit(ctx context.Context, p Proposal) (Revision, error) {
	if p.Request == (RequestID{}) {
		p.Request = NewRequestID()
	}
	if _, done := s.Result(p.Request); !done {
		if err := s.commit(ctx, &p); err != nil {
			if _, done = s.Result(p.Request); !done { // an earlier attempt may have committed it
				return Revision{}, fmt.Errorf("commit revision %d: %w", p.Release.GetRevision(), err)
			}
		}
	}
	return s.committedRevision(p.Request)
}

func (s *Store) commit(ctx context.Context, p *Proposal) error {
	c, err := s.prepare(p)
	if err != nil {
		return err
	}
	if s.needsUpload(c) {
		return s.uploadRevision(ctx, p.Request, c)
	}
	return s.Replica.writeLocal(ctx, &storev1.Command{
		RequestId: p.Request[:], Action: &storev1.Command_CommitRevision{CommitRevision: c},
	})
}

// committedRevision returns the revision committed by a request. On a follower, it waits for the entry to be
// replicated.
func (s *Store) committedRevision(request RequestID) (Revision, error) {
	timer := time.NewTimer(writeTimeout)
	defer timer.Stop()
	for {
		changed := s.Changed()
		if number, done := s.Result(request); done {
			return s.revision(number)
		}
		select {
		case <-changed:
		case <-timer.C:
			return Revision{}, errors.New("revision is committed but not yet replicated to this control node")
		}
	}
}

func (s *Store) revision(number uint64) (Revision, error) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	v, _, err := s.machine.state.find(number)
	if err != nil {
		return Revision{}, err
	}
	r := v.Revision
	r.Active = v == s.machine.state.active
	return r, nil
}

// prepare builds the command for a proposal, failing early if the state would reject it.
func (s *Store) prepare(p *Proposal) (*storev1.CommitRevision, error) {
	if p.Release == nil || p.Bundle == nil {
		return nil, errors.New("proposal has no release or no bundle")
	}
	m := &storev1.Revision{
		Release: proto.CloneOf(p.Release), Parent: p.Parent, Author: p.Author, Message: p.Message, Created: timestamppb.New(s.now()),
		Team: p.Team,
	}
	s.machine.mu.RLock()
	revision, err := s.machine.state.checkNext(m)
	active := s.machine.state.activeBundle()
	s.machine.mu.RUnlock()
	if err != nil {
		return nil, err
	}
	if revision.Digest != p.Bundle.Digest() {
		return nil, fmt.Errorf("bundle digest %s does not match release digest %s",
			p.Bundle.Digest().Short(), revision.Digest.Short())
	}
	return newCommit(m, p.Document, bundle.Between(active, p.Bundle), s.machine.hasBody)
}

// Revisions returns the history, newest first: up to [MaxFullRevisions] full revisions, then summaries.
func (s *Store) Revisions() []Revision {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return s.machine.state.revisions()
}

// OldestBundle returns the oldest revision available from [Store.Get], or zero if there is none.
func (s *Store) OldestBundle() uint64 {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	if past := s.machine.state.past; len(past) > 0 {
		return past[0].Number
	}
	return s.machine.state.activeNumber()
}

// Get returns a revision with its bundle and config file. It may return [ErrNotFound] or [ErrNotKept].
func (s *Store) Get(number uint64) (*Snapshot, error) {
	s.machine.mu.RLock()
	v, steps, err := s.machine.state.find(number)
	from := s.machine.state.activeBundle()
	s.machine.mu.RUnlock()
	if err != nil {
		return nil, err
	}
	if len(steps) == 0 {
		found := &Snapshot{Revision: v.Revision, Bundle: v.bundle, Document: v.document}
		found.Active = true
		return found, nil
	}
	b, document, err := rebuild(from, steps)
	if err != nil {
		return nil, fmt.Errorf("rebuild revision %d: %w", number, err)
	}
	return &Snapshot{Revision: v.Revision, Bundle: b, Document: document}, nil
}
