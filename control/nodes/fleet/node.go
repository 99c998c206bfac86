package fleet

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Node is a snapshot of a node's state.
type Node struct {
	Name      string
	Connected bool
	// Left is set if the node announced its shutdown.
	Left bool
	// LostControl is the name of the control node that the node was connected to, if that control node has
	// disconnected. Otherwise it is empty.
	LostControl string
	// Since is the time of the last connect or disconnect.
	Since   time.Time
	Version string
	// BootID identifies the node's process: a node that reconnects with the same BootID has not restarted.
	BootID string
	// Ephemeral reports whether the node is unregistered as soon as it exits. It is nil if the node is connected
	// to a control node whose version is too old to report this setting.
	Ephemeral *bool
	// Applied is the release that the node last reported serving, or nil.
	Applied *fleetv1.Release
	// Status is the node's last report, with strings truncated. The applied release, refusals and backends
	// are stored separately. Before the first report, only Issued is set.
	Status *fleetv1.Status
	// Host is the node's source address, or the control node's address if both run on one machine. It is
	// empty if unknown.
	Host string
	// DuplicateNote describes a second process using the node's identity, if any. The Fleet does not set it.
	DuplicateNote string
	// Refused is the last revision that the node rejected, or zero if it has rejected none since its last
	// commit.
	Refused uint64
	// Rejected is set if the refused revision is the current target, not a withdrawn proposal.
	Rejected bool
	// Refusals are the reasons the node rejected the revision in Refused. A node can also report a problem
	// without having rejected a revision.
	Refusals []*fleetv1.Refusal
}

// Reason returns Refusals as one line.
func (n Node) Reason() string { return describeRefusals(n.Refusals) }

// Serves reports whether the node serves exactly this release.
func (n Node) Serves(r *fleetv1.Release) bool { return sameRelease(n.Applied, r) }

// IsNewerThan reports whether the node serves a newer release than r. Such a node is not rolled back.
func (n Node) IsNewerThan(r *fleetv1.Release) bool { return n.Applied != nil && Newer(n.Applied, r) }

// view returns the state of a session's node. The caller must hold mu.
func (s *session) view() Node {
	n := s.node
	n.Applied = s.applied
	if r := s.refused; r != nil {
		n.Refused, n.Rejected = r.target.Release.GetRevision(), r.target == s.fleet.target || s.fleet.isCandidate(r.target)
		n.Refusals = r.refusals
	}
	return n
}

// Nodes returns every local or remote node seen since startup, sorted by name.
func (f *Fleet) Nodes() []Node {
	f.mu.Lock()
	defer f.mu.Unlock()
	nodes := slices.Collect(maps.Values(f.allNodes()))
	slices.SortFunc(nodes, func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
	return nodes
}

// Node looks up a local or remote node seen since startup.
func (f *Fleet) Node(name string) (Node, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, ok := f.allNodes()[name]
	return n, ok
}

// Connected reports whether the node is connected locally or to a follower.
func (f *Fleet) Connected(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, elsewhere := f.newestRemote(name, 0)
	return f.sessions[name] != nil || elsewhere != nil
}

// Silent reports whether a connected node has sent nothing for several seconds. A node whose machine died
// appears connected until the keepalive fails.
func (f *Fleet) Silent(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	connected, silent, _ := f.lastMessage(name)
	return connected && silent
}

const (
	// silencePoll is the polling interval of AwaitSilence.
	silencePoll = 100 * time.Millisecond
	// deliveryTime is the maximum time a dead node's last message may remain in transit.
	deliveryTime = 500 * time.Millisecond
)

// AwaitSilence waits until a node is silent or disconnected. It returns early if a message shows that the
// node is alive.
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

// lastMessage returns the state of a node's newest stream. last is zero if the stream is remote. The caller
// must hold mu.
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

// ForgetIf drops the state of each disconnected node for which gone returns true.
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

// Verdict is one node's view of a backend's health.
type Verdict struct {
	Node   string
	Status *fleetv1.BackendStatus
}

// Verdicts returns each backend's health as reported by the local nodes, sorted by node name.
func (f *Fleet) Verdicts() map[BackendKey][]Verdict {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := map[BackendKey][]Verdict{}
	for _, name := range slices.Sorted(maps.Keys(f.sessions)) {
		for key, status := range f.sessions[name].backends {
			out[key] = append(out[key], Verdict{name, f.sessions[name].withEndpoints(key, status)})
		}
	}
	return out
}
