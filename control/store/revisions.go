package store

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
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
		Team: p.Team, Restores: p.Restores,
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

// State limits. A write that exceeds them is rejected.
const (
	// MaxFullRevisions is the number of revisions retained with their bundles and config files, including the
	// active revision.
	MaxFullRevisions = 200
	// maxHistoryBytes limits the total size of past revisions. If it is exceeded, the oldest revisions are
	// reduced to summaries even before MaxFullRevisions is reached.
	maxHistoryBytes = 512 << 20
	// maxSummaries is the number of older revisions retained as summaries.
	maxSummaries = 100_000

	// MaxDocumentBytes is the maximum size of a config file.
	MaxDocumentBytes = 16 << 20
	// MaxMessageBytes is the maximum size of a revision's message.
	MaxMessageBytes = 4 << 10
	maxNameBytes    = 256 // limit for authors, node names, token IDs and token kinds
	maxRecords      = 1_000_000
)

// Revision is an entry in the history.
type Revision struct {
	// Number is the revision number, starting at 1.
	Number uint64
	// Digest is the bundle digest.
	Digest bundle.Digest
	// Parent is the previously active revision, or zero.
	Parent  uint64
	Author  string
	Message string
	Created time.Time
	// Team is the team whose config changed, or empty for the cluster's config.
	Team string
	// Restores is the revision that an automatic rollback has restored, or zero.
	Restores uint64
	// Release is the signed statement that nodes verify. It is nil in a summary and must not be modified.
	Release *fleetv1.Release
	// Active is set if this was the newest revision when it was read.
	Active bool
}

// Snapshot is a revision with its bundle and config file. It must not be modified.
type Snapshot struct {
	Revision
	Bundle *bundle.Bundle
	// Document is the operator's YAML.
	Document []byte
}

// Proposal describes the next revision.
type Proposal struct {
	// Release contains the epoch and number from [Store.Next], and the bundle digest.
	Release *fleetv1.Release
	// Parent is the revision that the caller expects to be active, or 0.
	Parent uint64
	// Bundle is the content of the revision.
	Bundle *bundle.Bundle
	// Document is the bundle's source config, if any.
	Document []byte
	Author   string
	// Team and Restores have the same meaning as in [Revision].
	Team     string
	Restores uint64
	// Message optionally describes the change.
	Message string
	// Request makes retries idempotent. If zero, a random ID is used.
	Request RequestID
}

func (r *Revision) toProto() *storev1.Revision {
	release := r.Release
	if release == nil {
		release = &fleetv1.Release{Revision: r.Number, Digest: r.Digest[:]}
	}
	return &storev1.Revision{
		Release: release, Parent: r.Parent, Author: r.Author, Message: r.Message, Created: timestamppb.New(r.Created),
		Team: r.Team, Restores: r.Restores,
	}
}

func revisionFrom(m *storev1.Revision) (Revision, error) {
	digest, err := bundle.ParseDigest(m.GetRelease().GetDigest())
	if err != nil {
		return Revision{}, err
	}
	created, err := timeFrom(m.GetCreated())
	if err != nil {
		return Revision{}, err
	}
	r := Revision{
		Number: m.GetRelease().GetRevision(), Digest: digest, Parent: m.GetParent(),
		Author: m.GetAuthor(), Message: m.GetMessage(), Created: created, Release: m.GetRelease(), Team: m.GetTeam(),
		Restores: m.GetRestores(),
	}
	return r, r.check()
}

func (r *Revision) check() error {
	switch {
	case r.Number == 0 || r.Parent >= r.Number:
		return fmt.Errorf("revision %d cannot follow revision %d", r.Number, r.Parent)
	case len(r.Author) > maxNameBytes:
		return fmt.Errorf("author name exceeds %d bytes", maxNameBytes)
	case len(r.Message) > MaxMessageBytes:
		return fmt.Errorf("revision message exceeds %d bytes", MaxMessageBytes)
	case proto.Size(r.Release) > 1<<10:
		return errors.New("signed release record exceeds 1 KiB")
	}
	return nil
}

func (r Revision) summary() Revision {
	r.Release = nil
	return r
}

func checkName(what, name string) error {
	if name == "" || len(name) > maxNameBytes {
		return fmt.Errorf("%s must be 1 to %d bytes, got %d", what, maxNameBytes, len(name))
	}
	return nil
}

func hashFrom(raw []byte) ([32]byte, error) {
	if len(raw) != 32 {
		return [32]byte{}, fmt.Errorf("SHA-256 hash must be 32 bytes, got %d", len(raw))
	}
	return [32]byte(raw), nil
}

// timeFrom converts m to a time.Time. It rejects times that cannot be re-encoded, because everything in a
// command must also be encodable in a snapshot.
func timeFrom(m *timestamppb.Timestamp) (time.Time, error) {
	if err := m.CheckValid(); err != nil {
		return time.Time{}, fmt.Errorf("invalid time: %w", err)
	}
	return m.AsTime(), nil
}

// gapsVersion is the first command version that allows gaps in revision numbers. An older control node would
// reject a commit that skips a number, and diverge.
const gapsVersion = 9

// SkipRolledBack returns the lowest revision number that is at least next and greater than all rolled-back
// revisions. It returns next as long as any control node requires consecutive revision numbers.
func (s *Store) SkipRolledBack(next uint64) (uint64, error) {
	if s.Replica.ClusterVersion() < gapsVersion {
		return next, nil
	}
	all, err := s.RolledBack()
	if len(all) == 0 {
		return next, err
	}
	return max(next, all[0].GetRevision().GetRelease().GetRevision()+1), nil
}

func (r Revision) follows(previous Revision) bool { return r.Parent == previous.Number }

func (r Revision) hasGap() bool { return r.Number > r.Parent+1 }

// skipsNumbers reports whether c commits a revision whose number exceeds its parent's by more than 1.
func skipsNumbers(c *storev1.Command) bool {
	m := c.GetCommitRevision().GetRevision()
	if m == nil {
		m = c.GetCommitUpload().GetRevision()
	}
	return Revision{Number: m.GetRelease().GetRevision(), Parent: m.GetParent()}.hasGap()
}

func (c *capture) hasGaps() bool {
	return c.active != nil && c.active.hasGap() || slices.ContainsFunc(c.past, (*version).hasGap) ||
		slices.ContainsFunc(c.summaries, Revision.hasGap)
}

// epochsPerSecond is the number of distinct epochs per second. It keeps epochs below 2^53, so that any JSON
// parser represents them exactly.
const epochsPerSecond = 100

// EpochAt returns the lowest epoch that can start at t. An epoch is the UTC date and time in decimal,
// followed by two random digits.
func EpochAt(t time.Time) uint64 {
	seconds, err := strconv.ParseUint(t.UTC().Format("20060102150405"), 10, 64)
	if err != nil {
		return 0 // the clock is before the year 0
	}
	return seconds * epochsPerSecond
}

// EpochAfter returns the epoch for a new history that supersedes the known epoch.
//
// A plain counter would repeat after the loss of a disk, so the epoch is based on the current time, which
// exceeds the epoch on any disk or backup. known compensates for a slow clock, and the random part
// distinguishes control nodes that start a history in the same second.
func EpochAfter(known uint64, now time.Time) uint64 {
	return max(EpochAt(now), known+1) + rand.Uint64N(epochsPerSecond)
}

// EpochBeganLater reports whether epoch a began in a later second than b.
func EpochBeganLater(a, b uint64) bool { return a/epochsPerSecond > b/epochsPerSecond }

// RaiseEpoch starts a new epoch, calling sign to re-sign the active release. Nodes accept a higher epoch
// regardless of the revision they serve. Use [EpochAfter] to choose the epoch.
func (s *Store) RaiseEpoch(ctx context.Context, epoch uint64, sign func(epoch uint64, active *Snapshot) *fleetv1.Release) error {
	c := &storev1.RaiseEpoch{Epoch: epoch}
	if active := s.Active(); active != nil {
		c.Release = sign(epoch, active)
	}
	if err := s.Replica.write(ctx, &storev1.Command{Action: &storev1.Command_RaiseEpoch{RaiseEpoch: c}}); err != nil {
		return fmt.Errorf("raise epoch: %w", err)
	}
	return nil
}
