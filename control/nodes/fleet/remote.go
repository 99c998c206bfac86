package fleet

import (
	"cmp"
	"fmt"
	"maps"

	"github.com/pyserve/pyserve/control/apply/rollout"
	"github.com/pyserve/pyserve/control/journal"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

// maxReportedNodes bounds the number of nodes that one follower can report.
const maxReportedNodes = 100_000

// remoteNode is a node that is or was connected to a follower.
type remoteNode struct {
	report    *replicav1.NodeReport
	streamSeq uint64 // orders a node's streams by when they were first seen here
}

// disconnectNodes marks the follower's nodes as disconnected after its stream ends. The caller must hold mu.
func (fl *follower) disconnectNodes() {
	f := fl.fleet
	for name, r := range fl.nodes {
		n := nodeOf(r.report)
		if n.Connected {
			n.Connected, n.Since, n.LostControl = false, f.options.Now(), fl.name
		}
		if known, ok := f.disconnected[name]; !ok || known.Since.Before(n.Since) {
			f.disconnected[name] = n
		}
	}
	clear(fl.nodes)
}

// applyReport stores a follower's node report. If several control nodes report the same node, the newest
// stream wins. The caller must hold mu.
func (fl *follower) applyReport(r *replicav1.NodeReport) {
	f := fl.fleet
	if f.followers[fl.id] != fl || fl.nodes[r.GetName()] == nil && len(fl.nodes) >= maxReportedNodes {
		return
	}
	if r.GetForgotten() {
		delete(fl.nodes, r.GetName())
		return
	}
	receiveStatus(r)
	old := fl.nodes[r.GetName()]
	next := &remoteNode{report: r}
	if old != nil {
		next.streamSeq = old.streamSeq
	}
	connected := r.GetConnected() && (old == nil || !old.report.GetConnected() ||
		old.report.GetBootId() != r.GetBootId() || !old.report.GetSince().AsTime().Equal(r.GetSince().AsTime()))
	if connected {
		f.streamSeq++
		next.streamSeq = f.streamSeq
	}
	fl.nodes[r.GetName()] = next
	if fl.complete { // earlier reports are the initial sync, not changes
		fl.journalReport(old, r, connected)
	}
	if connected {
		fl.resolveDuplicate(r)
	}
}

// journalReport journals a remote node's state change. The caller must hold mu.
func (fl *follower) journalReport(old *remoteNode, r *replicav1.NodeReport, connected bool) {
	f := fl.fleet
	name := r.GetName()
	switch {
	case connected:
		f.options.Journal.Add(journal.NodeConnected, name,
			fmt.Sprintf("to control node %s, version %s, serving revision %d", fl.name, r.GetVersion(), r.GetApplied().GetRevision()))
	case old == nil || !old.report.GetConnected():
	case !r.GetConnected() && r.GetLeft():
		f.options.Journal.Add(journal.NodeLeft, name, "shut down gracefully")
	case !r.GetConnected():
		f.options.Journal.Add(journal.NodeDisconnected, name, "connection to control node "+fl.name+" closed")
	case r.GetRefused() != 0 && r.GetRefused() != old.report.GetRefused():
		f.options.Journal.Add(journal.NodeRefused, name,
			fmt.Sprintf("revision %d: %s", r.GetRefused(), describeRefusals(r.GetRefusals())))
	}
}

// resolveDuplicate closes one stream if a follower's node is also connected elsewhere. It closes the older
// stream if both belong to the same process or the older stream has gone silent. Otherwise it rejects the newer
// stream as coming from a duplicate node identity. The caller must hold mu.
func (fl *follower) resolveDuplicate(r *replicav1.NodeReport) {
	name, boot := r.GetName(), r.GetBootId()
	if s := fl.fleet.sessions[name]; s != nil {
		if s.bootID == boot || s.silent() {
			s.end(ErrReplaced)
		} else {
			fl.queueEndNode(&replicav1.EndNode{Name: name, BootId: boot, Twice: true})
		}
	}
	for _, other := range fl.fleet.followers {
		had := other.nodes[name]
		if other == fl || had == nil || !had.report.GetConnected() {
			continue
		}
		if had.report.GetBootId() == boot || other.silent(had) {
			other.queueEndNode(&replicav1.EndNode{Name: name, BootId: had.report.GetBootId()})
		} else {
			fl.queueEndNode(&replicav1.EndNode{Name: name, BootId: boot, Twice: true})
		}
	}
}

// resolveLocalDuplicate is like resolveDuplicate for a new local stream. The caller must hold mu.
func (s *session) resolveLocalDuplicate() {
	for _, fl := range s.fleet.followers {
		had := fl.nodes[s.name]
		if had == nil || !had.report.GetConnected() {
			continue
		}
		if had.report.GetBootId() == s.bootID || fl.silent(had) {
			fl.queueEndNode(&replicav1.EndNode{Name: s.name, BootId: had.report.GetBootId()})
		} else {
			s.end(ErrDuplicateIdentity)
		}
	}
}

// silent reports whether a follower's node has stopped sending messages. If the follower itself is silent, so
// are all its nodes, because they may have been running on the follower's machine when it restarted. The caller
// must hold mu.
func (fl *follower) silent(n *remoteNode) bool {
	return n.report.GetSilent() || fl.fleet.options.Now().Sub(fl.lastReceived) >= silenceTimeout
}

// newestRemote returns a node's newest live remote stream, if it is newer than localSeq. localSeq is the
// local stream's sequence number, or zero if there is none. The caller must hold mu.
func (f *Fleet) newestRemote(name string, localSeq uint64) (*follower, *remoteNode) {
	var at *follower
	var found *remoteNode
	for _, fl := range f.followers {
		if r := fl.nodes[name]; r != nil && r.report.GetConnected() && r.streamSeq > localSeq {
			at, found, localSeq = fl, r, r.streamSeq
		}
	}
	return at, found
}

// remoteProgress returns the state of a follower's node for t. The caller must hold mu.
func (f *Fleet) remoteProgress(r *replicav1.NodeReport, t *Target) (rollout.State, string) {
	if sameRelease(r.GetApplied(), t.Release) {
		return rollout.Committed, ""
	}
	if r.GetStatus().GetStopping() {
		return rollout.Stopping, stoppingNote
	}
	if f.proposed != t {
		if r.GetRejected() && r.GetRefused() == t.Release.GetRevision() {
			return rollout.Refused, describeRefusals(r.GetRefusals())
		}
		return rollout.Offered, ""
	}
	if r.GetProposal() != f.proposalNonce {
		return rollout.Offered, "" // the follower has not reported this proposal yet
	}
	switch r.GetState() {
	case replicav1.ProposalState_PROPOSAL_STATE_PREPARED:
		return rollout.Prepared, ""
	case replicav1.ProposalState_PROPOSAL_STATE_REFUSED:
		return rollout.Refused, describeRefusals(r.GetRefusals())
	case replicav1.ProposalState_PROPOSAL_STATE_UNSPECIFIED:
		return rollout.Disconnected, "it reconnected"
	}
	return rollout.Offered, ""
}

// allNodes returns all local and remote nodes by name. It prefers connected states to disconnected ones, then
// newer states to older ones. The caller must hold mu.
func (f *Fleet) allNodes() map[string]Node {
	out := maps.Clone(f.disconnected)
	streamSeq := map[string]uint64{}
	for _, fl := range f.followers {
		for name, r := range fl.nodes {
			n := nodeOf(r.report)
			known, ok := out[name]
			switch {
			case !ok || n.Connected && !known.Connected:
			case n.Connected != known.Connected:
				continue
			case cmp.Or(cmp.Compare(r.streamSeq, streamSeq[name]), n.Since.Compare(known.Since)) <= 0:
				continue
			}
			out[name], streamSeq[name] = n, r.streamSeq
		}
	}
	for name, s := range f.sessions {
		if known := out[name]; !known.Connected || s.streamSeq > streamSeq[name] {
			out[name] = s.view()
		}
	}
	return out
}

// DisconnectReason describes why a node is disconnected.
func (f *Fleet) DisconnectReason(name string) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.disconnectReason(name)
}

// disconnectReason is DisconnectReason for callers that hold mu.
func (f *Fleet) disconnectReason(name string) string {
	if n, ok := f.disconnected[name]; ok && n.LostControl != "" {
		return fmt.Sprintf("was connected to control node %s, which disconnected", n.LostControl)
	}
	return "connection closed"
}
