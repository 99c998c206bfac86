package waves

import (
	"bytes"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// reconnectGracePeriod is the time after which a disconnected node on the new revision is considered crashed.
// Nodes reconnect within 5 s.
const reconnectGracePeriod = 10 * time.Second

// processes tracks each node's process, to detect a crash followed by a restart.
type processes map[string]process

type process struct {
	bootID string
	// stopped is set if the process announced its shutdown, so a restart does not indicate a crash.
	stopped bool
	// crashed is set if the previous process exited unexpectedly.
	crashed bool
}

// observe records the current state of the nodes.
func (p processes) observe(nodes []fleet.Node) {
	for _, n := range nodes {
		known, seen := p[n.Name]
		switch {
		case !n.Connected:
			known.stopped = known.stopped || n.Left
		case !seen || n.BootID == "":
			known.bootID = n.BootID
		case known.bootID != n.BootID:
			known = process{bootID: n.BootID, crashed: !known.stopped}
		}
		if n.Connected && n.Status.GetStopping() {
			known.stopped = true
		}
		p[n.Name] = known
	}
}

// members returns the state of all registered nodes for the next decision.
func (w *Runner) members(r *storev1.Rollout) []Member {
	nodes := map[string]fleet.Node{}
	var names []string
	connected, others := 0, 0 // counts of nodes on the old revision
	for _, n := range w.options.Presence.RegisteredNodes() {
		nodes[n.Name] = n
		names = append(names, n.Name)
		if !GetsNewRevision(r, n.Name) && !n.Left && !w.options.Presence.Forgotten(n) {
			others++
			if n.Connected {
				connected++
			}
		}
	}
	// If most other nodes are disconnected too, the cause is this control node or its network.
	alone := 2*connected < others
	out := make([]Member, 0, len(names))
	for _, name := range rolloutOrder(r, names) {
		m := Member{Name: name, New: GetsNewRevision(r, name)}
		m.Health, m.Note = w.health(r, nodes[name], m.New, alone)
		out = append(out, m)
	}
	return out
}

// health returns a node's state and a reason, if any. isNew is set if the node was assigned the new revision.
// alone is set if this control node has lost contact with most nodes on the old revision.
func (w *Runner) health(r *storev1.Rollout, n fleet.Node, isNew, alone bool) (Health, string) {
	release := r.GetRevision().GetRelease()
	active := w.store.Active()
	switch {
	case !n.Connected && n.Left:
		return Excluded, ""
	case !n.Connected && w.options.Now().Sub(w.options.Presence.DisconnectedSince(n)) < reconnectGracePeriod:
		return Reconnecting, ""
	case !n.Connected && isNew && alone:
		return Reconnecting, ""
	case !n.Connected && isNew && replication.GossipStates(w.options.Members)[n.Name] == "alive":
		return Failed, "disconnected from the control node after receiving the revision " +
			"but is still alive in gossip; the network may be partitioned"
	case !n.Connected && isNew:
		return Failed, "disconnected after receiving the revision and did not reconnect; it may have crashed"
	case !n.Connected:
		return Excluded, ""
	case isNew && w.processes[n.Name].crashed:
		return Failed, "crashed after receiving the revision"
	case isNew && n.Rejected && n.Refused == release.GetRevision() && slices.Contains(r.GetSkip(), n.Name):
		return Excluded, ""
	case n.Rejected && r.GetRevision().GetTeam() != "" && Lags(n, active):
		return Excluded, ""
	case isNew && n.Rejected && n.Refused == release.GetRevision():
		return Failed, "refuses it: " + n.Reason()
	case n.Status.GetStopping() || n.Status.GetDraining():
		return Excluded, ""
	case isNew && n.Serves(release), !isNew && active != nil && n.Serves(active.Release):
		if !isNew && slices.Contains(r.GetSkip(), n.Name) {
			return Excluded, "" // a skipped node is updated last and may reject the revision
		}
		return Serving, ""
	}
	return Updating, ""
}

// Lags reports whether a node lacks the content of the active revision, which may be nil. If such a node rejects a
// team's change, the cause may be another owner's config, which the team can neither see nor fix.
func Lags(n fleet.Node, active *store.Snapshot) bool {
	return active != nil && !bytes.Equal(n.Applied.GetDigest(), active.Release.GetDigest())
}
