package replication

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/access/audit"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

var (
	// ErrControlRunning is returned when a connected control has the name.
	ErrControlRunning = errors.New("a control of that name is running")
	// ErrControlNotFound is returned for a name that no control has.
	ErrControlNotFound = errors.New("there is no control of that name")
)

// Presence reports which control nodes are connected.
type Presence interface {
	DisconnectedControls() []string
	// ControlWait returns how much longer a control node may need to reconnect after an election.
	ControlWait() time.Duration
	// Await waits up to limit while missing returns true.
	Await(ctx context.Context, limit time.Duration, missing func() bool) error
}

// Tokens looks up and redeems control tokens.
type Tokens interface {
	Record(id string) (identity.TokenRecord, bool)
	RedeemForControl(ctx context.Context, token string, n store.Node, joinID []byte) error
}

// Membership adds controls to the cluster and removes them.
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
}

// NewMembership returns a Membership. checkJoin returns an error while no control node may join.
func NewMembership(
	o Options, ca *identity.CA, a *Announcer, lock *Lock, p Presence, t Tokens, checkJoin func() error,
) *Membership {
	return &Membership{
		options: o, store: o.Store, fleet: o.Fleet, ca: ca, announcer: a, rolloutLock: lock, presence: p, tokens: t,
		checkJoin: checkJoin,
	}
}

// Join adds a control that has a control token. The response contains the secrets of the cluster.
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
	// The first control to join interrupts this one's leadership for a moment, which would end an apply or another
	// join.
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
	if err := m.tokens.RedeemForControl(ctx, r.GetToken(), store.Node{Name: r.GetName(), Enrolled: m.options.Now()}, r.GetRequestId()); err != nil {
		return nil, err
	}
	if err := m.announcer.put(ctx); err != nil {
		return nil, err
	}
	id := store.NewServerID(r.GetName())
	err = m.store.Membership.Admit(ctx, store.Server{
		ID: id, Name: r.GetName(), RaftAddress: r.GetRaftAddress(), Endpoint: r.GetEndpoint(), Version: r.GetVersion(),
		CommandVersion: r.GetCommandVersion(),
	})
	if err != nil {
		return nil, fmt.Errorf("add control %q: %w", r.GetName(), err)
	}
	m.options.Logger.Info("control joins", "control", r.GetName(), "id", id, "token", identity.TokenID(r.GetToken()))
	response := &fleetv1.JoinResponse{ServerId: id}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		response.Identity = append(response.Identity, &fleetv1.SecretFile{Name: name, Data: files[name]})
	}
	return response, nil
}

// checkNameFree returns [ErrControlRunning] if a connected control has the name; a disconnected one can be replaced.
// After an election it first waits for the control to reconnect.
func (m *Membership) checkNameFree(ctx context.Context, name string) error {
	taken := fmt.Errorf("%q: %w; give each control a --name of its own", name, ErrControlRunning)
	if name == m.options.Name {
		return taken
	}
	disconnected := func() bool { return slices.Contains(m.presence.DisconnectedControls(), name) }
	if err := m.presence.Await(ctx, m.presence.ControlWait(), disconnected); err != nil {
		return fmt.Errorf("wait for the control that has the name: %w", err)
	}
	for _, f := range m.fleet.Followers() {
		if server, ok := m.store.Replica.Server(f.ID); ok && server.Name == name {
			return taken
		}
	}
	return nil
}

// Remove removes a stopped control from the cluster, and revokes its certificate. It returns the ids of the tokens in its data
// directory. They stay valid, like the admin context there: operators and machines use copies of them, and with the
// authority's key in that directory others can be made anyway. Remove fails with [ErrControlNotFound], [ErrControlRunning] and [ErrNotLeader].
func (m *Membership) Remove(ctx context.Context, name string) (tokens []string, err error) {
	audit.Describe(ctx, "control %.80q", name)
	if err := m.checkNameFree(ctx, name); err != nil {
		return nil, fmt.Errorf("%w: stop it first, and, if it is the leader, wait until another control leads", err)
	}
	if slices.ContainsFunc(m.store.Replica.Servers(), func(s store.Server) bool { return s.Name == name }) {
		// First, so that a failure in between leaves no valid certificate.
		if err := m.revokeCertificate(audit.WithoutNote(ctx), name); err != nil {
			return nil, fmt.Errorf("revoke the certificate of control %q, which was not removed: %w", name, err)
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
		return nil, fmt.Errorf("%q: %w; pyservectl get controls lists them", name, ErrControlNotFound)
	case errors.Is(err, store.ErrNotLeader):
		return nil, fmt.Errorf("%w: %w", ErrNotLeader, err)
	case err == nil:
		m.options.Logger.Info("removed a control", "control", name)
	}
	return tokens, err
}

// ControlRevocation is the name of the revocation of a removed control, which cannot be the name of a context. Controls of
// 0.1.0 store this revocation, too, and have no use for it.
func ControlRevocation(name string) string { return "control:" + name }

func (m *Membership) revokeCertificate(ctx context.Context, name string) error {
	now := m.options.Now()
	// Its copy of the authority's key can issue certificates for as long as that authority is valid.
	r := store.Revocation{Name: ControlRevocation(name), Until: now, Ends: m.ca.Expires()}
	return m.store.RevokeContext(ctx, r, now)
}

// Check fails for the certificate of a control that was removed, unless a control of that name has joined since: with
// [ErrRemoved] at the leader, and with [ErrNotLeader] at a follower.
func (m *Membership) Check(peer identity.Peer) error {
	if peer.Role != identity.RoleControl {
		return nil
	}
	_, removed := m.store.Revocation(ControlRevocation(peer.Name))
	switch {
	case !removed || slices.ContainsFunc(m.store.Replica.Servers(), func(s store.Server) bool { return s.Name == peer.Name }):
		return nil
	case m.store.IsLeader():
		return fmt.Errorf("%q: %w", peer.Name, ErrRemoved)
	}
	// A follower may not have applied that the control joined again, and a control ends when it was removed.
	return fmt.Errorf("%q: %w, and knows only that the control was removed", peer.Name, ErrNotLeader)
}

// UpdateAddresses stores the addresses that another control has announced. name is the one in that control's
// certificate.
func (m *Membership) UpdateAddresses(ctx context.Context, name string, r *replicav1.AnnounceRequest) error {
	known, ok := m.store.Replica.Server(r.GetServerId())
	switch {
	case r.GetServerId() == m.store.Replica.ID() && r.GetInstance() != m.options.Instance && r.GetInstance() != "":
		m.options.Logger.Error("refused a control that was started with a copy of this one's data directory", "address", r.GetEndpoint())
		return ErrDuplicateIdentity
	case !ok && m.store.IsLeader():
		return fmt.Errorf("%q: %w", name, ErrRemoved)
	case !ok: // a follower may not have applied the join yet
		return fmt.Errorf("%q: %w, and does not know the control", name, ErrNotLeader)
	case known.Name != name:
		return fmt.Errorf("%q: %w", name, ErrControlNotFound)
	}
	if err := m.checkPrevious(ctx, known.Endpoint, r); err != nil {
		return err
	}
	known.RaftAddress, known.Endpoint, known.GossipAddress, known.Version = r.GetRaftAddress(), r.GetEndpoint(), r.GetGossipAddress(), r.GetVersion()
	known.CommandVersion = store.ReportedVersion(r.GetCommandVersion())
	if err := m.store.Membership.OverrideAddresses(known); err != nil {
		return fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	return m.store.Membership.PutServer(ctx, known)
}

// checkPrevious returns [ErrDuplicateIdentity] if the control that announces new addresses also runs at the previous one. Usually it has moved, and nothing responds
// there.
func (m *Membership) checkPrevious(ctx context.Context, endpoint string, r *replicav1.AnnounceRequest) error {
	if endpoint == "" || endpoint == r.GetEndpoint() || endpoint == m.options.Endpoint || r.GetInstance() == "" {
		return nil
	}
	if _, led := m.store.Replica.Leader(); !led { // all may have moved, and an election waits for the new addresses
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, announceTimeout/2)
	defer cancel()
	if err := m.options.Peers.Announce(ctx, endpoint, r); errors.Is(err, ErrDuplicateIdentity) {
		return err
	}
	return nil
}

// ControlAuthor is the author of the tokens and of the admin context in a control's data directory.
func ControlAuthor(name string) string { return "control " + name }
