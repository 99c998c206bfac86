package fleet

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/journal"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// Errors that end a follower's stream.
var (
	// ErrFollowerHello means that the stream did not begin with an Attendance message.
	ErrFollowerHello = errors.New("follower stream did not begin with an Attendance message")
	// ErrSuperseded means that the follower opened another stream.
	ErrSuperseded = errors.New("superseded by a newer stream from the same control node")
	// ErrLeadershipLost means that this control node is no longer the leader.
	ErrLeadershipLost = errors.New("this control node is no longer the leader")
)

// FollowerStream is the leader's end of a follower's gRPC stream.
type FollowerStream interface {
	Context() context.Context
	Send(*replicav1.FromLeader) error
	Recv() (*replicav1.FromFollower, error)
}

// Follower is the state of a connected follower.
type Follower struct {
	ID string
	// Applied is the index of the follower's last applied log entry.
	Applied uint64
	// Complete is set once the follower has reported all its nodes.
	Complete bool
	// GossipKeys is the digest of the gossip keys that the follower sends to its nodes, or nil if not yet
	// reported.
	GossipKeys []byte
	// ReleaseKeys is the digest of the follower's release keys, or nil if not yet reported.
	ReleaseKeys []byte
	// SealKeys is the digest of the follower's storage encryption keys, or nil if not yet reported.
	SealKeys []byte
	// CommandVersion is the highest store command version that the follower supports.
	CommandVersion uint32
	// Sites is the state of the follower's site storage, or nil if not reported.
	Sites *sitev1.SiteReport
	// DiskError is why the follower cannot write to its disk, or "".
	DiskError string
}

// follower is the leader's side of a follower's stream. Fleet.mu guards applied and all fields below it.
type follower struct {
	fleet  *Fleet
	id     string
	name   string
	stream FollowerStream
	wake   chan struct{} // capacity 1
	ctx    context.Context
	end    context.CancelCauseFunc

	applied        uint64
	commandVersion uint32
	complete       bool
	gossipDigest   []byte
	sealDigest     []byte
	releaseDigest  []byte
	sites          *sitev1.SiteReport
	diskError      string
	nodes          map[string]*remoteNode
	copies         copies
	lastReceived   time.Time
	sentProposal   *Target // nil if none was sent
	nonce          uint64  // nonce sent with sentProposal
	queuedEnds     []*replicav1.EndNode
	queuedCommands []*replicav1.Asked
	// pendingCommands maps command IDs to their result channels.
	pendingCommands map[uint64]chan *replicav1.Answered
}

// ServeFollower runs one follower's stream until it ends. name comes from the follower's certificate.
func (f *Fleet) ServeFollower(name string, stream FollowerStream) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	if first.GetAttendance().GetServerId() == "" {
		return ErrFollowerHello
	}
	ctx, end := context.WithCancelCause(stream.Context())
	fl := &follower{
		fleet: f, id: first.GetAttendance().GetServerId(), name: name, stream: stream, ctx: ctx, end: end,
		wake: make(chan struct{}, 1), nodes: map[string]*remoteNode{}, copies: copies{}, lastReceived: f.options.Now(),
		pendingCommands: map[uint64]chan *replicav1.Answered{},
		commandVersion:  first.GetAttendance().GetCommandVersion(),
	}
	if err := f.addFollower(fl); err != nil {
		end(err)
		return err
	}
	f.options.Logger.Info("follower connected", "control", name)
	<-ctx.Done()
	f.removeFollower(fl)
	err = context.Cause(ctx)
	f.options.Logger.Info("follower disconnected", "control", name, "reason", err)
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func (f *Fleet) addFollower(fl *follower) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isClosed() {
		return ErrClosed
	}
	if old := f.followers[fl.id]; old != nil {
		old.end(ErrSuperseded)
		old.disconnectNodes()
	}
	f.followers[fl.id] = fl
	f.options.Journal.Add(journal.ControlConnected, fl.name, "joined as a follower")
	f.group.Go(func() { fl.end(fl.send()) })
	f.group.Go(func() { fl.end(fl.receive()) })
	fl.wakeUp()
	f.notify()
	return nil
}

func (f *Fleet) removeFollower(fl *follower) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.followers[fl.id] == fl {
		delete(f.followers, fl.id)
		fl.disconnectNodes()
		f.options.Journal.Add(journal.ControlGone, fl.name, "connection closed: "+context.Cause(fl.ctx).Error())
		f.notify()
	}
}

// DisconnectFollowers closes every follower's stream and discards their reports. Call it when leadership is
// lost.
func (f *Fleet) DisconnectFollowers() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, fl := range f.followers {
		fl.end(ErrLeadershipLost)
		delete(f.followers, id)
	}
	f.notify()
}

// Followers returns the connected followers, sorted by ID.
func (f *Fleet) Followers() []Follower {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make([]Follower, 0, len(f.followers))
	for _, id := range slices.Sorted(maps.Keys(f.followers)) {
		fl := f.followers[id]
		out = append(out, Follower{
			ID: id, Applied: fl.applied, Complete: fl.complete, GossipKeys: fl.gossipDigest, SealKeys: fl.sealDigest,
			ReleaseKeys: fl.releaseDigest, CommandVersion: fl.commandVersion, Sites: fl.sites, DiskError: fl.diskError,
		})
	}
	return out
}

func (fl *follower) wakeUp() {
	select {
	case fl.wake <- struct{}{}:
	default:
	}
}

func (fl *follower) receive() error {
	f := fl.fleet
	for {
		m, err := fl.stream.Recv()
		if err != nil {
			return err
		}
		f.mu.Lock()
		fl.lastReceived = f.options.Now()
		switch m := m.GetMessage().(type) {
		case *replicav1.FromFollower_Attendance:
			for _, copied := range m.Attendance.GetCopied() {
				f.addCopy(fl.copies, clip(copied.GetNode()), clip(copied.GetAddress()))
			}
			fl.applied = m.Attendance.GetAppliedIndex()
			fl.complete = fl.complete || m.Attendance.GetComplete()
			fl.commandVersion = m.Attendance.GetCommandVersion()
			fl.gossipDigest = keysDigest(m.Attendance.GetGossipKeys())
			fl.sealDigest = keysDigest(m.Attendance.GetSealKeys())
			fl.sites = m.Attendance.GetSites()
			fl.diskError = clip(m.Attendance.GetDiskError())
			fl.releaseDigest = keysDigest(m.Attendance.GetReleaseKeys())
		case *replicav1.FromFollower_Node:
			fl.applyReport(m.Node)
		case *replicav1.FromFollower_Answered:
			if result := fl.pendingCommands[m.Answered.GetId()]; result != nil {
				delete(fl.pendingCommands, m.Answered.GetId())
				result <- m.Answered
			}
		}
		f.notify()
		f.mu.Unlock()
	}
}

func (fl *follower) queueEndNode(m *replicav1.EndNode) {
	fl.queuedEnds = append(fl.queuedEnds, m)
	fl.wakeUp()
}

// send runs the send loop. It is the only writer to the follower's stream.
func (fl *follower) send() error {
	for {
		select {
		case <-fl.ctx.Done():
			return context.Cause(fl.ctx)
		case <-fl.wake:
		}
		for {
			act := fl.next()
			if act == nil {
				break
			}
			if err := act(); err != nil {
				return err
			}
		}
	}
}

// next returns a function that sends the follower's next message, or nil. The caller must not hold mu.
func (fl *follower) next() func() error {
	f := fl.fleet
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(fl.queuedEnds) > 0 {
		m := fl.queuedEnds[0]
		fl.queuedEnds = fl.queuedEnds[1:]
		return func() error {
			return fl.transmit(&replicav1.FromLeader{Message: &replicav1.FromLeader_EndNode{EndNode: m}})
		}
	}
	// An apply proposes the same target again after its nodes have moved.
	if fl.sentProposal == f.proposed && (f.proposed == nil || fl.nonce == f.proposalNonce) {
		return fl.nextCommand()
	}
	if old, nonce := fl.sentProposal, fl.nonce; old != nil {
		fl.sentProposal, fl.nonce = nil, 0
		if old != f.target { // a committed proposal needs no abort: the log contains it
			return func() error {
				return fl.transmit(&replicav1.FromLeader{
					Message: &replicav1.FromLeader_Abort{Abort: &fleetv1.Abort{Nonce: nonce}},
				})
			}
		}
	}
	if f.proposed == nil {
		return fl.nextCommand()
	}
	fl.sentProposal, fl.nonce = f.proposed, f.proposalNonce
	var base *bundle.Bundle
	if f.target != nil {
		base = f.target.Bundle
	}
	t, nonce := fl.sentProposal, fl.nonce
	return func() error { return fl.propose(t, nonce, base) }
}

// nextCommand returns a function that sends the next node command to the follower, or nil. Proposals take
// priority. The caller must hold mu.
func (fl *follower) nextCommand() func() error {
	if len(fl.queuedCommands) == 0 {
		return nil
	}
	m := fl.queuedCommands[0]
	fl.queuedCommands = fl.queuedCommands[1:]
	return func() error {
		return fl.transmit(&replicav1.FromLeader{Message: &replicav1.FromLeader_Asked{Asked: m}})
	}
}

// transmit sends one message and closes the stream if the send times out.
func (fl *follower) transmit(m *replicav1.FromLeader) error {
	stalled := time.AfterFunc(fl.fleet.options.SendTimeout, func() { fl.end(ErrStalled) })
	defer stalled.Stop()
	return fl.stream.Send(m)
}

func (fl *follower) propose(t *Target, nonce uint64, base *bundle.Bundle) error {
	head := &fleetv1.Offer{Nonce: nonce, Release: t.Release, Rollback: t.Rollback}
	delta := bundle.Between(base, t.Bundle)
	if base != nil {
		head.BaseDigest = delta.Base[:]
	}
	if err := fl.transmit(&replicav1.FromLeader{Message: &replicav1.FromLeader_Offer{Offer: head}}); err != nil {
		return err
	}
	for part := range splitDelta(delta) {
		if fl.fleet.currentProposal() != t {
			return nil
		}
		part.Nonce = nonce
		if err := fl.transmit(&replicav1.FromLeader{Message: &replicav1.FromLeader_Part{Part: part}}); err != nil {
			return err
		}
	}
	return nil
}

func (f *Fleet) currentProposal() *Target {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.proposed
}
