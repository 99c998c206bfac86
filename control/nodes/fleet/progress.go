package fleet

import (
	"fmt"
	"strings"

	"github.com/pyserve/pyserve/control/apply/rollout"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// NodeProgress is a node's progress toward a target.
type NodeProgress struct {
	Name  string
	State rollout.State
	Note  string
}

// AppendProgress appends a consistent snapshot of the named nodes' progress to seen, in order.
func (f *Fleet) AppendProgress(names []string, t *Target, seen []NodeProgress) []NodeProgress {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, name := range names {
		state, note := f.progress(name, t)
		seen = append(seen, NodeProgress{name, state, note})
	}
	return seen
}

// progress returns a node's progress toward t. The caller must hold mu.
func (f *Fleet) progress(name string, t *Target) (rollout.State, string) {
	s, here := f.sessions[name]
	var localSeq uint64
	if here {
		localSeq = s.streamSeq
	}
	if _, r := f.newestRemote(name, localSeq); r != nil {
		return f.remoteProgress(r.report, t)
	}
	if !here {
		return rollout.Disconnected, f.disconnectReason(name)
	}
	switch {
	case sameRelease(s.applied, t.Release):
		return rollout.Committed, ""
	case s.node.Status.GetStopping():
		return rollout.Stopping, stoppingNote
	case s.offer != nil && s.offer.target == t:
		return s.offer.state, describeRefusals(s.offer.refusals)
	case s.refused != nil && s.refused.target == t:
		return rollout.Refused, describeRefusals(s.refused.refusals)
	case f.proposed == t && f.offeredTo[name] != s:
		return rollout.Disconnected, "it reconnected"
	}
	return rollout.Offered, ""
}

const stoppingNote = "node is stopping"

const maxListedRefusals = 10

func describeRefusals(refusals []*fleetv1.Refusal) string {
	if len(refusals) == 0 {
		return "" // the usual case, on a hot path
	}
	parts := make([]string, 0, maxListedRefusals+1)
	for i, r := range refusals {
		if i == maxListedRefusals {
			parts = append(parts, fmt.Sprintf("and %d more", len(refusals)-i))
			break
		}
		if r.GetField() == "" {
			parts = append(parts, r.GetReason())
		} else {
			parts = append(parts, r.GetField()+": "+r.GetReason())
		}
	}
	return strings.Join(parts, "; ")
}
