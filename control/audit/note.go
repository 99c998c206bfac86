package audit

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// Note collects the audit entry of a call in progress. A nil Note ignores all changes.
type Note struct {
	mu      sync.Mutex // guards the fields below
	entry   Entry
	serial  string
	stored  bool
	skipped bool
}

type noteKey struct{}

// Begin returns a context carrying a new Note for the given caller and method.
func Begin(ctx context.Context, actor, role, address, method string) (context.Context, *Note) {
	n := &Note{entry: Entry{Actor: clip(actor), Role: clip(role), Address: clip(address), Method: clip(method)}}
	return context.WithValue(ctx, noteKey{}, n), n
}

// FromContext returns the context's note, or nil for background work.
func FromContext(ctx context.Context) *Note {
	n, _ := ctx.Value(noteKey{}).(*Note)
	return n
}

// WithoutNote returns a context for an intermediate write, which must not store the call's audit log entry.
func WithoutNote(ctx context.Context) context.Context {
	return context.WithValue(ctx, noteKey{}, (*Note)(nil))
}

// Describe sets the description of the call's arguments.
func Describe(ctx context.Context, format string, args ...any) {
	FromContext(ctx).set(func(n *Note) { n.entry.What = clip(fmt.Sprintf(format, args...)) })
}

// SetActor sets the caller, for calls without a client certificate.
func SetActor(ctx context.Context, actor, role string) {
	FromContext(ctx).set(func(n *Note) { n.entry.Actor, n.entry.Role = clip(actor), clip(role) })
}

// SetCertificate sets the serial number of the caller's certificate, in hexadecimal.
func (n *Note) SetCertificate(serial string) { n.set(func(n *Note) { n.serial = serial }) }

// Skip marks a call as a no-op that needs no audit entry.
func Skip(ctx context.Context) { FromContext(ctx).set(func(n *Note) { n.skipped = true }) }

// Require undoes [Skip] for a call that had an effect after all, and describes that effect.
func Require(ctx context.Context, format string, args ...any) {
	Describe(ctx, format, args...)
	FromContext(ctx).set(func(n *Note) { n.skipped = false })
}

// SetOutcome sets the outcome of a call that changed nothing.
func SetOutcome(ctx context.Context, outcome string) {
	FromContext(ctx).set(func(n *Note) { n.entry.Outcome = clip(outcome) })
}

func (n *Note) set(change func(*Note)) {
	if n == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	change(n)
}

// Entry returns the audit entry for a successful call, to be stored with the call's store write. It returns
// false if n is nil or the entry is already stored, so a call with several writes is recorded only once.
func (n *Note) Entry(now time.Time) (Entry, bool) {
	if n == nil {
		return Entry{}, false
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	e := n.entry
	e.What = withCertificate(e.What, n.serial)
	e.Time, e.Outcome = now.UTC(), Done
	return e, !n.stored
}

// Identified reports whether the caller is known.
func (n *Note) Identified() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.entry.Actor != ""
}

// MarkStored records that the entry is in the trail.
func (n *Note) MarkStored() { n.set(func(n *Note) { n.stored = true }) }

// PendingEntry returns the audit entry for a finished call, and reports whether the entry still needs to be
// stored. reason is the call's error, or empty if the call used [SetOutcome].
func (n *Note) PendingEntry(now time.Time, reason string) (Entry, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	e := n.entry
	e.What = withCertificate(e.What, n.serial)
	e.Time = now.UTC()
	switch {
	case reason != "":
		e.Outcome = clip(reason)
	case e.Outcome == "":
		e.Outcome = Done
	}
	return e, !n.stored && !n.skipped
}
