package fleettest

import (
	"crypto/sha256"
	"maps"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Node is a fake node agent that receives, prepares and commits bundles without running a proxy. Set its
// fields before calling Connect. Its state survives a reconnect.
type Node struct {
	Name string
	// Refuse returns the reasons to refuse a release, if any. If nil, every release is accepted. Use
	// SetRefuse to change it after Connect.
	Refuse func(*fleetv1.Release) []*fleetv1.Refusal
	// BootID identifies the process. If empty, the default from [Hello] is used.
	BootID string
	// Options lists the config options added since 0.1.0 that the node supports. If nil, all current options are
	// supported.
	Options []string
	// Ephemeral is reported in Hello.
	Ephemeral bool
	// IgnoreOffers and IgnoreCommits suppress the responses to offers and commits.
	IgnoreOffers, IgnoreCommits bool
	// ConfirmWrongRelease makes the node confirm a release other than the committed one.
	ConfirmWrongRelease bool
	// HandleCommand returns the result of a command; the Node fills in its ID. If nil, the node does not
	// respond to commands.
	HandleCommand func(*fleetv1.NodeCommand) *fleetv1.NodeResult
	// HandleKeys, if non-nil, receives the gossip keys. If it returns true, the node reports that it uses
	// them.
	HandleKeys func(keys [][]byte) bool
	// WithoutIssued simulates a node version without support for issued certificates. IgnoreIssued suppresses
	// the acknowledgment of issued certificates.
	WithoutIssued, IgnoreIssued bool
	// HandleReleaseKeys is like HandleKeys for the release keys. If nil, the node simulates a version that
	// ignores them.
	HandleReleaseKeys func(m *fleetv1.ReleaseKeys) bool

	conn *Conn
	done chan struct{}

	mu       sync.Mutex // guards the fields below
	applied  *fleetv1.Release
	rollback *fleetv1.Release
	bundle   *bundle.Bundle
	log      []string
	issued   map[string]string // values by key
	// incomingIssued accumulates a multi-part certificate update. It replaces issued when the last part arrives.
	incomingIssued map[string]string
	version        *fleetv1.IssuedVersion

	status *fleetv1.Status // last reported status; owned by run's goroutine
}

// Connect opens a stream and serves it in a goroutine until the stream ends.
func (n *Node) Connect(serve func(Stream) error) {
	n.conn, n.done = Open(serve), make(chan struct{})
	go func() {
		defer close(n.done)
		n.run()
	}()
}

// Close breaks the connection and waits for the goroutines.
func (n *Node) Close() error {
	n.conn.Break()
	return n.Wait()
}

// Wait waits until the stream has ended and returns the handler's error.
func (n *Node) Wait() error {
	<-n.done
	return n.conn.Wait()
}

// Send injects a message into the node's stream.
func (n *Node) Send(m *fleetv1.FromNode) bool { return n.conn.Send(m) }

// Leave announces a graceful shutdown and closes the stream.
func (n *Node) Leave() error {
	n.conn.Send(Leaving())
	n.conn.CloseSend()
	return n.Wait()
}

// Applied returns the release that the node serves, or nil.
func (n *Node) Applied() *fleetv1.Release {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.applied
}

// Rollback returns the last release that was offered as a rollback, or nil.
func (n *Node) Rollback() *fleetv1.Release {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.rollback
}

// Log returns one word per received message: "whole", "delta", "commit" or "abort".
func (n *Node) Log() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return append([]string(nil), n.log...)
}

// Issued returns the node's issued certificates and challenges, by key.
func (n *Node) Issued() map[string]string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.issued)
}

func (n *Node) handleIssued(m *fleetv1.Issued) {
	n.mu.Lock()
	if n.incomingIssued == nil {
		n.incomingIssued = map[string]string{}
		if !m.GetComplete() {
			maps.Copy(n.incomingIssued, n.issued)
		}
	}
	for _, key := range m.GetRemoved() {
		delete(n.incomingIssued, key)
	}
	for _, key := range m.GetKept() {
		n.incomingIssued[key] = n.issued[key]
	}
	for _, e := range m.GetStored() {
		n.incomingIssued[e.GetKey()] = string(e.GetValue())
	}
	last := m.GetVersion() != nil
	if last {
		n.issued, n.version, n.incomingIssued = n.incomingIssued, m.GetVersion(), nil
	}
	n.mu.Unlock()
	if last && !n.IgnoreIssued {
		n.report(func(s *fleetv1.Status) { s.Issued = m.GetVersion() })
	}
}

// report applies change to the status and sends it.
func (n *Node) report(change func(*fleetv1.Status)) {
	change(n.status)
	n.conn.Send(Status(proto.CloneOf(n.status)))
}

func (n *Node) record(word string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.log = append(n.log, word)
}

// incoming is an offer that is being received or awaiting commit.
type incoming struct {
	head   *fleetv1.Offer
	delta  bundle.Delta
	bundle *bundle.Bundle
}

func (n *Node) run() {
	hello := Hello(n.Name, n.Applied())
	hello.GetHello().Ephemeral = n.Ephemeral
	if n.HandleReleaseKeys != nil {
		hello.GetHello().ReleaseKeys = make([]byte, sha256.Size)
	}
	if n.BootID != "" {
		hello.GetHello().BootId = n.BootID
	}
	if n.Options != nil {
		hello.GetHello().Options = n.Options
	}
	n.mu.Lock()
	n.incomingIssued, n.status = nil, &fleetv1.Status{}
	if !n.WithoutIssued {
		if n.version == nil {
			n.version = &fleetv1.IssuedVersion{}
		}
		hello.GetHello().Issued, n.status.Issued = n.version, n.version
	}
	n.mu.Unlock()
	if !n.conn.Send(hello) {
		return
	}
	var in *incoming
	for m := n.conn.Receive(); m != nil; m = n.conn.Receive() {
		switch m := m.GetMessage().(type) {
		case *fleetv1.ToNode_Welcome:
			n.handleKeys(m.Welcome.GetGossipKeys())
			n.handleReleaseKeys(&fleetv1.ReleaseKeys{Keys: m.Welcome.GetReleaseKeys(), Voucher: m.Welcome.GetVoucher()})
		case *fleetv1.ToNode_GossipKeys:
			n.handleKeys(m.GossipKeys.GetKeys())
		case *fleetv1.ToNode_Issued:
			n.handleIssued(m.Issued)
		case *fleetv1.ToNode_ReleaseKeys:
			n.handleReleaseKeys(m.ReleaseKeys)
		case *fleetv1.ToNode_Offer:
			in = n.startOffer(m.Offer)
		case *fleetv1.ToNode_OfferPart:
			if in != nil && in.head.GetNonce() == m.OfferPart.GetNonce() {
				n.handlePart(in, m.OfferPart)
			}
		case *fleetv1.ToNode_Commit:
			n.record("commit")
			if in != nil && in.bundle != nil && in.head.GetNonce() == m.Commit.GetNonce() {
				n.commit(in)
				in = nil
			}
		case *fleetv1.ToNode_Question:
			if n.HandleCommand != nil {
				a := n.HandleCommand(m.Question)
				a.Id = m.Question.GetId()
				n.conn.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Answer{Answer: a}})
			}
		case *fleetv1.ToNode_Abort:
			n.record("abort")
			in = nil
		}
	}
}

func (n *Node) handleKeys(keys [][]byte) {
	if n.HandleKeys != nil && n.HandleKeys(keys) {
		digest := sha256.Sum256(slices.Concat(keys...))
		n.report(func(s *fleetv1.Status) { s.GossipKeys = digest[:] })
	}
}

func (n *Node) handleReleaseKeys(m *fleetv1.ReleaseKeys) {
	if n.HandleReleaseKeys != nil && n.HandleReleaseKeys(m) {
		digest := sha256.Sum256(slices.Concat(m.GetKeys()...))
		n.report(func(s *fleetv1.Status) { s.ReleaseKeys = digest[:] })
	}
}

func (n *Node) startOffer(m *fleetv1.Offer) *incoming {
	in := &incoming{head: m}
	if base, err := bundle.ParseDigest(m.GetBaseDigest()); err == nil {
		in.delta.Base = base
		n.record("delta")
	} else {
		n.record("whole")
	}
	if m.GetRollback() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.rollback = m.GetRelease()
	}
	return in
}

func (n *Node) handlePart(in *incoming, m *fleetv1.OfferPart) {
	AppendPart(&in.delta, m)
	if !m.GetLast() {
		return
	}
	nonce := in.head.GetNonce()
	b, err := in.delta.Apply(n.bundle)
	if err != nil {
		n.conn.Send(NeedFull(nonce, err.Error()))
		return
	}
	if n.IgnoreOffers {
		return
	}
	if refusals := n.refusals(in.head.GetRelease()); len(refusals) > 0 {
		n.conn.Send(Prepared(nonce, refusals...))
		return
	}
	in.bundle = b
	n.conn.Send(Prepared(nonce))
}

// SetRefuse changes Refuse while the node is connected.
func (n *Node) SetRefuse(refuse func(*fleetv1.Release) []*fleetv1.Refusal) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.Refuse = refuse
}

func (n *Node) refusals(release *fleetv1.Release) []*fleetv1.Refusal {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.Refuse == nil {
		return nil
	}
	return n.Refuse(release)
}

func (n *Node) commit(in *incoming) {
	if n.IgnoreCommits {
		return
	}
	release := in.head.GetRelease()
	if n.ConfirmWrongRelease {
		n.conn.Send(Committed(in.head.GetNonce(), &fleetv1.Release{
			Revision: release.GetRevision() + 1, Digest: release.GetDigest(),
		}))
		return
	}
	n.mu.Lock()
	n.applied, n.bundle = release, in.bundle
	n.mu.Unlock()
	n.conn.Send(Committed(in.head.GetNonce(), release))
}

// AppendPart adds the content of a part to a delta.
func AppendPart(delta *bundle.Delta, m *fleetv1.OfferPart) {
	for _, r := range m.GetRemoved() {
		delta.Removed = append(delta.Removed, bundle.Key{Kind: model.Kind(r.GetKind()), Name: r.GetName()})
	}
	for _, r := range m.GetUpserted() {
		key := bundle.Key{Kind: model.Kind(r.GetKind()), Name: r.GetName()}
		delta.Upserted = append(delta.Upserted, bundle.Resource{Key: key, Body: r.GetBody()})
	}
}
