package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/pyserve/pyserve/control/store"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

// Announcer keeps the addresses of this control up to date in the store, where the other controls read them.
type Announcer struct {
	options Options
	store   *store.Store

	mu      sync.Mutex
	checked string    // guarded by mu; the endpoint where checkDuplicate has found no copy
	at      time.Time // guarded by mu; when
}

// NewAnnouncer returns an Announcer. It does not use o.Fleet.
func NewAnnouncer(o Options) *Announcer { return &Announcer{options: o, store: o.Store} }

// Record returns the record of this control as it should be stored.
func (a *Announcer) Record() store.Server {
	o := a.options
	server, _ := a.store.Replica.Server(a.store.Replica.ID())
	if server.Joined.IsZero() {
		server.Joined = o.Now()
	}
	server.ID, server.Name, server.Version = a.store.Replica.ID(), o.Name, o.Version
	server.CommandVersion = a.store.Replica.CommandVersion()
	server.RaftAddress, server.Endpoint = o.RaftAddress, o.Endpoint
	if o.GossipAddress != nil {
		if address := o.GossipAddress(); address != "" {
			server.GossipAddress = address
		}
	}
	return server
}

// put writes this control's record if it differs from the stored one.
func (a *Announcer) put(ctx context.Context) error {
	own := a.Record()
	if known, ok := a.store.Replica.Server(own.ID); ok && known == own || own.RaftAddress == "" {
		return nil
	}
	return a.store.Membership.PutServer(ctx, own)
}

const (
	// announceInterval is how often the stored record is compared with the current addresses.
	announceInterval = 2 * time.Second
	// searchInterval is the same while there is no leader.
	searchInterval = 500 * time.Millisecond
	// announceTimeout bounds one announcement. Some addresses may no longer exist.
	announceTimeout = time.Second
)

// Run keeps this control's record up to date until ctx ends. After a change of address the leader cannot reach this
// control, and this control does not find the leader: then the record goes through any other control.
func (a *Announcer) Run(ctx context.Context) {
	logged := false
	for ctx.Err() == nil {
		interval := announceInterval
		if _, led := a.store.Replica.Leader(); !led {
			interval = searchInterval
		}
		if err := a.checkDuplicate(ctx); err != nil { // the other one was started first, after this one had been stopped
			a.options.OnBroken(err)
			return
		}
		attempt, cancel := context.WithTimeout(ctx, interval)
		if err := a.put(attempt); err != nil && ctx.Err() == nil {
			a.options.Logger.Debug("cannot store the addresses of this control; sending them to another control", "error", err)
			if _, err := a.SendToOthers(ctx); err != nil && !logged {
				a.options.Logger.Error("the other controls reject this control", "error", err)
				logged = true
			}
		}
		cancel()
		pause(ctx, interval)
	}
}

// SendToOthers sends this control's addresses to the other controls until one has stored them. The others use the
// addresses, too, until a leader has stored them. It returns how many responded; all of them if one stored the record,
// since a majority is then connected. It fails with [ErrRemoved] and [ErrDuplicateIdentity].
func (a *Announcer) SendToOthers(ctx context.Context) (reached int, err error) {
	if err := a.checkDuplicate(ctx); err != nil {
		return 0, err
	}
	m := a.announcement()
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	others := a.store.Replica.OtherServers()
	type result struct {
		control string
		err     error
	}
	endpoints := a.endpointsOf(others)
	results := make(chan result, len(endpoints))
	for endpoint, control := range endpoints {
		go func() { results <- result{control, a.options.Peers.Announce(ctx, endpoint, m)} }()
	}
	responded := map[string]bool{}
	stored := false
	for range endpoints {
		r := <-results
		switch {
		case r.err == nil:
			stored = true
			cancel()
		case errors.Is(r.err, ErrRemoved), errors.Is(r.err, ErrDuplicateIdentity):
			err = r.err
			cancel()
		case !errors.Is(r.err, ErrUnreachable) && r.control != "":
			responded[r.control] = true
		}
	}
	switch {
	case stored:
		return len(others), nil
	case err != nil:
		return len(responded), err
	}
	return len(responded), nil
}

// confirm sends this control's addresses to the other controls, although the local record has them. If another process uses this identity, they say so,
// and this control ends.
func (a *Announcer) confirm(ctx context.Context) {
	if _, err := a.SendToOthers(ctx); errors.Is(err, ErrDuplicateIdentity) {
		a.options.OnBroken(err)
	}
}

func (a *Announcer) announcement() *replicav1.AnnounceRequest {
	own := a.Record()
	return &replicav1.AnnounceRequest{
		ServerId: own.ID, Name: own.Name, RaftAddress: own.RaftAddress, Endpoint: own.Endpoint,
		GossipAddress: own.GossipAddress, Version: own.Version, CommandVersion: own.CommandVersion, Instance: a.options.Instance,
	}
}

// checkDuplicate returns [ErrDuplicateIdentity] if a control with this identity runs at the address that is stored for this one. It must be known
// before the others use the new address. Usually the control has moved, and nothing responds there.
func (a *Announcer) checkDuplicate(ctx context.Context) error {
	stored, ok := a.store.Replica.Server(a.store.Replica.ID())
	if !ok || stored.Endpoint == "" || stored.Endpoint == a.options.Endpoint {
		return nil
	}
	if !a.mayCheck(stored.Endpoint) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	if err := a.options.Peers.Announce(ctx, stored.Endpoint, a.announcement()); errors.Is(err, ErrDuplicateIdentity) {
		return fmt.Errorf("control %q at %s: %w", stored.Name, stored.Endpoint, err)
	}
	return nil // a control that responds otherwise has another identity
}

// endpointsOf returns where other controls may be, with the name of the control that is expected there: at their last
// known addresses, and where gossip has seen them. Those of the options have no name.
func (a *Announcer) endpointsOf(others []store.Server) map[string]string {
	endpoints := map[string]string{}
	for _, endpoint := range a.options.JoinEndpoints {
		endpoints[endpoint] = ""
	}
	var members []Member
	if a.options.Controls != nil {
		members = a.options.Controls()
	}
	for _, other := range others {
		endpoints[other.Endpoint] = other.Name
		for _, member := range members {
			if member.Name == other.Name {
				endpoints[memberEndpoint(member, other)] = other.Name
			}
		}
	}
	delete(endpoints, a.options.Endpoint)
	return endpoints
}

// memberEndpoint returns the address that a control has announced in gossip. A control cannot announce it while the
// cluster has a member of 0.1.0: then it is probably at its gossip host.
func memberEndpoint(member Member, last store.Server) string {
	host, _, err := net.SplitHostPort(member.Address)
	_, port, errLast := net.SplitHostPort(last.Endpoint)
	if member.Endpoint != "" || err != nil || errLast != nil {
		return cmp.Or(member.Endpoint, last.Endpoint)
	}
	return net.JoinHostPort(host, port)
}

// checkInterval is how long checkDuplicate does not ask again at an address. A vanished one costs announceTimeout, and after a move of all controls that
// would delay the election.
const checkInterval = 30 * time.Second

func (a *Announcer) mayCheck(endpoint string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.checked == endpoint && time.Since(a.at) < checkInterval {
		return false
	}
	a.checked, a.at = endpoint, time.Now()
	return true
}
