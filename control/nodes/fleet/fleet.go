// Package fleet manages the streams of the connected nodes and brings every node to the bundle that it should serve.
//
// Each node has one session with one sender goroutine and at most one outstanding offer. There is no queue: a node that
// is slow or was away is offered only the newest bundle. The package does not decide what the nodes should serve
// (control/deploy does, through [Fleet.Propose] and [Fleet.SetTarget]) and stores nothing on disk.
//
// Order of calls: [New] → [Fleet.SetTarget] with the active revision → [Fleet.Serve] for every stream. For a new
// bundle: Propose, watch the progress, then SetTarget or [Fleet.Withdraw]. [Fleet.Close] at the end.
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
	// Journal records nodes that connect, disconnect or refuse a bundle, and the backends' health changes. May be nil.
	Journal *journal.Journal
	// Now is the clock; nil means time.Now.
	Now func() time.Time
	// Welcome returns the response to a Hello. Required.
	Welcome func() *fleetv1.Welcome
	// RefusedRetryDelay is the time before a refused bundle is offered again: its cause, such as a port in use, may be
	// gone. 0 means 15 s.
	RefusedRetryDelay time.Duration
	// MaxFullSends is how many bundles are sent in full at once. It bounds the memory when all nodes reconnect. 0 means
	// 8.
	MaxFullSends int
	// SendTimeout is how long a node may take to receive one message before its stream is closed. Without it, a few
	// nodes that read nothing could use up MaxFullSends. It must exceed the time that a node takes to compile a bundle,
	// because the node reads nothing meanwhile, and be shorter than the timeout of an apply, so that such a node does
	// not delay it. 0 means 30 s.
	SendTimeout time.Duration
	// Replaceable reports whether a node has been gone for so long that a process with a copy of its identity may take its place. Nil: never.
	Replaceable func(name string) bool
	// Host is the address of this control, which its nodes on the same machine have too.
	Host string
	// CommandVersion is reported to the leader: the highest version of the store's commands that this control reads.
	CommandVersion uint32
}

// Fleet is safe for concurrent use.
type Fleet struct {
	options   Options
	fullSends chan struct{} // semaphore for bundles that are sent in full
	closed    chan struct{}
	group     sync.WaitGroup // the goroutines of streams; added to under mu, so that Close waits for all

	mu             sync.Mutex // guards the fields below; never held during I/O
	sessions       map[string]*session
	disconnected   map[string]Node // last known state of nodes without a session
	copies         copies          // seen at this control
	target         *Target
	proposed       *Target
	candidate      *candidate          // nil: none
	offeredTo      map[string]*session // sessions that are offered proposed
	deltaBases     []*bundle.Bundle    // bundles that deltas can be made against, newest last
	sharedDeltas   []*sharedDelta      // deltas that are being sent, or may be needed again
	nonce          uint64
	lastCommandID  uint64
	proposalNonce  uint64               // nonce of proposed for followers
	streamSeq      uint64               // counts node streams, here and at followers
	controls       []string             // endpoints of the controls
	redirecting    bool                 // nodes are being sent to other controls
	redirectSpread time.Duration        // period over which they reconnect
	followers      map[string]*follower // connected followers by id; empty unless this control is the leader
	watchers       map[chan struct{}]struct{}
	// Hash of the authority that issues certificates; nil until SetCAHash.
	caHash     []byte
	gossipKeys [][]byte       // empty until SetGossipKeys
	issued     *issuedEntries // nil until SetIssued
	sealDigest []byte         // nil until SetSealDigest
	// The public keys that verify releases; empty until SetReleaseKeys.
	releaseKeys [][]byte
}

// maxDeltaBases is how many past bundles are kept as bases for deltas.
const maxDeltaBases = 4

// New returns a fleet without nodes and without a target.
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

// Close ends every session and waits for the goroutines.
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

// Redirect sends every node to another control and accepts no new ones. It returns when all nodes have been notified or
// ctx ends; Close ends the remaining streams.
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

// Redirected nodes reconnect within redirectSpreadPerNode times their number, at most maxRedirectSpread. The next leader delays
// an apply until they are back, and would not serve a thousand simultaneous connections any faster.
const (
	redirectSpreadPerNode = 200 * time.Microsecond
	maxRedirectSpread     = 500 * time.Millisecond
)

func (f *Fleet) connected() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.sessions)
}

// Closed returns a channel that Close closes. Nodes that disconnect afterwards have not failed.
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

// Target returns what the nodes should serve, or nil.
func (f *Fleet) Target() *Target {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.target
}

// SetTarget sets what every node should serve. Nodes that have prepared it commit it; the others are offered it and
// commit at once. A target that is not newer than the current one has no effect.
func (f *Fleet) SetTarget(t *Target) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.target != nil && !Newer(t.Release, f.target.Release) {
		return
	}
	if f.proposed != nil && sameRelease(f.proposed.Release, t.Release) {
		t = f.proposed // the value that nodes have prepared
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

// Propose offers t to every connected node, including those of followers, to prepare but not to serve yet. It returns
// their names, sorted. A new proposal replaces the previous one.
func (f *Fleet) Propose(t *Target) []string {
	var logs []func()
	defer func() {
		for _, log := range logs {
			log() // after the unlock
		}
	}()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.proposed, f.offeredTo = t, map[string]*session{}
	f.nonce++
	f.proposalNonce = f.nonce
	for name, s := range f.sessions {
		f.offeredTo[name] = s
		if log := s.refuseUnsupported(t); log != nil { // now, so that the apply names all such nodes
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

// Withdraw cancels a proposal: nodes drop what they prepared. It does nothing if t is not the current proposal.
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

// RetryRefused offers the target at once to the nodes of this control that have refused it. Otherwise they get it again after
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

// SetControls sets the endpoints of the controls, host:port, which every node receives.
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

// Watch returns a channel that is signalled when a node connects, disconnects, or changes anything else that
// [Fleet.Nodes] or [Fleet.AppendProgress] shows, except the health of backends. Quick successive changes are combined into
// one signal. Call stop when done.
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

// addDeltaBase keeps b as a base for deltas. The caller holds mu.
func (f *Fleet) addDeltaBase(b *bundle.Bundle) {
	f.deltaBases = slices.DeleteFunc(f.deltaBases, func(h *bundle.Bundle) bool { return h.Digest() == b.Digest() })
	f.deltaBases = append(f.deltaBases, b)
	if len(f.deltaBases) > maxDeltaBases {
		f.deltaBases = slices.Delete(f.deltaBases, 0, len(f.deltaBases)-maxDeltaBases)
	}
}

// deltaBase returns the bundle of a release if deltas can be made against it, otherwise nil. The caller holds mu.
func (f *Fleet) deltaBase(release *fleetv1.Release) *bundle.Bundle {
	for _, b := range f.deltaBases {
		if digest := b.Digest(); bytes.Equal(digest[:], release.GetDigest()) {
			return b
		}
	}
	return nil
}

// wakeAll makes every sender check for work. The caller holds mu.
func (f *Fleet) wakeAll() {
	for _, s := range f.sessions {
		s.wakeUp()
	}
	for _, fl := range f.followers {
		fl.wakeUp()
	}
	f.notify()
}

// notify signals the watchers. The caller holds mu.
func (f *Fleet) notify() {
	for ch := range f.watchers {
		select {
		case ch <- struct{}{}:
		default:
		}
	}
}

// wanted returns what a node should prepare or serve. The caller holds mu.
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

// Newer reports whether a came after b; nil is older than every release. A rollback is a new revision, so an older
// release is always outdated information.
func Newer(a, b *fleetv1.Release) bool {
	return cmp.Or(cmp.Compare(a.GetEpoch(), b.GetEpoch()), cmp.Compare(a.GetRevision(), b.GetRevision())) > 0
}

// Stream is the stream of one node, as generated by gRPC. Its context ends when the handler that called [Fleet.Serve]
// has returned; Send and Recv fail then.
type Stream interface {
	Context() context.Context
	Send(*fleetv1.ToNode) error
	Recv() (*fleetv1.FromNode, error)
}
