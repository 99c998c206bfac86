// Package status answers read-only queries about a cluster: the state of its nodes, control nodes and
// backends, how a node would handle a request, and the control node's metrics.
package status

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Options configure a [Status].
type Options struct {
	// Name is the name of this control node.
	Name       string
	Store      *store.Store
	Fleet      *fleet.Fleet
	Leadership *replication.Leadership
	Announcer  *replication.Announcer
	Peers      replication.Peers // nil if there can be no other control nodes
	Presence   *nodes.Presence
	Revisions  *apply.Revisions
	Waves      *waves.Runner
	// Members and Controls return the nodes and the other control nodes known to gossip, or nil if gossip is
	// not running.
	Members, Controls func() []replication.Member
	// ClusterName returns the cluster's name, or "".
	ClusterName func() string
	// Notes returns additional warnings, such as those about certificates.
	Notes func() []string
	// StaleSources returns the endpoint sources that cannot be read.
	StaleSources func() []*operatorv1.StaleSource
	// Problems returns the latest problems and notices, without blocking.
	Problems func() []*operatorv1.Finding
}

// Status reports the state of the nodes and the control nodes.
type Status struct{ options Options }

// New returns a Status.
func New(o Options) *Status { return &Status{o} }

// Watch returns a channel that is signaled when the result of Nodes changes. Gossip changes are not signaled.
func (s *Status) Watch() (changed <-chan struct{}, stop func()) { return s.options.Fleet.Watch() }

// Nodes returns the active revision and each node's state. The cluster has converged when there is an active
// revision, at least one node is present (has not left), and every present node is connected and serving that
// revision, even if draining. A stopping node counts as present only while it serves the revision. Nodes absent
// for longer than [nodes.Options.ForgetAfter] are ignored.
func (s *Status) Nodes() *operatorv1.GetStatusResponse {
	m := &operatorv1.GetStatusResponse{Cluster: s.options.ClusterName()}
	if err := s.options.Leadership.DiskError(); err != nil {
		m.Notes = append(m.Notes, "control "+s.options.Name+": "+err.Error())
	}
	if note := s.options.Revisions.RestrictionNote(); note != "" {
		m.Notes = append(m.Notes, note)
	}
	m.Notes = append(m.Notes, s.options.Notes()...)
	m.StaleSources = s.options.StaleSources()
	m.ClusterVersion = s.options.Store.Replica.ClusterVersion()
	if note := s.versionNote(); note != "" {
		m.Notes = append(m.Notes, note)
	}
	active, candidate := s.options.Waves.Active(), s.options.Waves.Running()
	if note := s.options.Waves.Note(); note != "" {
		m.Notes = append(m.Notes, note)
	}
	if active != nil {
		m.Revision, m.Digest = active.Number, active.Bundle.Digest().String()
	}
	present, served, partial := 0, 0, s.options.Leadership.IsFollower()
	nodes := s.options.Presence.Nodes()
	gossip := s.gossipStates(nodes)
	for _, node := range nodes {
		row := nodeStatus(node, expected(candidate, node.Name, active), gossip[node.Name])
		addMainListener(row, active)
		state := row.NodeState()
		if partial && state == operatorv1.NodeDisconnected {
			row.Note = "not connected to this control node; only the leader sees all nodes"
		}
		m.Nodes, m.StaleNames = append(m.Nodes, row), append(m.StaleNames, staleNames(node)...)
		serves := active != nil && (state == operatorv1.NodeReady || state == operatorv1.NodeDraining) &&
			node.Serves(active.Release)
		if state == operatorv1.NodeLeft || node.Status.GetStopping() && !serves {
			continue
		}
		present++
		if serves {
			served++
		}
	}
	m.Converged = present > 0 && served == present && candidate == nil
	noteLoopbackGossip(m, nodes, append(s.options.Store.Replica.OtherServers(), s.options.Announcer.Record()))
	return m
}

// gossipStates returns this control node's view of the nodes in gossip. If most nodes cannot reach
// this control node, its view says nothing about them, and a node that sees other nodes is alive.
func (s *Status) gossipStates(nodes []fleet.Node) map[string]string {
	states := replication.GossipStates(s.options.Members)
	own := s.options.Announcer.Record().GossipAddress
	connected, cutOff := 0, 0
	for _, n := range nodes {
		if n.Connected {
			connected++
			if slices.Contains(n.Status.GetUnreachable(), own) {
				cutOff++
			}
		}
	}

	for _, n := range nodes {
		if 2*cutOff > connected && n.Connected && n.Status.GetHasPeers() {
			states[n.Name] = "alive"
		}
	}
	return states
}

// expected returns the revision that a node should serve, which can differ from the active one during a wave
// rollout.
func expected(r *storev1.Rollout, node string, active *store.Snapshot) *store.Snapshot {
	if r.GetWave() == 0 || !waves.GetsNewRevision(r, node) {
		return active
	}
	release := r.GetRevision().GetRelease()
	return &store.Snapshot{Revision: store.Revision{Number: release.GetRevision(), Release: release}, Bundle: active.Bundle}
}

// AllNodes is like Nodes but includes registered nodes absent for longer than [nodes.Options.ForgetAfter].
// They do not affect Converged.
func (s *Status) AllNodes() *operatorv1.GetStatusResponse {
	m, active, gossip := s.Nodes(), s.options.Store.Active(), replication.GossipStates(s.options.Members)
	for _, node := range s.options.Presence.RegisteredNodes() {
		if s.options.Presence.Forgotten(node) {
			m.Nodes = append(m.Nodes, nodeStatus(node, active, gossip[node.Name]))
		}
	}
	slices.SortFunc(m.Nodes, func(a, b *operatorv1.NodeStatus) int { return cmp.Compare(a.GetName(), b.GetName()) })
	return m
}

// versionNote names the control nodes that must be upgraded to enable new features. It returns "" if there
// are none.
func (s *Status) versionNote() string {
	var old []string
	highest := s.options.Store.Replica.CommandVersion()
	for _, server := range s.options.Store.Replica.OtherServers() {
		highest = max(highest, server.CommandVersion)
	}
	for _, server := range append(s.options.Store.Replica.OtherServers(), s.options.Announcer.Record()) {
		if server.CommandVersion < highest {
			old = append(old, server.Name)
		}
	}
	if old == nil {
		return ""
	}
	slices.Sort(old)
	return fmt.Sprintf("new features require upgrading control node %s (raises the cluster version from %d to %d)",
		strings.Join(old, ", "), s.options.Store.Replica.ClusterVersion(), highest)
}

// addMainListener fills in the main listener's status for nodes running older versions, which report only the
// listen address.
func addMainListener(row *operatorv1.NodeStatus, active *store.Snapshot) {
	if len(row.GetListeners()) > 0 || row.GetListen() == "" || active == nil {
		return
	}
	listener := &resourcev1.Listener{}
	listeners := active.Bundle.Section(model.KindListener)
	if at, ok := listeners.Find(model.ListenerName); !ok || listeners.At(at).Decode(listener) != nil {
		return
	}
	row.Listeners = []*fleetv1.ListenerStatus{{Name: model.MainListener, Listen: row.GetListen(), Tls: model.HasTLS(listener)}}
}

func nodeStatus(n fleet.Node, active *store.Snapshot, gossip string) *operatorv1.NodeStatus {
	state, note := nodeState(n, active)
	if n.Connected && len(n.Status.GetNotes()) > 0 {
		note = joinNotes(note, strings.Join(n.Status.GetNotes(), "; "))
	}
	if n.DuplicateNote != "" {
		note = joinNotes(note, n.DuplicateNote)
	}
	row := &operatorv1.NodeStatus{
		Name: n.Name, State: string(state), Revision: n.Applied.GetRevision(), Listen: n.Status.GetListen(),
		Listeners: n.Status.GetListeners(),
		Gossip:    gossip, Note: note, Version: n.Version, Host: n.Host, GossipAddress: n.Status.GetGossipAddress(),
	}
	if !n.Since.IsZero() {
		row.Since = timestamppb.New(n.Since)
	}
	if digest, err := bundle.ParseDigest(n.Applied.GetDigest()); err == nil {
		row.Digest = digest.String()
	}
	switch {
	case gossip == "":
		row.Gossip, row.Note = withoutGossip(n, note)
	case gossip == "dead" && n.Connected:
		row.Note = joinNotes(note, fmt.Sprintf("gossip at %s does not respond: "+
			"open that port for TCP and UDP, and set --advertise-gossip if behind NAT",
			n.Status.GetGossipAddress()))
	}
	return row
}

// joinNotes concatenates two notes. The first may be empty.
func joinNotes(note, more string) string { return strings.TrimPrefix(note+"; "+more, "; ") }

const notInGossip = "not yet seen by gossip"

// withoutGossip returns the gossip state and status note to display for a node that is not a gossip member. A
// connected node may still be joining, or its gossip port may be blocked.
func withoutGossip(n fleet.Node, note string) (gossip, withNote string) {
	switch {
	case n.Connected && note == "":
		return "suspect", notInGossip
	case n.Connected:
		return "suspect", note
	case n.Left:
		return "left", note
	}
	return "dead", note
}

func nodeState(n fleet.Node, active *store.Snapshot) (state operatorv1.NodeState, note string) {
	behind := active != nil && !n.Serves(active.Release)
	switch {
	case !n.Connected && n.Left:
		return operatorv1.NodeLeft, ""
	case !n.Connected && n.Since.IsZero():
		return operatorv1.NodeDisconnected, "not connected since this control node started"
	case !n.Connected:
		return operatorv1.NodeDisconnected, "connection closed"
	case n.Rejected || behind && len(n.Refusals) > 0:
		return operatorv1.NodeRejected, n.Reason()
	case n.Status.GetStopping():
		return operatorv1.NodeDraining, "stopping"
	case n.Status.GetDraining():
		return operatorv1.NodeDraining, ""
	case n.Applied == nil && active == nil:
		return operatorv1.NodeJoining, "no config yet; run pyservectl apply FILE"
	case n.Applied == nil:
		return operatorv1.NodeJoining, "receiving its first config"
	case active == nil && n.Applied.GetRevision() > 0:
		return operatorv1.NodeReady, fmt.Sprintf("still serving revision %d of epoch %d: "+
			"the control node has lost its revisions; restore a backup or apply a config",
			n.Applied.GetRevision(), n.Applied.GetEpoch())
	case n.Refused != 0:
		return operatorv1.NodeReady, fmt.Sprintf("refused revision %d, which no node serves: %s", n.Refused, n.Reason())
	case behind && n.IsNewerThan(active.Release):
		return operatorv1.NodeReady, fmt.Sprintf("still serving revision %d of epoch %d: "+
			"the control node has lost the revisions after %d; restore a newer backup or apply a config",
			n.Applied.GetRevision(), n.Applied.GetEpoch(), active.Number)
	case behind:
		return operatorv1.NodeReady, fmt.Sprintf("updating to revision %d", active.Number)
	}
	return operatorv1.NodeReady, ""
}

// Controls returns this control node's view of the cluster's control nodes, sorted by name.
func (s *Status) Controls() []*operatorv1.ControlSummary {
	leader, _ := s.options.Store.Replica.Leader()
	voters, gossip := s.options.Store.Replica.Voters(), replication.GossipStates(s.options.Controls)
	applied, _ := s.options.Store.Replica.Applied()
	followers := map[string]fleet.Follower{}
	for _, f := range s.options.Fleet.Followers() {
		followers[f.ID] = f
	}
	own := s.options.Announcer.Record()
	rows := []*operatorv1.ControlSummary{}
	for _, server := range append(s.options.Store.Replica.OtherServers(), own) {
		row := &operatorv1.ControlSummary{
			Name: server.Name, Address: server.Endpoint, Role: "follower", Version: server.Version,
			Gossip: gossip[server.Name], Voter: slices.Contains(voters, server.ID), CommandVersion: server.CommandVersion,
			Reachable: server.ID == own.ID || s.options.Presence.ControlConnected(server.ID),
		}
		if server.ID == leader.ID {
			row.Role = "leader"
		}
		f, connected := followers[server.ID]
		if connected && f.Applied < applied {
			row.Lag = applied - f.Applied
		}
		row.Fault = cmp.Or(f.DiskError, s.fault(server, connected || row.Gossip == "alive"))
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b *operatorv1.ControlSummary) int { return cmp.Compare(a.GetName(), b.GetName()) })
	return rows
}

// blockedAfter is how long the heartbeats to a running control node may fail. It exceeds the time
// that gossip and the follower's stream need to notice a crash.
const blockedAfter = 15 * time.Second

// fault returns why the leader cannot replicate to a control node that seems to be running, or "".
func (s *Status) fault(server store.Server, running bool) string {
	since, silent := s.options.Store.Replica.SilentSince(server.ID)
	if !silent {
		return ""
	}
	if err := s.options.Peers.Rejection(server); errors.Is(err, identity.ErrWrongControl) {
		return fmt.Sprintf("at %s, %v", server.Endpoint, err)
	} else if err != nil {
		return fmt.Sprintf("the control node at %s belongs to another cluster, or has an invalid certificate", server.Endpoint)
	}
	if running && time.Since(since) >= blockedAfter {
		return fmt.Sprintf("the leader cannot reach its Raft address %s; "+
			"open that port, and check --raft and --advertise-raft", server.RaftAddress)
	}
	return ""
}
