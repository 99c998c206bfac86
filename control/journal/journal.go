// Package journal keeps recent cluster events in memory, for operators to list or follow. The journal is
// bounded and does not survive a restart; durable records belong in package store.
//
// The package does no I/O and starts no goroutines.
package journal

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/fairlog"
	"github.com/pyserve/pyserve/config/visible"
)

// Kind is the type of an event.
type Kind string

// Event kinds. Each comment describes the event's subject.
const (
	ControlStarted     Kind = "control-started"      // a control node
	ControlConnected   Kind = "control-connected"    // a follower of this control node
	ControlGone        Kind = "control-gone"         // a control node that disconnected
	ControlRemoved     Kind = "control-removed"      // a lost control node that a new one replaced
	KeyRotated         Kind = "key-rotated"          // a cluster key
	NodeEnrolled       Kind = "node-enrolled"        // a node
	NodeReplaced       Kind = "node-replaced"        // a node whose name another machine took over
	NodeConnected      Kind = "node-connected"       // a node
	NodeDisconnected   Kind = "node-disconnected"    // a node
	NodeLeft           Kind = "node-left"            // a node that announced its shutdown
	NodeForgotten      Kind = "node-forgotten"       // an ephemeral node that was unregistered
	NodeRefused        Kind = "node-refused"         // a node that cannot serve a revision
	NodeNeedsFull      Kind = "node-needs-full"      // a node that could not apply a delta
	NodeCopied         Kind = "node-copied"          // a node whose identity is used by a second process
	NodeInTrouble      Kind = "node-in-trouble"      // a node that reports a problem
	NodeDraining       Kind = "node-draining"        // a node whose clients are being moved to other nodes
	NodeUndrained      Kind = "node-undrained"       // a node that accepts clients again
	RevisionApplied    Kind = "revision-applied"     // a revision
	RevisionRolledBack Kind = "revision-rolled-back" // the revision that a rollback created
	RevisionRestored   Kind = "revision-restored"    // the first revision of a new epoch
	RevisionRefused    Kind = "revision-refused"     // a revision that was not committed
	RevisionIncomplete Kind = "revision-incomplete"  // a revision that not every connected node served in time
	RolloutWave        Kind = "rollout-wave"         // a revision whose rollout started a wave
	RolloutEnded       Kind = "rollout-ended"        // a revision whose rollout stopped before reaching all nodes
	CertificateIssued  Kind = "certificate-issued"   // a domain name
	CertificateFailed  Kind = "certificate-failed"   // a domain name, or an unusable ACME server
	CertificateEnding  Kind = "certificate-ending"   // the first name of a certificate overdue for renewal
	BackendDown        Kind = "backend-down"         // a backend, as reported by one node
	BackendUp          Kind = "backend-up"           // a backend, as reported by one node
	BackendDrained     Kind = "backend-drained"      // a backend that an operator has taken out of rotation
	BackendUndrained   Kind = "backend-undrained"    // a backend that is back in rotation
	Purged             Kind = "purged"               // cached responses that an operator removed
	ServiceChanged     Kind = "service-changed"      // a service whose members changed
	DiscoveryStale     Kind = "discovery-stale"      // a backend whose endpoint list cannot be updated
	DiscoveryRecovered Kind = "discovery-recovered"  // a backend whose endpoint list is current again
	DiscoveryEmpty     Kind = "discovery-empty"      // a backend whose source suddenly reports no endpoints
	MaintenanceBegun   Kind = "maintenance-begun"    // a route that entered maintenance
	MaintenanceEnded   Kind = "maintenance-ended"    // a route whose maintenance was ended early
	TeamCreated        Kind = "team-created"         // a team
	TeamUpdated        Kind = "team-updated"         // a team whose grant changed
	TeamDeleted        Kind = "team-deleted"         // a team
	DNSUpdated         Kind = "dns-updated"          // a name whose address records were changed
	DNSFailed          Kind = "dns-failed"           // server.dns, whose records are out of date
)

// Event is a journal entry.
type Event struct {
	// Sequence starts at 1 and increases by 1 with each event.
	Sequence uint64
	Time     time.Time
	Kind     Kind
	// Subject is the node, revision or backend, for example "revision 7".
	Subject string
	// Message describes the event.
	Message string
	// Team is the subject's owner, if any.
	Team string
}

// maxText limits the subject and message length in bytes, since they may contain text from nodes.
const maxText = 1 << 10

// Journal holds the most recent events of each owner. It is safe for concurrent use. A nil Journal drops all events.
type Journal struct {
	now  func() time.Time
	size int

	mu      sync.Mutex // guards the fields below; never held during I/O
	log     fairlog.Log[Event]
	last    uint64
	changed chan struct{} // closed by the next Add; nil if no reader is waiting
}

// New returns a journal that keeps the last size events. A size below 1 is treated as 1.
func New(size int, now func() time.Time) *Journal {
	return &Journal{now: now, size: max(size, 1)}
}

// Add records an event and evicts an old event if the journal is full.
func (j *Journal) Add(kind Kind, subject, message string) { j.AddFor("", kind, subject, message) }

// AddFor is like Add, but for a team-owned subject.
func (j *Journal) AddFor(team string, kind Kind, subject, message string) {
	if j == nil {
		return
	}
	at := j.now()
	j.mu.Lock()
	defer j.mu.Unlock()
	j.last++
	j.log.Add(team, Event{j.last, at, kind, visible.Short(subject, maxText), visible.Short(message, maxText), team}, j.size)
	if j.changed != nil {
		close(j.changed)
		j.changed = nil
	}
}

// Recent returns up to limit of the newest events, oldest first, and the last sequence number. A zero limit
// returns all.
func (j *Journal) Recent(limit int) (events []Event, last uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if events = j.log.Values(); limit > 0 {
		events = events[max(len(events)-limit, 0):]
	}
	return slices.Clone(events), j.last
}

// After returns the events after the given sequence number, oldest first, and the number of such events that the
// journal has already dropped.
func (j *Journal) After(sequence uint64) (events []Event, missed uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if sequence >= j.last {
		return nil, 0
	}
	all := j.log.Values()
	first, _ := slices.BinarySearchFunc(all, sequence+1, func(e Event, n uint64) int { return cmp.Compare(e.Sequence, n) })
	return slices.Clone(all[first:]), j.last - sequence - uint64(len(all)-first)
}

// Changed returns a channel that the next Add closes. Call it before reading, so that no event is missed.
func (j *Journal) Changed() <-chan struct{} {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.changed == nil {
		j.changed = make(chan struct{})
	}
	return j.changed
}

// Revision returns the event subject for a revision.
func Revision(number uint64) string { return fmt.Sprintf("revision %d", number) }
