package replication

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

var (
	// ErrControlRunning is returned when the name is in use by a connected control node.
	ErrControlRunning = errors.New("a control node with that name is running")
	// ErrControlNotFound is returned for an unknown control node name.
	ErrControlNotFound = errors.New("control node not found")
)

// Presence reports which control nodes are connected.
type Presence interface {
	DisconnectedControls() []string
	// ControlWait returns the remaining time for control nodes to reconnect after an election.
	ControlWait() time.Duration
	// Await waits up to limit while missing returns true.
	Await(ctx context.Context, limit time.Duration, missing func() bool) error
}

// Tokens looks up and redeems control tokens.
type Tokens interface {
	Record(id string) (identity.TokenRecord, bool)
	RedeemForControl(ctx context.Context, token string, n store.Node, joinID []byte) error
}

// Membership adds and removes control nodes.
type Membership struct {
	options     Options
	store       *store.Store
	fleet       *fleet.Fleet
	ca          *identity.CA
	presence    Presence
	announcer   *Announcer
	tokens      Tokens
	rolloutLock *Lock
	checkJoin   func() error

	mu    sync.Mutex // guards joins
	joins []surplusJoin
}

// NewMembership returns a Membership. checkJoin returns an error while joins are blocked.
func NewMembership(
	o Options, ca *identity.CA, a *Announcer, lock *Lock, p Presence, t Tokens, checkJoin func() error,
) *Membership {
	return &Membership{
		options: o, store: o.Store, fleet: o.Fleet, ca: ca, announcer: a, rolloutLock: lock, presence: p, tokens: t,
		checkJoin: checkJoin,
	}
}

// Join admits a control node that presents a control token. The response contains the cluster's secrets.
func (m *Membership) Join(ctx context.Context, r *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
	if err := identity.CheckToken(r.GetToken(), identity.TokenControl, m.tokens.Record); err != nil {
		audit.Describe(ctx, "control %.80q, token %.80q", r.GetName(), identity.TokenID(r.GetToken()))
		return nil, err
	}
	audit.SetActor(ctx, r.GetName(), identity.RoleControl.String())
	audit.Describe(ctx, "control %.80q at %.80q, token %s", r.GetName(), r.GetEndpoint(), identity.TokenID(r.GetToken()))
	if err := identity.CheckName(r.GetName()); err != nil {
		return nil, fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	// The first join briefly interrupts leadership, which would abort an apply or another join.
	release, err := m.rolloutLock.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	if err := m.checkNameFree(ctx, r.GetName()); err != nil {
		return nil, err
	}
	if err := m.store.Membership.CheckJoin(r.GetName(), r.GetCommandVersion()); err != nil {
		return nil, err
	}
	if err := m.checkJoin(); err != nil {
		return nil, err
	}
	files, err := m.ca.Export()
	if err != nil {
		return nil, err
	}
	joiner := store.Node{Name: r.GetName(), Enrolled: m.options.Now()}
	if err := m.tokens.RedeemForControl(ctx, r.GetToken(), joiner, r.GetRequestId()); err != nil {
		return nil, err
	}
	if err := m.announcer.put(ctx); err != nil {
		return nil, err
	}
	if err := m.makeRoom(ctx, r.GetName(), int(r.GetExpect())); err != nil {
		return nil, err
	}
	id := store.NewServerID(r.GetName())
	err = m.store.Membership.Admit(ctx, store.Server{
		ID: id, Name: r.GetName(), RaftAddress: r.GetRaftAddress(), Endpoint: r.GetEndpoint(), Version: r.GetVersion(),
		CommandVersion: r.GetCommandVersion(),
	})
	if err != nil {
		return nil, fmt.Errorf("add control node %q: %w", r.GetName(), err)
	}
	m.options.Logger.Info("control node is joining", "control", r.GetName(), "id", id, "token", identity.TokenID(r.GetToken()))
	response := &fleetv1.JoinResponse{ServerId: id}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		response.Identity = append(response.Identity, &fleetv1.SecretFile{Name: name, Data: files[name]})
	}
	return response, nil
}

// checkNameFree returns [ErrControlRunning] if the name is in use by a connected control node; a disconnected
// control node can be replaced. After an election, it first gives control nodes time to reconnect.
func (m *Membership) checkNameFree(ctx context.Context, name string) error {
	taken := fmt.Errorf("%q: %w; give each control node a unique --name", name, ErrControlRunning)
	if name == m.options.Name {
		return taken
	}
	disconnected := func() bool { return slices.Contains(m.presence.DisconnectedControls(), name) }
	if err := m.presence.Await(ctx, m.presence.ControlWait(), disconnected); err != nil {
		return fmt.Errorf("cannot determine whether the control node name is in use: %w", err)
	}
	for _, f := range m.fleet.Followers() {
		if server, ok := m.store.Replica.Server(f.ID); ok && server.Name == name {
			return taken
		}
	}
	return nil
}

// Remove removes a stopped control node and revokes its certificate. It returns the IDs of the tokens in that
// node's data directory. Those tokens and the node's admin context remain valid, because copies are in use
// elsewhere and the CA key in that directory could issue new credentials anyway. Remove may return
// [ErrControlNotFound], [ErrControlRunning] or [ErrNotLeader].
func (m *Membership) Remove(ctx context.Context, name string) (tokens []string, err error) {
	audit.Describe(ctx, "control %.80q", name)
	switch err := m.checkNameFree(ctx, name); {
	case errors.Is(err, ErrControlRunning):
		advice := "stop it first and, if it is the leader, wait for a new leader"
		if len(m.store.Replica.Servers()) == 2 {
			advice = "stop it first; the other control node then lacks a majority, so restart it with --force-single"
		}
		return nil, fmt.Errorf("%q: %w: %s", name, ErrControlRunning, advice)
	case err != nil:
		return nil, err
	}
	if m.hasName(name) {
		// Revoke first, so that a partial failure leaves no valid certificate.
		if err := m.revokeCertificate(audit.WithoutNote(ctx), name); err != nil {
			return nil, fmt.Errorf("remove control node %q: revoke certificate: %w", name, err)
		}
	}
	for _, t := range m.store.Tokens() {
		if t.Author == ControlAuthor(name) {
			tokens = append(tokens, t.ID)
		}
	}
	err = m.store.Membership.Remove(ctx, name)
	switch {
	case errors.Is(err, store.ErrServerNotFound):
		return nil, fmt.Errorf("%q: %w; see pyservectl get controls", name, ErrControlNotFound)
	case errors.Is(err, store.ErrNotLeader):
		return nil, fmt.Errorf("%w: %w", ErrNotLeader, err)
	case err == nil:
		m.options.Logger.Info("removed a control node", "control", name)
	}
	return tokens, err
}

// hasName reports whether a control node of the cluster has the name.
func (m *Membership) hasName(name string) bool {
	return slices.ContainsFunc(m.store.Replica.Servers(), func(s store.Server) bool { return s.Name == name })
}

// ControlRevocation returns the name under which a removed control node's certificate is revoked. The name
// cannot collide with a context name. Version 0.1.0 stores such a revocation but ignores it.
func ControlRevocation(name string) string { return "control:" + name }

func (m *Membership) revokeCertificate(ctx context.Context, name string) error {
	now := m.options.Now()
	// The removed control node's copy of the CA key can issue certificates until the CA expires, so keep the
	// revocation until then.
	r := store.Revocation{Name: ControlRevocation(name), Until: now, Ends: m.ca.Expires()}
	return m.store.RevokeContext(ctx, r, now)
}

// Check rejects a removed control node's certificate, unless a control node with the same name has since
// joined. It returns [ErrRemoved] on the leader and [ErrNotLeader] on a follower.
func (m *Membership) Check(peer identity.Peer) error {
	if peer.Role != identity.RoleControl {
		return nil
	}
	_, removed := m.store.Revocation(ControlRevocation(peer.Name))
	switch {
	case !removed || m.hasName(peer.Name):
		return nil
	case m.store.IsLeader():
		return fmt.Errorf("%q: %w", peer.Name, ErrRemoved)
	}
	// A follower may not yet have applied the log entry in which the peer rejoined, and ErrRemoved would make
	// the peer exit.
	return fmt.Errorf("%q: %w and lists the peer as removed", peer.Name, ErrNotLeader)
}

// UpdateAddresses stores the addresses announced by a peer. name comes from the peer's certificate.
func (m *Membership) UpdateAddresses(ctx context.Context, name string, r *replicav1.AnnounceRequest) error {
	known, ok := m.store.Replica.Server(r.GetServerId())
	switch {
	case r.GetServerId() == m.store.Replica.ID() && r.GetInstance() != m.options.Instance && r.GetInstance() != "":
		m.options.Logger.Error("rejected a control node that was started with a copy of this data directory",
			"address", r.GetEndpoint())
		return ErrDuplicateIdentity
	case !ok && m.store.IsLeader():
		return fmt.Errorf("%q: %w", name, ErrRemoved)
	case !ok: // a follower may not have applied the join yet
		return fmt.Errorf("%q: %w and has no record of the peer", name, ErrNotLeader)
	case known.Name != name && m.hasName(name):
		return fmt.Errorf("%q: %w", name, ErrControlNotFound)
	}
	if err := m.checkPrevious(ctx, known.Endpoint, r); err != nil {
		return err
	}
	known.Name = name // the default is the host name, which often changes with the address
	known.RaftAddress, known.Endpoint = r.GetRaftAddress(), r.GetEndpoint()
	known.GossipAddress, known.Version = r.GetGossipAddress(), r.GetVersion()
	known.CommandVersion = store.ReportedVersion(r.GetCommandVersion())
	if err := m.store.Membership.OverrideAddresses(known); err != nil {
		return fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	return m.store.Membership.PutServer(ctx, known)
}

// checkPrevious returns [ErrDuplicateIdentity] if the announcing control node is also running at its previous
// endpoint. Usually the control node has simply moved, and the old endpoint does not respond.
func (m *Membership) checkPrevious(ctx context.Context, endpoint string, r *replicav1.AnnounceRequest) error {
	if endpoint == "" || endpoint == r.GetEndpoint() || endpoint == m.options.Endpoint || r.GetInstance() == "" {
		return nil
	}
	if _, led := m.store.Replica.Leader(); !led { // all peers may have moved, and the election needs the new addresses
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, announceTimeout/2)
	defer cancel()
	if err := m.options.Peers.Announce(ctx, endpoint, r); errors.Is(err, ErrDuplicateIdentity) {
		return err
	}
	return nil
}

// ControlAuthor returns the author name for the tokens and admin context in a control node's data directory.
func ControlAuthor(name string) string { return "control " + name }
