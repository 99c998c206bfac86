package nodes

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/longlock"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

var (
	// ErrNameTaken is returned when the name is in use by a connected node.
	ErrNameTaken = errors.New("name is in use by a connected node; give each node a unique --name")
	// ErrNameReserved is returned when the name belongs to a disconnected node and the token does not permit
	// replacing that node.
	ErrNameReserved = errors.New("name belongs to a disconnected node")
	// ErrSimilarName is returned when a registered node's name differs only in case. Node names are used as
	// file and host names, which may be case-insensitive.
	ErrSimilarName = errors.New("names that differ only in case collide in DNS and on some file systems; " +
		"use a different --name, or first revoke the existing node with pyservectl node revoke NAME")
	// ErrRevoked is returned to a node that has a valid certificate but is no longer registered.
	ErrRevoked = errors.New("node registration was revoked; " +
		"to re-enroll the node, remove identity.json from its data directory and start it with a join token")
	// ErrNotRegistered is returned to a node whose name was enrolled again with another key.
	ErrNotRegistered = errors.New("another machine has enrolled under this node name; " +
		"remove this node's data directory and enroll it under a unique --name")
	// ErrNodeNotFound is returned for an unregistered node name.
	ErrNodeNotFound = errors.New("node is not registered")
)

// Tokens looks up and redeems join tokens.
type Tokens interface {
	Record(id string) (identity.TokenRecord, bool)
	RedeemForNode(ctx context.Context, token string, n store.Node) error
}

// Registry enrolls nodes, serves their streams and revokes them. A registration binds a name to a key; a
// certificate alone does not grant access.
type Registry struct {
	nextRelease time.Duration // time without a leader; owned by the caller of ReleaseNodes

	options    Options
	store      *store.Store
	fleet      *fleet.Fleet
	ca         *identity.CA
	leadership *replication.Leadership
	presence   *Presence
	tokens     Tokens
	journal    *journal.Journal
	streams    identity.Sessions

	mu longlock.Mutex // serializes read-modify-write updates of node records
}

// NewRegistry returns a Registry. The caller must run RunAbsences and RunDepartures.
func NewRegistry(o Options, ca *identity.CA, p *Presence, t Tokens) *Registry {
	return &Registry{
		options: o, store: o.Store, fleet: o.Fleet, ca: ca, leadership: o.Leadership, presence: p, tokens: t,
		journal: o.Journal,
	}
}

// Freeze blocks changes to node records until resume is called.
func (n *Registry) Freeze() (resume func()) {
	n.mu.Lock()
	return n.mu.Unlock
}

// Enroll registers a node using a join token and issues its certificate. A name stays bound to its key until
// the node is revoked or has been absent long enough to drop out of status. Some tokens can replace the node
// earlier, which revokes the old key; see [identity.TokenReplaces].
func (n *Registry) Enroll(ctx context.Context, token, name string, request []byte) (*fleetv1.Identity, error) {
	if err := identity.CheckToken(token, identity.TokenJoin, n.tokens.Record); err != nil {
		audit.Describe(ctx, "node %.80q, token %.80q", name, identity.TokenID(token))
		return nil, err
	}
	audit.SetActor(ctx, name, identity.RoleNode.String())
	audit.Describe(ctx, "token %s", identity.TokenID(token))
	record, _ := n.store.Token(identity.TokenID(token))
	if err := n.options.Admit(record.Created); err != nil {
		return nil, err
	}

	issued, err := n.ca.IssueNode(name, request)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	hash, err := identity.KeyHash(issued.GetCertificate())
	if err != nil {
		return nil, err
	}
	if known, ok := n.store.Node(name); ok && known.KeyHash != hash {
		if err := n.presence.Await(ctx, n.presence.NodeWait(), func() bool { return n.presence.mayReconnect(name) }); err != nil {
			return nil, fmt.Errorf("cannot determine whether the node name is in use: %w", err)
		}
		if n.leadership.IsFollower() { // the new leader knows whether the node is connected
			return nil, replication.ErrNotLeader
		}
	}
	replaces := identity.TokenReplaces(identity.TokenID(token))
	if known, ok := n.store.Node(name); ok && (replaces || known.Ephemeral || known.KeyHash == hash) {
		n.fleet.AwaitSilence(ctx, name) // its machine may have just died
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.fleet.Connected(name) && !n.fleet.Silent(name) {
		return nil, fmt.Errorf("%q: %w", name, ErrNameTaken)
	}
	replaced, held := n.store.Node(name)
	held = held && replaced.KeyHash != hash
	// The name can be reused if its node was ephemeral (a container may restart with an empty disk), never
	// connected (it may have stopped before saving its key), or is no longer listed in status.
	free := replaced.Ephemeral || n.presence.neverConnected(replaced) || !n.presence.lists(name)
	if held && !free && !replaces {
		return nil, fmt.Errorf("%q: %w; if this machine replaces that node or lost its data directory, "+
			"run pyservectl node revoke %s and restart the node, "+
			"or use a token from pyservectl token create --replace; "+
			"otherwise use a different --name", name, ErrNameReserved, name)
	}
	// Skip the similar-name check for registered nodes, whose names may predate it.
	if _, known := n.store.Node(name); !known {
		if other := n.store.SimilarNodeName(name); other != "" {
			return nil, fmt.Errorf("%q: node %q already exists: %w", name, other, ErrSimilarName)
		}
	}
	if held {
		audit.Describe(ctx, "token %s; the name passes from the key %x to %x", identity.TokenID(token),
			replaced.KeyHash[:6], hash[:6])
	}
	if err := n.tokens.RedeemForNode(ctx, token, store.Node{Name: name, KeyHash: hash, Enrolled: n.options.Now()}); err != nil {
		return nil, err
	}
	n.journal.Add(journal.NodeEnrolled, name, "with token "+identity.TokenID(token))
	if held {
		n.journal.Add(journal.NodeReplaced, name, "another machine took over the name; the previous machine lost access")
		n.options.Logger.Warn("another machine took over a node's name", "node", name, "token", identity.TokenID(token))
	}
	n.options.Logger.Info("node enrolled", "node", name, "token", identity.TokenID(token))
	return issued, nil
}

// Renew issues a new certificate for a registered node's key.
func (n *Registry) Renew(peer identity.Peer, request []byte) (*fleetv1.Identity, error) {
	if err := n.CheckRegistered(peer); err != nil {
		return nil, err
	}
	issued, err := n.ca.IssueNode(peer.Name, request)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	if hash, err := identity.KeyHash(issued.GetCertificate()); err != nil || hash != peer.KeyHash {
		return nil, fmt.Errorf("%q: renewal request key does not match the certificate: %w", peer.Name, ErrNotRegistered)
	}
	return issued, nil
}

// Registered reports whether the named node is registered.
func (n *Registry) Registered(name string) bool {
	_, known := n.store.Node(name)
	return known
}

// Revoke unregisters a node. Every control node immediately closes its stream and rejects its certificate,
// and status no longer lists it. The node keeps serving its last config. connected reports whether the node
// was connected. Revoke returns [ErrNodeNotFound] for an unknown name.
func (n *Registry) Revoke(ctx context.Context, name string) (connected bool, err error) {
	audit.Describe(ctx, "node %.80q", name) // a restore parses this text
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, known := n.store.Node(name); !known {
		return false, fmt.Errorf("%.80q: %w", name, ErrNodeNotFound)
	}
	connected = n.fleet.Connected(name)
	if err := n.store.RemoveNode(ctx, name); err != nil {
		return connected, err
	}
	n.EndRevokedStreams()
	n.fleet.Forget(name)
	n.options.Logger.Info("revoked a node", "node", name, "connected", connected)
	return connected, nil
}

// CheckRegistered returns an error unless the node's name is registered with its key.
func (n *Registry) CheckRegistered(peer identity.Peer) error {
	node, ok := n.store.Node(peer.Name)
	switch {
	case !ok && !n.store.IsLeader() && n.leadership.Leader() == "":
		// Without a leader, the local store may be stale.
		return fmt.Errorf("%q: cannot verify the node's registration without a leader: %w",
			peer.Name, replication.ErrNotLeader)
	case !ok:
		return fmt.Errorf("%q: %w", peer.Name, ErrRevoked)
	case node.KeyHash != peer.KeyHash:
		return fmt.Errorf("%q: %w", peer.Name, ErrNotRegistered)
	}
	return nil
}

// registrationDelay is the time allowed for a new registration to replicate from the leader.
const registrationDelay = 2 * time.Second

// awaitRegistered is like CheckRegistered but waits in case the node just enrolled through another control
// node.
func (n *Registry) awaitRegistered(ctx context.Context, peer identity.Peer) error {
	timer := time.NewTimer(registrationDelay)
	defer timer.Stop()
	for {
		changed := n.store.Changed()
		err := n.CheckRegistered(peer)
		if err == nil || n.store.IsLeader() {
			return err
		}
		select {
		case <-changed:
		case <-timer.C:
			return err
		case <-ctx.Done():
			return err
		}
	}
}
