// Package fleet manages the streams of connected nodes and converges each node on its target bundle.
//
// Each node has one session, with one sender goroutine and at most one outstanding offer. There is no queue:
// a slow or reconnecting node is offered only the newest bundle. The package stores nothing on disk and does
// not choose what nodes serve; control/apply does, through [Fleet.Propose] and [Fleet.SetTarget].
//
// Call [New], then [Fleet.SetTarget] with the active revision, then [Fleet.Serve] for each stream. To deploy
// a bundle, call Propose, watch its progress, and call SetTarget or [Fleet.Withdraw]. Call [Fleet.Close] when
// done.
package fleet

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/journal"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// Target is a bundle with its release.
type Target struct {
	Release *fleetv1.Release
	Bundle  *bundle.Bundle
	// Rollback makes nodes serve the bundle even if they cannot save it.
	Rollback bool
}

// Options configure a Fleet.
type Options struct {
	// Logger receives connects, disconnects and refusals. Required.
	Logger *slog.Logger
	// Journal records connects, disconnects, refusals and backend health changes. It may be nil.
	Journal *journal.Journal
	// Now returns the current time. If nil, time.Now is used.
	Now func() time.Time
	// Welcome returns the response to a Hello. Required.
	Welcome func() *fleetv1.Welcome
	// RefusedRetryDelay is the delay before a refused bundle is offered again, in case the cause was
	// transient, such as a port in use. Zero means 15 s.
	RefusedRetryDelay time.Duration
	// MaxFullSends limits concurrent full-bundle transfers, which bounds memory use when all nodes reconnect.
	// Zero means 8.
	MaxFullSends int
	// SendTimeout is the per-message timeout after which a node's stream is closed. It keeps a few stalled
	// nodes from exhausting MaxFullSends. It must exceed a bundle's compile time, during which the node does
	// not read, and be shorter than the apply timeout, so that a stalled node does not hold up an apply. Zero
	// means 30 s.
	SendTimeout time.Duration
	// Replaceable reports whether a node has been absent long enough for a process with a copy of its
	// identity to replace it. If nil, nodes are never replaceable.
	Replaceable func(name string) bool
	// Sites, if non-nil, returns the state of the site storage. A follower reports it to the leader.
	Sites func() *sitev1.SiteReport
	// DiskError, if non-nil, returns the current disk error. A follower reports it to the leader.
	DiskError func() error
	// Host is this control node's address. It is also reported for nodes on the same machine.
	Host string
	// Relayed means that a stream's source address is not the node's, so the host of its gossip address is reported.
	Relayed bool
	// CommandVersion is the highest store command version that this control node supports. It is reported to
	// the leader.
	CommandVersion uint32
}

// Fleet tracks the node and follower streams. It is safe for concurrent use.
type Fleet struct {
	options   Options
	fullSends chan struct{} // semaphore for full-bundle transfers
	closed    chan struct{}
	group     sync.WaitGroup // stream goroutines; incremented under mu so that Close waits for all

	mu             sync.Mutex // guards the fields below; never held during I/O
	sessions       map[string]*session
	disconnected   map[string]Node // last known state of nodes without a session
	copies         copies          // duplicates seen locally
	target         *Target
	proposed       *Target
	candidate      *candidate          // nil if unset
	offeredTo      map[string]*session // sessions included in the proposal
	deltaBases     []*bundle.Bundle    // possible delta bases, newest last
	sharedDeltas   []*sharedDelta      // deltas in use or cached
	nonce          uint64
	lastCommandID  uint64
	proposalNonce  uint64               // nonce sent to followers with the proposal
	streamSeq      uint64               // last sequence number assigned to a local or remote node stream
	controls       []string             // control node endpoints
	seeds          []string             // empty until SetGossipSeeds
	redirecting    bool                 // nodes are being redirected
	redirectSpread time.Duration        // period over which redirected nodes reconnect
	followers      map[string]*follower // by ID; empty except on the leader
	watchers       map[chan struct{}]struct{}
	// caHash is the hash of the issuing CA. It is nil until SetCAHash.
	caHash     []byte
	gossipKeys [][]byte       // empty until SetGossipKeys
	issued     *issuedEntries // nil until SetIssued
	sealDigest []byte         // nil until SetSealDigest
	// releaseKeys holds the public keys that verify releases. It is empty until SetReleaseKeys.
	releaseKeys [][]byte
	// endpointLists is nil until SetEndpointLists.
	endpointLists *endpointLists
}

// maxDeltaBases is the number of past bundles kept as delta bases.
const maxDeltaBases = 4

// New returns an empty Fleet with no target.
func New(options Options) *Fleet {
	if options.Now == nil {
		options.Now = time.Now
	}
	if options.RefusedRetryDelay == 0 {
		options.RefusedRetryDelay = 15 * time.Second
	}
	if options.MaxFullSends == 0 {
		options.MaxFullSends = 8
	}
	if options.SendTimeout == 0 {
		options.SendTimeout = 30 * time.Second
	}
	return &Fleet{
		options:      options,
		fullSends:    make(chan struct{}, options.MaxFullSends),
		closed:       make(chan struct{}),
		sessions:     map[string]*session{},
		disconnected: map[string]Node{},
		copies:       copies{},
		watchers:     map[chan struct{}]struct{}{},

		followers: map[string]*follower{},
	}
}

// Close closes all sessions and waits for their goroutines.
func (f *Fleet) Close() {
	f.mu.Lock()
	if !f.isClosed() {
		close(f.closed)
	}
	for _, s := range f.sessions {
		s.end(ErrClosed)
	}
	for _, fl := range f.followers {
		fl.end(ErrClosed)
	}
	f.mu.Unlock()
	f.group.Wait()
}

// Redirect tells every node to reconnect elsewhere and stops accepting new streams. It returns when all nodes
// have been notified or ctx is done. Close ends any remaining streams.
func (f *Fleet) Redirect(ctx context.Context) {
	changed, stop := f.Watch()
	defer stop()
	f.mu.Lock()
	f.redirecting = true
	f.redirectSpread = min(time.Duration(len(f.sessions))*redirectSpreadPerNode, maxRedirectSpread)
	f.wakeAll()
	f.mu.Unlock()
	for f.connected() > 0 {
		select {
		case <-changed:
		case <-f.closed:
			return
		case <-ctx.Done():
			return
		}
	}
}

// Redirected nodes spread their reconnects over a window of redirectSpreadPerNode times the node count, capped
// at maxRedirectSpread. The next leader delays config changes until the nodes have reconnected, but it could not
// accept a thousand simultaneous connections any faster.
const (
	redirectSpreadPerNode = 200 * time.Microsecond
	maxRedirectSpread     = 500 * time.Millisecond
)

func (f *Fleet) connected() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.sessions)
}

// Closed returns a channel that is closed by Close. Disconnects after that point do not indicate node failures.
func (f *Fleet) Closed() <-chan struct{} { return f.closed }

func (f *Fleet) isClosed() bool {
	select {
	case <-f.closed:
		return true
	default:
		return false
	}
}

// start runs a goroutine that Close waits for. It returns false after Close.
func (f *Fleet) start(run func()) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isClosed() {
		return false
	}
	f.group.Go(run)
	return true
}

// Target returns the current target, or nil.
func (f *Fleet) Target() *Target {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.target
}

// SetTarget sets the bundle that every node should serve. Nodes that have prepared it commit it; the rest are
// offered it and commit immediately. SetTarget does nothing unless t is newer than the current target.
func (f *Fleet) SetTarget(t *Target) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.target != nil && !Newer(t.Release, f.target.Release) {
		return
	}
	if f.proposed != nil && sameRelease(f.proposed.Release, t.Release) {
		t = f.proposed // keep the pointer that nodes prepared
		f.proposed, f.offeredTo = nil, nil
	}
	if f.candidate != nil && sameRelease(f.candidate.Release, t.Release) {
		t, f.candidate = f.candidate.Target, nil
	}
	f.target = t
	f.addDeltaBase(t.Bundle)
	f.dropUnusedDeltas()
	f.wakeAll()
}

// Propose asks every connected node, including followers' nodes, to prepare t without serving it, and returns
// their sorted names. It replaces any previous proposal.
func (f *Fleet) Propose(t *Target) []string {
	var logs []func()
	defer func() {
		for _, log := range logs {
			log() // after unlocking
		}
	}()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.proposed, f.offeredTo = t, map[string]*session{}
	f.nonce++
	f.proposalNonce = f.nonce
	for name, s := range f.sessions {
		f.offeredTo[name] = s
		if log := s.refuseUnsupported(t); log != nil { // check now, so that the apply lists every incompatible node
			logs = append(logs, log)
		}
	}
	var names []string
	for name, n := range f.allNodes() {
		if n.Connected {
			names = append(names, name)
		}
	}
	f.wakeAll()
	slices.Sort(names)
	return names
}

// Withdraw cancels a proposal and makes nodes discard the prepared bundle. It does nothing if t is not the
// current proposal.
func (f *Fleet) Withdraw(t *Target) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.proposed != t {
		return
	}
	f.proposed, f.offeredTo = nil, nil
	f.dropUnusedDeltas()
	f.wakeAll()
}

// RetryRefused re-offers the target to local nodes that refused it, without waiting for
// [Options.RefusedRetryDelay].
func (f *Fleet) RetryRefused() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.sessions {
		if s.refused != nil && s.refused.target != f.proposed {
			s.refused = nil
		}
	}
	f.wakeAll()
}

// SetControls sets the control node endpoints (host:port) advertised to every node.
func (f *Fleet) SetControls(endpoints []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if slices.Equal(f.controls, endpoints) {
		return
	}
	f.controls = slices.Clone(endpoints)
	for _, s := range f.sessions {
		s.wakeUp()
	}
}

// SetGossipSeeds sets the gossip seeds of every node. A control node that is a gossip member need not call it, since
// the nodes find each other through that member.
func (f *Fleet) SetGossipSeeds(seeds []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if slices.Equal(f.seeds, seeds) {
		return
	}
	f.seeds = slices.Clone(seeds)
	for _, s := range f.sessions {
		s.wakeUp()
	}
}

// Watch returns a channel that is signaled on any change visible through [Fleet.Nodes] or
// [Fleet.AppendProgress], except backend health. Signals are coalesced. The caller must call stop when done.
func (f *Fleet) Watch() (changed <-chan struct{}, stop func()) {
	ch := make(chan struct{}, 1)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.watchers[ch] = struct{}{}
	return ch, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.watchers, ch)
	}
}

// addDeltaBase keeps b as a base for deltas. The caller must hold mu.
func (f *Fleet) addDeltaBase(b *bundle.Bundle) {
	f.deltaBases = slices.DeleteFunc(f.deltaBases, func(h *bundle.Bundle) bool { return h.Digest() == b.Digest() })
	f.deltaBases = append(f.deltaBases, b)
	if len(f.deltaBases) > maxDeltaBases {
		f.deltaBases = slices.Delete(f.deltaBases, 0, len(f.deltaBases)-maxDeltaBases)
	}
}

// deltaBase returns the release's bundle if it is available as a delta base, or nil. The caller must hold mu.
func (f *Fleet) deltaBase(release *fleetv1.Release) *bundle.Bundle {
	for _, b := range f.deltaBases {
		if digest := b.Digest(); bytes.Equal(digest[:], release.GetDigest()) {
			return b
		}
	}
	return nil
}

// wakeAll makes every sender check for work. The caller must hold mu.
func (f *Fleet) wakeAll() {
	for _, s := range f.sessions {
		s.wakeUp()
	}
	for _, fl := range f.followers {
		fl.wakeUp()
	}
	f.notify()
}

// notify signals the watchers. The caller must hold mu.
func (f *Fleet) notify() {
	for ch := range f.watchers {
		select {
		case ch <- struct{}{}:
		default:
		}
	}
}

// wanted returns the target that the node should prepare or serve. The caller must hold mu.
func (s *session) wanted() *Target {
	f := s.fleet
	if f.proposed != nil && f.offeredTo[s.name] == s {
		return f.proposed
	}
	if f.candidate != nil && f.candidate.includes(s.name) {
		return f.candidate.Target
	}
	return f.target
}

func sameRelease(a, b *fleetv1.Release) bool {
	return a != nil && b != nil && a.GetEpoch() == b.GetEpoch() && a.GetRevision() == b.GetRevision() &&
		bytes.Equal(a.GetDigest(), b.GetDigest())
}

// Newer reports whether a is newer than b; nil is older than any release. A rollback creates a new revision,
// so an older release is always stale.
func Newer(a, b *fleetv1.Release) bool {
	return cmp.Or(cmp.Compare(a.GetEpoch(), b.GetEpoch()), cmp.Compare(a.GetRevision(), b.GetRevision())) > 0
}

// Stream is a node's gRPC stream. Once the handler that called [Fleet.Serve] returns, its context is canceled
// and Send and Recv fail.
type Stream interface {
	Context() context.Context
	Send(*fleetv1.ToNode) error
	Recv() (*fleetv1.FromNode, error)
}
