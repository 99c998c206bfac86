package store

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/access/audit"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func auditToProto(e *audit.Entry) *storev1.AuditEntry {
	return &storev1.AuditEntry{
		Sequence: e.Sequence, Time: timestamppb.New(e.Time), Actor: e.Actor, Role: e.Role, Address: e.Address,
		Method: e.Method, What: e.What, Outcome: e.Outcome, Previous: e.Previous[:], Hash: e.Hash[:],
	}
}

// auditFrom decodes an entry. The hashes in a command are ignored: the position in the log determines them.
func auditFrom(m *storev1.AuditEntry) (e audit.Entry, err error) {
	e = audit.Entry{
		Sequence: m.GetSequence(), Actor: m.GetActor(), Role: m.GetRole(), Address: m.GetAddress(),
		Method: m.GetMethod(), What: m.GetWhat(), Outcome: m.GetOutcome(),
	}
	if e.Time, err = timeFrom(m.GetTime()); err != nil {
		return audit.Entry{}, err
	}
	if e.Previous, err = hashFrom(m.GetPrevious()); err != nil {
		return audit.Entry{}, fmt.Errorf("the audit entry: %w", err)
	}
	if e.Hash, err = hashFrom(m.GetHash()); err != nil {
		return audit.Entry{}, fmt.Errorf("the audit entry: %w", err)
	}
	return e, e.Check()
}

// attachAudit adds the audit entry of the context's caller to a command, if there is one. Call markStored when the
// command was applied.
func attachAudit(ctx context.Context, c *storev1.Command, now time.Time) (markStored func()) {
	note := audit.FromContext(ctx)
	entry, any := note.Entry(now)
	if !any || c.GetAudit() != nil {
		return func() {}
	}
	c.Audit = auditToProto(&entry)
	return note.MarkStored
}

// appendAudit adds the audit entry of the context's caller to the trail of a state that is about to replace another.
// Call markStored when it has.
func (s *state) appendAudit(ctx context.Context, now time.Time) (markStored func()) {
	note := audit.FromContext(ctx)
	entry, any := note.Entry(now)
	if !any {
		return func() {}
	}
	s.trail.Append(entry)
	return note.MarkStored
}

// AppendAudit adds an entry to the audit trail, for an action that changes nothing else in the store. Sequence and
// hashes are set here.
func (s *Store) AppendAudit(ctx context.Context, e audit.Entry) error {
	c := &storev1.Command{
		Action: &storev1.Command_AppendAudit{AppendAudit: &storev1.AppendAudit{}}, Audit: auditToProto(&e),
	}
	if err := s.Replica.write(ctx, c); err != nil {
		return fmt.Errorf("write the audit trail: %w", err)
	}
	return nil
}

// Audit returns the audit trail, oldest entry first, and the anchor that the first entry follows. Do not modify it.
func (s *Store) Audit() (audit.Anchor, []audit.Entry) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return s.machine.state.trail.Entries()
}
