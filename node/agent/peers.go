package agent

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node/agent/peer"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Peer is another node and the release that it claims to serve. The claim is unverified.
type Peer struct {
	Name string
	// Address is the gossip address, host:port.
	Address         string
	Epoch, Revision uint64
}

const (
	// peerFallbackDelay is the time the control nodes must be unreachable before the node fetches from peers. It
	// is longer than a typical control node restart. A node without a bundle waits only emptyFallbackDelay.
	peerFallbackDelay  = 5 * time.Second
	emptyFallbackDelay = time.Second
	// behindDelay is the time a connected node waits for a revision that its peers serve. Its control node
	// normally delivers it within milliseconds, but may be cut off from the leader.
	behindDelay = 5 * time.Second
	// followInterval is the peer polling interval. followJitter spreads out nodes that see a new revision at
	// the same time.
	followInterval = 500 * time.Millisecond
	followJitter   = 300 * time.Millisecond
	// maxPeersContacted limits the peers contacted per attempt.
	maxPeersContacted = 3
	// distrustTime is the initial period for which a peer that sent invalid data is ignored, regardless of the
	// release it advertises. The period doubles with each invalid response, up to maxDistrustTime.
	distrustTime    = time.Minute
	maxDistrustTime = time.Hour
	// rejectedTime is the delay before refetching a release that the node could not serve.
	rejectedTime = 30 * time.Second
)

// Reasons to reject a peer's release. Signatures never expire, so they do not prove that a release is
// current.
var (
	errOlder      = errors.New("peer has no newer release")
	errOtherEpoch = errors.New("peer's release is from another epoch; only a control node may change epochs")
	errRejected   = errors.New("this node recently rejected the peer's release")
)

// peerCounts counts peer fetches by result.
type peerCounts struct {
	mu     sync.Mutex // guards counts
	counts map[string]uint64
}

func (p *peerCounts) add(result string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.counts == nil {
		p.counts = make(map[string]uint64)
	}
	p.counts[result]++
}

// PeerFetches returns the number of peer fetches by result. "served" and "refused" count releases;
// "unanswered", "unsigned", "older", "other_epoch" and "damaged" count failures of individual peers. It is
// safe for concurrent use.
func (a *Agent) PeerFetches() map[string]uint64 {
	out := map[string]uint64{"served": 0, "refused": 0, "unanswered": 0, "unsigned": 0, "older": 0, "other_epoch": 0,
		"damaged": 0}
	a.peers.mu.Lock()
	defer a.peers.mu.Unlock()
	maps.Copy(out, a.peers.counts)
	return out
}

// PeerIdentity returns the identity that the node presents to peers. It is safe for concurrent use.
func (a *Agent) PeerIdentity() peer.Identity {
	id := a.identity.Load()
	return peer.Identity{ClusterID: id.ClusterID, Certificate: id.pair, Authorities: id.pool, ReleaseKeys: id.ReleaseKeys()}
}

// peerFollower fetches releases from peers while no control node delivers them. It is owned by one goroutine,
// so each bundle is fetched only once.
type peerFollower struct {
	agent      *Agent
	pause      reconnectDelay
	behind     time.Time     // since when peers have served a newer release, or zero
	behindWith *servedBundle // what the node served then
	nextPoll   time.Time     // earliest time of the next attempt
	// distrusted holds the peers that sent invalid data, by name.
	distrusted map[string]distrust
	keys       [][]byte         // release keys in use when distrusted was populated
	rejected   *fleetv1.Release // the last release that could not be served
	retryAt    time.Time        // earliest time to refetch the rejected release
}

// distrust is the period during which a peer is ignored.
type distrust struct {
	until time.Time
	lasts time.Duration
}

// extend returns the penalty for another invalid response. The penalty resets to distrustTime after an hour
// without invalid responses.
func (d distrust) extend(now time.Time) distrust {
	lasts := distrustTime
	if now.Before(d.until.Add(maxDistrustTime)) {
		lasts = backoff.Next(d.lasts, distrustTime, maxDistrustTime)
	}
	return distrust{until: now.Add(lasts), lasts: lasts}
}

// followPeers runs a peerFollower until ctx is done.
func (a *Agent) followPeers(ctx context.Context) {
	f := &peerFollower{agent: a, distrusted: make(map[string]distrust)}
	ticker := time.NewTicker(followInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			f.poll(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// needsPeers reports whether the node has waited long enough for a control node. The caller holds Agent.mu.
func (f *peerFollower) needsPeers() bool {
	a := f.agent
	now := a.options.Now()
	behind := !f.behind.IsZero() && now.Sub(f.behind) >= behindDelay
	if s := a.session; s != nil {
		// A node that is receiving a bundle or has refused one is not waiting for its control node.
		waiting := s.offer == nil && s.download == nil && a.refusals == nil
		return !a.replaced && waiting && behind
	}

	wait := peerFallbackDelay
	if a.appliedBundle == nil {
		wait = emptyFallbackDelay
	}
	return !a.replaced && (behind || now.Sub(a.disconnectedSince) >= wait)
}

// poll fetches a newer release from some of the peers that advertise it, if the node needs them.
func (f *peerFollower) poll(ctx context.Context) {
	a := f.agent
	now := a.options.Now()
	if keys := a.identity.Load().ReleaseKeys(); !slices.EqualFunc(f.keys, keys, bytes.Equal) {
		clear(f.distrusted) // their releases may have been signed with a key that was unknown until now
		f.keys = keys
	}

	nodes := f.newerPeers(now)
	if len(nodes) == 0 {
		f.behind = time.Time{}
		return
	}
	served := a.served.Load()
	if f.behind.IsZero() || served != f.behindWith { // a node that keeps up with many applies is not behind
		f.behind, f.behindWith = now, served
	}
	a.mu.Lock()
	needed := f.needsPeers()
	a.mu.Unlock()
	if !needed || now.Before(f.nextPoll) {
		return
	}

	if backoff.Sleep(ctx, rand.N(followJitter)) != nil {
		return
	}
	if f.fetch(ctx, nodes) {
		f.pause.reset()
		return
	}
	f.nextPoll = a.options.Now().Add(f.pause.next())
}

// newerPeers returns a random subset of the peers that advertise an acceptable release.
func (f *peerFollower) newerPeers(now time.Time) (nodes []peer.Node) {
	peers := f.agent.options.Peers()
	f.agent.mu.Lock()
	defer f.agent.mu.Unlock()
	for _, p := range peers {
		claimed := &fleetv1.Release{Epoch: p.Epoch, Revision: p.Revision}
		if now.Before(f.distrusted[p.Name].until) || p.Revision == 0 || f.agent.checkReleaseLocked(claimed) != nil {
			continue
		}
		nodes = append(nodes, peer.Node{Name: p.Name, Address: p.Address})
	}
	return samplePeers(nodes)
}

func samplePeers(nodes []peer.Node) []peer.Node {
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes[:min(len(nodes), maxPeersContacted)]
}

// checkRelease validates a peer's release. The node accepts only later revisions of its current epoch,
// because changing epochs discards changes made after a backup, which only an operator may decide. A node
// without a bundle accepts any epoch at or above the highest it has seen.
func (a *Agent) checkRelease(release *fleetv1.Release) error {
	return a.locked(func() error { return a.checkReleaseLocked(release) })
}

// checkReleaseLocked is like checkRelease, but the caller holds mu.
func (a *Agent) checkReleaseLocked(release *fleetv1.Release) error {
	served := a.applied()
	switch {
	case release.GetEpoch() < a.disk.epoch, served != nil && release.GetEpoch() != served.GetEpoch():
		return errOtherEpoch
	case served != nil && release.GetRevision() <= served.GetRevision():
		return errOlder
	}
	return nil
}

// fetch downloads and activates the newest release that the peers have, and reports whether it succeeded.
func (f *peerFollower) fetch(ctx context.Context, nodes []peer.Node) bool {
	a := f.agent
	var base *bundle.Bundle
	if served := a.served.Load(); served != nil {
		base = served.bundle
	}
	fetched, err := peer.Fetch(ctx, peer.FetchOptions{
		Identity: a.PeerIdentity(), Nodes: nodes, Base: base, Accept: f.accept, Failed: f.failed, Now: a.options.Now,
	})
	if err != nil {
		return false // f.failed has already logged each peer's error
	}
	if err := a.fetchSites(ctx, fetched.Bundle.Sites(), a.peerSources(ctx, nodes)); err != nil {
		a.options.Logger.Warn("cannot fetch the files of a peer's revision; retrying", "peer", fetched.From, "error", err)
		return false
	}
	return f.serve(fetched)
}

func (f *peerFollower) accept(release *fleetv1.Release) error {
	if f.rejected != nil && sameRelease(release, f.rejected) && f.agent.options.Now().Before(f.retryAt) {
		return errRejected
	}
	return f.agent.checkRelease(release)
}

// failed counts and logs a peer's error. It is called by peer.Fetch.
func (f *peerFollower) failed(node peer.Node, err error) {
	a := f.agent
	result := "unanswered"
	switch {
	case errors.Is(err, bundle.ErrSignature):
		result = "unsigned"
	case errors.Is(err, errOlder):
		result = "older"
	case errors.Is(err, errOtherEpoch):
		result = "other_epoch"
	case errors.Is(err, peer.ErrDamaged), errors.Is(err, bundle.ErrManifest):
		result = "damaged"
	case errors.Is(err, errRejected):
		return
	}
	a.peers.add(result)
	if result == "unanswered" {
		a.options.Logger.Debug("cannot fetch the configuration from a peer", "peer", node.Name, "address", node.Address,
			"reason", err)
		return
	}
	d := f.distrusted[node.Name].extend(a.options.Now())
	f.distrusted[node.Name] = d
	a.options.Logger.Warn("ignoring a peer that sent an invalid release",
		"peer", node.Name, "address", node.Address, "reason", err, "for", d.lasts)
}

// serve activates a fetched release. It returns false if a control node is delivering one, or the release is
// no longer newer.
func (f *peerFollower) serve(fetched *peer.Fetched) bool {
	a := f.agent
	a.mu.Lock()
	defer a.mu.Unlock()
	if !f.needsPeers() || a.checkReleaseLocked(fetched.Release) != nil {
		return false
	}
	if s := a.session; s != nil {
		if s.prepared != nil && s.prepared.release.GetRevision() > fetched.Release.GetRevision() {
			return false // the control node is ahead of the peers
		}
		s.discardPrepared()
	}

	var ready *candidate
	refusals := a.checkLists(fetched.Bundle)
	if refusals == nil {
		ready, refusals = a.prepare(fetched.Release, fetched.Bundle, false)
	}
	if refusals != nil {
		a.peers.add("refused")
		f.rejected, f.retryAt = fetched.Release, a.options.Now().Add(rejectedTime)
		a.reportRefusals(fetched.Release, "cannot serve a peer's bundle", refusals)
		return false
	}
	a.refusals = nil
	if !a.serve(ready) {
		return false // the node is draining
	}

	reason := "the control node has not delivered it"
	if a.session == nil {
		reason = "no control node is reachable"
		a.sourcePeer = fetched.From
	}
	a.peers.add("served")
	a.options.Logger.Info("fetched the revision from a peer because "+reason,
		"revision", fetched.Release.GetRevision(), "peer", fetched.From, "resources", fetched.Bodies, "bytes", fetched.Bytes)
	return true
}
