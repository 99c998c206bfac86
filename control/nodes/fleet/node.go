package fleet

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Node is the state of a node at one moment.
type Node struct {
	Name      string
	Connected bool
	// Left is set if the node announced that it stops.
	Left bool
	// LostControl is the control that the node was connected to if that control disconnected; otherwise empty.
	LostControl string
	// Since is when it connected or, if it is not connected, when its stream ended.
	Since   time.Time
	Version string
	// BootID identifies the node's process: a node that reconnects with the same BootID has not restarted.
	BootID string
	// Ephemeral reports whether the node's registration ends as soon as the node is gone. Nil: unknown, because it is
	// connected to a control of an older version.
	Ephemeral *bool
	// Applied is the release that the node last reported to serve, or nil.
	Applied *fleetv1.Release
	// Status is the node's last report, with bounded texts. Applied, refusals and backends are stored elsewhere. Until the first
	// report, only issued is set.
	Status *fleetv1.Status
	// Host is the address that the node connects from, or control's own address for a node on the same machine. Empty: unknown.
	Host string
	// DuplicateNote describes a second process that uses the node's identity; empty: none is known. Only package control sets it.
	DuplicateNote string
	// Refused is the revision that the node refused last, unless it has served one since. 0: none.
	Refused uint64
	// Rejected is set if the refused revision is the current target, not a withdrawn proposal.
	Rejected bool
	// Refusals are the reasons for Refused. A node can also report a problem without a refused revision.
	Refusals []*fleetv1.Refusal
}

// Reason returns Refusals as one line.
func (n Node) Reason() string { return describeRefusals(n.Refusals) }

// Serves reports whether the node serves exactly this release.
func (n Node) Serves(r *fleetv1.Release) bool { return sameRelease(n.Applied, r) }

// Ahead reports whether the node serves a newer release than r. Such a node is not rolled back.
func (n Node) Ahead(r *fleetv1.Release) bool { return n.Applied != nil && Newer(n.Applied, r) }

// view returns the state of a session's node. The caller holds mu.
func (s *session) view() Node {
	n := s.node
	n.Applied = s.applied
	if r := s.refused; r != nil {
		n.Refused, n.Rejected = r.target.Release.GetRevision(), r.target == s.fleet.target || s.fleet.isCandidate(r.target)
		n.Refusals = r.refusals
	}
	return n
}

// Nodes returns every node that has been connected since the start, here or at a follower, sorted by name.
func (f *Fleet) Nodes() []Node {
	f.mu.Lock()
	defer f.mu.Unlock()
	nodes := slices.Collect(maps.Values(f.allNodes()))
	slices.SortFunc(nodes, func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
	return nodes
}

// Node returns a node that has been connected since the start, here or at a follower.
func (f *Fleet) Node(name string) (Node, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, ok := f.allNodes()[name]
	return n, ok
}

// Connected reports whether the node has a stream, here or at a follower.
func (f *Fleet) Connected(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, elsewhere := f.newestRemote(name, 0)
	return f.sessions[name] != nil || elsewhere != nil
}

// Silent reports whether a connected node has sent nothing for several seconds. A node whose machine vanished stays connected until keepalive
// detects that.
func (f *Fleet) Silent(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	connected, silent, _ := f.lastMessage(name)
	return connected && silent
}

const (
	// silencePoll is the time between two checks of AwaitSilence.
	silencePoll = 100 * time.Millisecond
	// deliveryTime is how long a message may take to arrive after its node has vanished.
	deliveryTime = 500 * time.Millisecond
)

// AwaitSilence waits until a node is silent or disconnected. It returns early if a message shows that the node still runs.
func (f *Fleet) AwaitSilence(ctx context.Context, name string) {
	began := f.options.Now()
	ticker := time.NewTicker(silencePoll)
	defer ticker.Stop()
	limit := time.NewTimer(silenceTimeout + 2*heartbeatInterval)
	defer limit.Stop()
	for {
		f.mu.Lock()
		connected, silent, last := f.lastMessage(name)
		f.mu.Unlock()
		if !connected || silent || last.Sub(began) > deliveryTime {
			return
		}
		select {
		case <-ticker.C:
		case <-limit.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

// lastMessage returns the state of a node's newest stream. last is zero if the stream is at another control. The caller holds mu.
func (f *Fleet) lastMessage(name string) (connected, silent bool, last time.Time) {
	s := f.sessions[name]
	var localSeq uint64
	if s != nil {
		localSeq = s.streamSeq
	}
	if at, remote := f.newestRemote(name, localSeq); remote != nil {
		return true, at.silent(remote), time.Time{}
	}
	if s == nil {
		return false, false, time.Time{}
	}
	return true, s.silent(), s.lastReceived
}

// Forget drops the state of a disconnected node.
func (f *Fleet) Forget(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.disconnected, name)
	f.notify()
}

// ForgetIf drops the state of the disconnected nodes whose name gone accepts.
func (f *Fleet) ForgetIf(gone func(name string) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	before := len(f.disconnected)
	maps.DeleteFunc(f.disconnected, func(name string, _ Node) bool { return gone(name) })
	if len(f.disconnected) != before {
		f.notify()
	}
}

// BackendKey identifies a backend of a route.
type BackendKey struct{ Route, Address string }

// Verdict is the health of a backend as one node reports it.
type Verdict struct {
	Node   string
	Status *fleetv1.BackendStatus
}

// Verdicts returns the health of each backend as reported by the nodes connected here, ordered by node name.
func (f *Fleet) Verdicts() map[BackendKey][]Verdict {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := map[BackendKey][]Verdict{}
	for _, name := range slices.Sorted(maps.Keys(f.sessions)) {
		for key, status := range f.sessions[name].backends {
			out[key] = append(out[key], Verdict{name, status})
		}
	}
	return out
}
