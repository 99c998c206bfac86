package store

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// writeTimeout is the timeout for a write. Large entries get an extra second per minWriteRate bytes,
	// because a retry would only queue behind the first attempt.
	writeTimeout = 30 * time.Second
	minWriteRate = 100_000
	// leaderTimeout is the maximum time a sole voter waits for leadership, which it cannot gain while the
	// disk is full.
	leaderTimeout    = 2 * time.Second
	leaderRetryDelay = 20 * time.Millisecond
)

// write appends a command to the log, forwarding it to the leader if necessary. It returns once the command
// is durable and applied, or rejected. The request ID makes retries idempotent.
func (r *Replica) write(ctx context.Context, c *storev1.Command) (err error) {
	markStored := attachAudit(ctx, c, r.now())
	defer func() {
		if err == nil {
			markStored()
		}
	}()
	if len(c.GetRequestId()) == 0 {
		id := NewRequestID()
		c.RequestId = id[:]
	}
	data, err := r.machine.seal.encodeCommand(c)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout+time.Duration(len(data))*time.Second/minWriteRate)
	defer cancel()
	leaderWait := time.NewTimer(r.leaderWait())
	defer leaderWait.Stop()
	maybeStored, foundLeader := false, true
	for {
		if !foundLeader && ctx.Err() != nil {
			return r.withDiskError(noLeaderError(ctx.Err(), maybeStored))
		}
		err := r.attempt(ctx, c.GetVersion(), data)
		if !retryable(err) {
			return r.withDiskError(err)
		}
		foundLeader = false
		maybeStored = maybeStored || !errors.Is(err, raft.ErrNotLeader) && !errors.Is(err, ErrNotLeader)
		pause := time.NewTimer(leaderRetryDelay)
		select {
		case <-pause.C:
			continue
		case <-leaderWait.C:
			err = ErrNotLeader
		case <-ctx.Done():
			err = ctx.Err()
		}
		pause.Stop()
		return r.withDiskError(noLeaderError(err, maybeStored))
	}
}

// writeLocal is like write, but neither forwards nor retries in a replicated store. A revision must be
// committed by the control node that ran its prepare phase.
func (r *Replica) writeLocal(ctx context.Context, c *storev1.Command) error {
	if !r.replicated() {
		return r.write(ctx, c) // sole voter
	}
	markStored := attachAudit(ctx, c, r.now())
	if err := r.propose(ctx, c); err != nil {
		return err
	}
	markStored()
	return nil
}

// propose makes one attempt to append a command to the local log.
func (r *Replica) propose(ctx context.Context, c *storev1.Command) error {
	data, err := r.machine.seal.encodeCommand(c)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, writeTimeout+time.Duration(len(data))*time.Second/minWriteRate)
	defer cancel()
	err = r.ApplyCommand(ctx, data)
	if !retryable(err) || errors.Is(err, ErrNotLeader) || errors.Is(err, ErrOutcomeUnknown) {
		return r.withDiskError(err)
	}
	return r.withDiskError(fmt.Errorf("%w: %w", ErrOutcomeUnknown, err))
}

func noLeaderError(err error, maybeStored bool) error {
	if maybeStored {
		return fmt.Errorf("lost contact with the leader; the change may still be applied: %w", err)
	}
	return fmt.Errorf("no leader; nothing was changed: %w", err)
}

func (r *Replica) leaderWait() time.Duration {
	if r.replicated() {
		return r.ElectionWait()
	}
	return leaderTimeout
}

// replicated reports whether another control node could become the leader.
func (r *Replica) replicated() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.engine != nil && r.engine.network
}

// attempt applies a command locally or forwards it to the leader.
func (r *Replica) attempt(ctx context.Context, version uint32, data []byte) error {
	err := r.ApplyCommand(ctx, data)
	if !errors.Is(err, raft.ErrNotLeader) || r.options.Forward == nil {
		return err
	}
	leader, ok := r.Leader()
	if !ok || leader.ID == r.id || leader.Endpoint == "" {
		return err
	}
	if version > leader.CommandVersion {
		return r.checkVersion(version) // the leader does not support this version
	}
	return r.options.Forward(ctx, leader, data)
}

// ApplyCommand appends an encoded command, such as one forwarded by a follower, to the log. It returns
// [ErrNotLeader] on a follower.
func (r *Replica) ApplyCommand(ctx context.Context, command []byte) error {
	c, err := r.machine.seal.decodeCommand(command)
	if err != nil {
		return fmt.Errorf("decode command: %w", err)
	}
	if c.GetVersion() > releasedVersion {
		if !r.IsLeader() { // a follower may not know every server
			return fmt.Errorf("%w: %w", ErrNotLeader, raft.ErrNotLeader)
		}
		if err := r.checkVersion(c.GetVersion()); err != nil {
			return err
		}
	}
	// A follower may have encrypted the command before it learned of a new key.
	if command, err = r.machine.seal.reseal(command); err != nil {
		return fmt.Errorf("decode command: %w", err)
	}
	err = r.await(ctx, func(node *raft.Raft) raft.Future { return node.Apply(command, leaderTimeout) })
	switch {
	case errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return fmt.Errorf("%w: %w", ErrNotLeader, raft.ErrNotLeader)
	case errors.As(err, new(*DiskError)) && r.replicated():
		return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err) // a peer with a working disk will take over
	}
	return err
}

// ErrOutcomeUnknown means that a write may or may not have been applied. Retrying with the same request ID is
// safe.
var ErrOutcomeUnknown = errors.New("the change may or may not have been applied")

// retryable reports whether err indicates a leader change, before or after the command reached the log.
func retryable(err error) bool {
	for _, moved := range []error{
		ErrNotLeader, raft.ErrNotLeader, raft.ErrLeadershipLost, raft.ErrAbortedByRestore,
		raft.ErrEnqueueTimeout, ErrOutcomeUnknown,
	} {
		if errors.Is(err, moved) {
			return true
		}
	}
	return false
}

// await starts a raft operation and waits for its result. If the state machine rejects a command, await returns
// that error. If ctx is done first, the outcome is unknown.
func (r *Replica) await(ctx context.Context, begin func(*raft.Raft) raft.Future) error {
	done := make(chan error, 1)
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		r.mu.Lock()
		resumed, e := r.resumed, r.engine
		if r.closed || e == nil && resumed == nil {
			r.mu.Unlock()
			return ErrClosed
		}
		if resumed == nil {
			r.writes.Go(func() { done <- r.futureError(begin(e.raft)) })
			r.mu.Unlock()
			break
		}
		r.mu.Unlock()
		select {
		case <-resumed:
		case <-ctx.Done():
		}
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("timed out waiting for the disk or a majority of the control nodes; "+
			"the change may still be applied: %w", ctx.Err())
	}
}

func (r *Replica) futureError(f raft.Future) error {
	switch err := f.Error(); {
	case errors.Is(err, raft.ErrRaftShutdown):
		r.mu.Lock()
		defer r.mu.Unlock()
		if !r.closed {
			return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err) // raft is being restarted
		}
		return ErrClosed
	case err != nil:
		return err
	}
	if applied, ok := f.(raft.ApplyFuture); ok {
		if err, ok := applied.Response().(error); ok {
			return err
		}
	}
	return nil
}

// maxResults is the number of results retained. It far exceeds the number of writes within any client's retry
// period.
const maxResults = 4096

// RequestID identifies a write, which makes retries idempotent. The zero value means no ID.
type RequestID [16]byte

// NewRequestID returns a random ID.
func NewRequestID() (id RequestID) {
	rand.Read(id[:]) // never returns an error
	return id
}

// ParseRequestID parses a 16-byte ID. Empty input yields the zero value.
func ParseRequestID(raw []byte) (id RequestID, err error) {
	if len(raw) != 0 && len(raw) != len(id) {
		return id, fmt.Errorf("request ID must be %d bytes, got %d", len(id), len(raw))
	}
	copy(id[:], raw)
	return id, nil
}

// result records an applied command and the revision that it committed, or zero.
type result struct {
	id       RequestID
	revision uint64
}

// results holds the last maxResults results. The slice is append-only, so snapshots can share it.
type results struct {
	order []result // oldest first
	known map[RequestID]uint64
}

func (r *results) add(next result) {
	if _, again := r.known[next.id]; again || next.id == (RequestID{}) {
		return
	}
	if r.known == nil {
		r.known = map[RequestID]uint64{}
	}
	r.known[next.id] = next.revision
	r.order = append(r.order, next)
	if len(r.order) > maxResults {
		delete(r.known, r.order[0].id)
		r.order = r.order[1:]
	}
}

func (r result) toProto() *storev1.Result {
	return &storev1.Result{RequestId: r.id[:], Revision: r.revision}
}

func resultFrom(m *storev1.Result) (result, error) {
	id, err := ParseRequestID(m.GetRequestId())
	return result{id, m.GetRevision()}, err
}

// Result reports whether the write with the given ID was applied, and returns the revision it committed, if
// any.
func (s *Store) Result(id RequestID) (revision uint64, done bool) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	revision, done = s.machine.state.results.known[id]
	return revision, done
}

// ErrInvalid is returned for a request with an invalid argument.
var ErrInvalid = errors.New("invalid argument")
