package fleet

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply/rollout"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

const (
	// heartbeatInterval is the interval between Attendance messages.
	heartbeatInterval = time.Second
	// commandTimeout is the timeout for a node command relayed from the leader. The leader's timeout is
	// shorter.
	commandTimeout = 30 * time.Second
	// reportInterval is the minimum interval between node reports.
	reportInterval = 5 * time.Millisecond
)

// LeaderStream is a follower's gRPC stream to the leader.
type LeaderStream interface {
	Send(*replicav1.FromFollower) error
	Recv() (*replicav1.FromLeader, error)
}

// FollowLeader reports the local nodes to the leader and relays its proposals to them until the stream fails
// or ctx is done. The caller must then close the stream. applied returns the index of the last applied log
// entry.
func (f *Fleet) FollowLeader(ctx context.Context, serverID string, applied func() uint64, stream LeaderStream) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // cancels pending commands
	c := &leaderClient{
		ctx: ctx, results: make(chan *replicav1.Answered), fleet: f, id: serverID, applied: applied, stream: stream,
		reported: map[string]*replicav1.NodeReport{},
	}
	received, failed, stop := make(chan *replicav1.FromLeader), make(chan error, 1), make(chan struct{})
	defer close(stop)
	if !f.start(func() { c.receive(received, failed, stop) }) {
		return ErrClosed
	}
	defer c.withdraw()
	return c.run(ctx, received, failed)
}

// leaderClient is the follower's side of the stream. One goroutine drives it.
type leaderClient struct {
	ctx      context.Context
	results  chan *replicav1.Answered
	fleet    *Fleet
	id       string
	applied  func() uint64
	stream   LeaderStream
	reported map[string]*replicav1.NodeReport // last report for each node
	incoming *incomingProposal                // proposal that is incomplete or waiting for its base
	proposed *Target                          // proposal offered to the local nodes
	nonce    uint64                           // the leader's nonce for proposed
}

// incomingProposal is a proposal that is incomplete, or whose base has not arrived yet.
type incomingProposal struct {
	head     *fleetv1.Offer
	delta    bundle.Delta
	size     int
	complete bool // every part has arrived
}

func (c *leaderClient) receive(received chan<- *replicav1.FromLeader, failed chan<- error, stop <-chan struct{}) {
	for {
		m, err := c.stream.Recv()
		if err != nil {
			failed <- err
			return
		}
		select {
		case received <- m:
		case <-stop:
			return
		}
	}
}

func (c *leaderClient) run(ctx context.Context, received <-chan *replicav1.FromLeader, failed <-chan error) error {
	changed, unwatch := c.fleet.Watch()
	defer unwatch()
	if err := c.sendHeartbeat(false); err != nil {
		return err
	}
	if err := c.sendReports(); err != nil {
		return err
	}
	if err := c.sendHeartbeat(true); err != nil {
		return err
	}
	ticker := time.NewTicker(heartbeatInterval)
	defer ticker.Stop()
	watched := changed
	var pause <-chan time.Time
	for {
		var err error
		select {
		case m := <-received:
			if err = c.handle(m); err == nil {
				c.proposeIncoming()
			}
		case <-watched:
			c.proposeIncoming() // the proposal's base may have arrived
			err = c.sendReports()
			watched, pause = nil, time.After(reportInterval)
		case <-pause:
			watched, pause = changed, nil
		case <-ticker.C:
			if err = c.sendHeartbeat(true); err == nil {
				err = c.sendReports() // a node that goes silent triggers no change signal
			}
		case m := <-c.results:
			err = c.stream.Send(&replicav1.FromFollower{Message: &replicav1.FromFollower_Answered{Answered: m}})
		case err = <-failed:
		case <-c.fleet.Closed():
			return ErrClosed
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err != nil {
			return err
		}
	}
}

func (c *leaderClient) sendHeartbeat(complete bool) error {
	m := &replicav1.Attendance{
		ServerId: c.id, AppliedIndex: c.applied(), Complete: complete,
		GossipKeys: c.fleet.gossipKeysDigest(), CommandVersion: c.fleet.options.CommandVersion, Copied: c.fleet.copyReports(),
		SealKeys: c.fleet.SealDigest(), ReleaseKeys: c.fleet.ReleaseKeysDigest(),
	}
	if diskError := c.fleet.options.DiskError; diskError != nil {
		if err := diskError(); err != nil {
			m.DiskError = strings.ToValidUTF8(err.Error(), "?")
		}
	}
	if report := c.fleet.options.Sites; report != nil {
		m.Sites = report() // after AppliedIndex, so that it covers the sites of that revision
	}
	return c.stream.Send(&replicav1.FromFollower{Message: &replicav1.FromFollower_Attendance{Attendance: m}})
}

// sendReports sends the node reports that changed since the last call.
func (c *leaderClient) sendReports() error {
	reports := c.fleet.reports(c.proposed, c.nonce)
	known := make(map[string]bool, len(reports))
	for _, r := range reports {
		known[r.GetName()] = true
	}
	for name := range c.reported {
		if !known[name] {
			reports = append(reports, &replicav1.NodeReport{Name: name, Forgotten: true})
		}
	}
	for _, r := range reports {
		if proto.Equal(c.reported[r.GetName()], r) {
			continue
		}
		c.reported[r.GetName()] = r
		if r.GetForgotten() {
			delete(c.reported, r.GetName())
		}
		if err := c.stream.Send(&replicav1.FromFollower{Message: &replicav1.FromFollower_Node{Node: r}}); err != nil {
			return err
		}
	}
	return nil
}

func (c *leaderClient) handle(m *replicav1.FromLeader) error {
	switch m := m.GetMessage().(type) {
	case *replicav1.FromLeader_Offer:
		c.withdraw()
		c.incoming = &incomingProposal{head: m.Offer}
	case *replicav1.FromLeader_Part:
		return c.addPart(m.Part)
	case *replicav1.FromLeader_Abort:
		if c.nonce == m.Abort.GetNonce() || c.incoming != nil && c.incoming.head.GetNonce() == m.Abort.GetNonce() {
			c.withdraw()
		}
	case *replicav1.FromLeader_EndNode:
		c.fleet.endNode(m.EndNode)
	case *replicav1.FromLeader_Asked:
		c.runCommand(m.Asked)
	}
	return nil
}

// runCommand relays a command from the leader to a node. The result is sent by run.
func (c *leaderClient) runCommand(m *replicav1.Asked) {
	c.fleet.start(func() {
		ctx, cancel := context.WithTimeout(c.ctx, commandTimeout)
		defer cancel()
		response := &replicav1.Answered{Id: m.GetId()}
		result, err := c.fleet.SendCommand(ctx, m.GetNode(), m.GetQuestion())
		if err != nil {
			response.Failure = err.Error()
		}
		response.Answer = result
		select {
		case c.results <- response:
		case <-c.ctx.Done():
		}
	})
}

func (c *leaderClient) addPart(m *fleetv1.OfferPart) error {
	in := c.incoming
	if in == nil || in.complete || in.head.GetNonce() != m.GetNonce() {
		return nil // part of a superseded proposal
	}
	for _, r := range m.GetRemoved() {
		in.delta.Removed = append(in.delta.Removed, bundle.Key{Kind: model.Kind(r.GetKind()), Name: r.GetName()})
		in.size += len(r.GetName())
	}
	for _, r := range m.GetUpserted() {
		key := bundle.Key{Kind: model.Kind(r.GetKind()), Name: r.GetName()}
		in.delta.Upserted = append(in.delta.Upserted, bundle.Resource{Key: key, Body: r.GetBody()})
		in.size += len(r.GetName()) + len(r.GetBody())
	}
	if in.size > bundle.MaxBytes || len(in.delta.Upserted)+len(in.delta.Removed) > 2*bundle.MaxResources {
		return fmt.Errorf("proposed bundle exceeds %d MiB", bundle.MaxBytes>>20)
	}
	in.complete = m.GetLast()
	return nil
}

// proposeIncoming offers a fully received proposal to the nodes, once its delta base has arrived through the
// Raft log.
func (c *leaderClient) proposeIncoming() {
	in := c.incoming
	if in == nil || !in.complete {
		return
	}
	var base *bundle.Bundle
	if digest := in.head.GetBaseDigest(); len(digest) > 0 {
		parsed, err := bundle.ParseDigest(digest)
		if err != nil {
			c.incoming = nil
			return
		}
		if base = c.fleet.findDeltaBase(parsed); base == nil {
			return
		}
		in.delta.Base = parsed
	}
	c.incoming = nil
	b, err := in.delta.Apply(base)
	if err == nil {
		if want, parseErr := bundle.ParseDigest(in.head.GetRelease().GetDigest()); parseErr != nil || b.Digest() != want {
			err = errors.New("bundle digest mismatch")
		}
	}
	if err != nil {
		c.fleet.options.Logger.Error("cannot rebuild the leader's proposed bundle",
			"revision", in.head.GetRelease().GetRevision(), "error", err)
		return // the nodes time out, which aborts the apply
	}
	t := &Target{Release: in.head.GetRelease(), Bundle: b, Rollback: in.head.GetRollback()}
	if target := c.fleet.Target(); target != nil && !Newer(t.Release, target.Release) {
		return // the proposal was committed in the meantime
	}
	c.fleet.Propose(t)
	c.proposed, c.nonce = t, in.head.GetNonce()
}

func (c *leaderClient) withdraw() {
	if c.proposed != nil {
		c.fleet.Withdraw(c.proposed)
	}
	c.incoming, c.proposed, c.nonce = nil, nil, 0
}

// findDeltaBase returns the delta base with the given digest, or nil.
func (f *Fleet) findDeltaBase(digest bundle.Digest) *bundle.Bundle {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.deltaBase(&fleetv1.Release{Digest: digest[:]})
}

// endNode closes the stream of a node that is also connected to another control node.
func (f *Fleet) endNode(m *replicav1.EndNode) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.endLocal(m.GetName(), m.GetBootId(), m.GetTwice())
}

// endLocal closes the named node's local session if its boot ID matches. The session ends with
// ErrDuplicateIdentity if twice is set, and with ErrReplaced otherwise. The caller must hold mu.
func (f *Fleet) endLocal(name, bootID string, twice bool) {
	s := f.sessions[name]
	switch {
	case s == nil || s.bootID != bootID:
	case twice:
		s.end(ErrDuplicateIdentity)
	default:
		s.end(ErrReplaced)
	}
}

var proposalStates = map[rollout.State]replicav1.ProposalState{
	rollout.Offered:  replicav1.ProposalState_PROPOSAL_STATE_OFFERED,
	rollout.Prepared: replicav1.ProposalState_PROPOSAL_STATE_PREPARED,
	rollout.Refused:  replicav1.ProposalState_PROPOSAL_STATE_REFUSED,
}

// reports returns the state of every current or former local node.
func (f *Fleet) reports(proposed *Target, nonce uint64) []*replicav1.NodeReport {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := make([]*replicav1.NodeReport, 0, len(f.sessions)+len(f.disconnected))
	for _, n := range f.disconnected {
		out = append(out, reportOf(n))
	}
	for _, s := range f.sessions {
		r := reportOf(s.view())
		r.BootId, r.Silent = s.bootID, s.silent()
		if proposed != nil && f.proposed == proposed {
			r.Proposal = nonce
			r.State = s.proposalState(proposed)
		}
		out = append(out, r)
	}
	return out
}

// proposalState returns a node's state for a proposal. The caller must hold mu.
func (s *session) proposalState(t *Target) replicav1.ProposalState {
	switch {
	case s.fleet.offeredTo[s.name] != s:
		return replicav1.ProposalState_PROPOSAL_STATE_UNSPECIFIED
	case s.refused != nil && s.refused.target == t:
		return replicav1.ProposalState_PROPOSAL_STATE_REFUSED
	case s.offer != nil && s.offer.target == t:
		return proposalStates[s.offer.state]
	}
	return replicav1.ProposalState_PROPOSAL_STATE_OFFERED
}

func reportOf(n Node) *replicav1.NodeReport {
	return &replicav1.NodeReport{
		Name: n.Name, Connected: n.Connected, Left: n.Left, Since: timestamppb.New(n.Since), Version: n.Version,
		Applied: n.Applied, Refused: n.Refused, Rejected: n.Rejected, Refusals: n.Refusals, Status: n.Status,
		Ephemeral: n.Ephemeral, Host: n.Host,
		// Leaders running 0.1.0 read these fields instead of Status.
		Listen: n.Status.GetListen(), Gossip: n.Status.GetGossipAddress(), Draining: n.Status.GetDraining(),
		Authority: n.Status.GetAuthority(), Notes: n.Status.GetNotes(), GossipKeys: n.Status.GetGossipKeys(),
	}
}

// receiveStatus applies size limits to the status in a node report. The status is shared afterwards and must not
// be modified.
func receiveStatus(r *replicav1.NodeReport) {
	status := r.GetStatus()
	if status == nil { // from a 0.1.0 follower
		status = &fleetv1.Status{
			Listen: r.GetListen(), GossipAddress: r.GetGossip(), Draining: r.GetDraining(),
			Authority: r.GetAuthority(), Notes: r.GetNotes(), GossipKeys: r.GetGossipKeys(),
		}
	}
	r.Status = boundStatus(status)
}

func nodeOf(r *replicav1.NodeReport) Node {
	return Node{
		Name: r.GetName(), Connected: r.GetConnected(), Left: r.GetLeft(), Since: r.GetSince().AsTime(),
		Version: r.GetVersion(), BootID: r.GetBootId(),
		Applied: r.GetApplied(), Refused: r.GetRefused(), Rejected: r.GetRejected(), Refusals: r.GetRefusals(),
		Status: r.GetStatus(), Ephemeral: r.Ephemeral, Host: clip(r.GetHost()),
	}
}
