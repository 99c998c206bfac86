package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cluster"
	"github.com/pyserve/pyserve/cluster/state"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/agent"
	"github.com/pyserve/pyserve/node/agent/inspect"
	"github.com/pyserve/pyserve/node/agent/peer"
	"github.com/pyserve/pyserve/node/upstream/concurrency"
	"github.com/pyserve/pyserve/node/upstream/health"
	peerv1 "github.com/pyserve/pyserve/proto/pyserve/peer/v1"
)

// membership joins the node to gossip once it has the keys, and publishes the node's state.
type membership struct {
	options   nodeOptions
	logger    *slog.Logger
	node      *node.Node
	acceptTLS func(net.Conn) // handles TLS connections to the gossip port
	// quotas requests quota for cluster-wide rate limits from other nodes. It is set before start is called.
	quotas *peer.QuotaClient

	spareCapacity atomic.Int64 // cached result for peerCapacity

	mu         sync.Mutex // guards the fields below
	cluster    *cluster.Cluster
	failure    string // last error from start, so that it is logged once
	cancel     context.CancelFunc
	clusterID  string
	publishing sync.WaitGroup
	abandoned  bool            // whether a successor process has taken over the membership
	identity   *agent.Identity // the latest argument of start
	bind       string          // the address that cluster listens on
	onLoopback bool            // whether to keep the predecessor's loopback address until moveFromLoopback
}

// joinDelay is how long a node waits for a control node before joining gossip with its stored keys, since stale
// keys would isolate it. It is short because a node without a config queries its peers after a second.
const joinDelay = 500 * time.Millisecond

// start joins the gossip cluster if id has gossip keys. It fails if the gossip address cannot be bound.
func (m *membership) start(id *agent.Identity) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.identity = id
	if m.cluster != nil || m.abandoned || len(id.GossipKeys) == 0 {
		return nil
	}
	host := localAddressFor(m.options.controls)
	bind, extra := m.options.gossip, netip.Addr{}
	if m.options.deriveGossip && !m.onLoopback {
		bind, extra = deriveGossipBind(bind, host, m.logger)
	}
	advertise, err := gossipAdvertise(m.options.advertiseGossip, bind, host)
	if err != nil {
		return err
	}
	c, err := cluster.New(cluster.Options{
		Name: id.Name, Role: cluster.RoleNode, ClusterID: id.ClusterID, Bind: bind, ExtraBind: extra, Advertise: advertise,
		Keys: id.GossipKeys, Key: id.Signer(), Issuers: id.ReleaseKeys(), Seeds: append(m.options.join,
			id.GossipSeeds...), Logger: m.logger,
		RememberFile: filepath.Join(m.options.dataDir, "peers.json"), HandleTLS: m.acceptTLS,
		Receive: m.receiveVotes, State: m.node.Votes, JoinDelay: joinDelay, ProbeMembers: true,
	})
	if err != nil {
		return err
	}
	m.setVoucher(c, id)
	if err := c.Start(); err != nil {
		return fmt.Errorf("--gossip: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	m.cluster, m.cancel, m.clusterID, m.bind = c, cancel, id.ClusterID, bind
	m.spareCapacity.Store(math.MaxInt64)
	m.publishing.Go(func() { m.publishFacts(ctx, c) })
	return nil
}

// logFailure logs an error from start, unless it repeats the previous error.
func (m *membership) logFailure(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failure != err.Error() {
		m.failure = err.Error()
		m.logger.Error("cannot join gossip; retrying on the next connection to a control node", "error", err)
	}
}

// moveDelay is the time for a node to rejoin gossip after an in-place upgrade, before it changes its address.
const moveDelay = 3 * time.Second

// moveFromLoopback switches to the derived gossip address if the predecessor used only loopback. The node must
// leave under its old address first: members on this machine can still reach it there, so they would never
// accept the new one.
func (m *membership) moveFromLoopback(ctx context.Context) {
	if !m.onLoopback || net.ParseIP(localAddressFor(m.options.controls)).IsLoopback() {
		return
	}
	select {
	case <-time.After(moveDelay):
	case <-ctx.Done():
		return
	}
	c := m.joined()
	if c != nil {
		m.leave(c)
	}
	m.mu.Lock()
	m.onLoopback = false
	id, restart := m.identity, c != nil && m.cluster == c // not after suspend
	if restart {
		m.cluster = nil
	}
	m.mu.Unlock()
	if !restart {
		return
	}
	if err := m.start(id); err != nil {
		m.logFailure(err)
	}
}

// updateIdentity applies keys, seeds and voucher from a control node, and starts gossip if necessary.
func (m *membership) updateIdentity(id *agent.Identity) error {
	m.node.SetSharedSecrets(id.GossipKeys)
	m.mu.Lock()
	foreign := m.clusterID != id.ClusterID
	m.mu.Unlock()
	if foreign && m.joined() != nil {
		m.suspend() // the node has joined another cluster
	}
	if err := m.start(id); err != nil {
		m.logFailure(err)
		return nil // without gossip the keys are not in use
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.cluster == nil {
		return nil
	}
	if err := errors.Join(m.cluster.SetKeys(id.GossipKeys), m.cluster.SetIssuers(id.ReleaseKeys())); err != nil {
		return err
	}
	m.cluster.SetSeeds(id.GossipSeeds)
	m.setVoucher(m.cluster, id)
	return nil
}

// setVoucher passes this node's voucher to gossip. The node keeps proxying if the voucher is invalid.
func (m *membership) setVoucher(c *cluster.Cluster, id *agent.Identity) {
	if len(id.Voucher) == 0 {
		return // older control nodes send none
	}
	if err := c.SetVoucher(id.Voucher); err != nil {
		m.logger.Error("invalid voucher from the control node; other members will reject this node's messages", "error", err)
	}
}

// publishFacts publishes the node's state and updates the node's member list whenever either changes.
func (m *membership) publishFacts(ctx context.Context, c *cluster.Cluster) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	var capacity cluster.Capacity
	started := time.Now()
	for {
		capacity = capacity.Next(m.node.Capacity())
		facts := cluster.Facts{Draining: m.node.Draining(), Capacity: capacity, Version: version}
		if applied := m.node.Applied(); applied != nil {
			facts.Epoch, facts.Revision = applied.GetEpoch(), applied.GetRevision()
			copy(facts.DigestPrefix[:], applied.GetDigest())
		}
		c.Update(facts)
		m.quotas.SetNodes(m.otherNodes(c))
		m.node.SetMembers(m.nodeNames(c))
		m.node.SetLimitMembers(limitMembers(c.Members(), c.RememberedNodes, time.Since(started)))
		m.spareCapacity.Store(int64(capacityPerDrainingNode(c.Members(), m.options.name)))
		select {
		case <-ticker.C:
		case <-c.Changed():
		case <-ctx.Done():
			return
		}
	}
}

// aloneAfter is how long an isolated node waits for other members before claiming its share of a cluster-wide
// concurrency limit.
const aloneAfter = 5 * time.Second

// limitMembers returns the nodes that share concurrency limits. A node that sees no other member may have
// restarted during a network partition, so it counts the nodes remembered from before the restart as failed.
func limitMembers(members []cluster.Member, remembered func() []string, uptime time.Duration) concurrency.Members {
	if len(members) <= 1 {
		return concurrency.Members{Failed: remembered(), Complete: uptime >= aloneAfter}
	}
	out := concurrency.Members{Complete: true}
	for _, member := range members {
		switch {
		case member.Role != cluster.RoleNode:
		case member.State == state.Dead:
			out.Failed = append(out.Failed, member.Name)
		case !member.State.Gone():
			out.Live = append(out.Live, member.Name)
		}
	}
	return out
}

// peerCapacity returns the spare tunnel capacity of the other nodes.
func (m *membership) peerCapacity() int {
	if m.joined() == nil {
		return math.MaxInt
	}
	return int(m.spareCapacity.Load())
}

// capacityPerDrainingNode returns how many tunnels each draining node, including self, can move to the other
// nodes. It returns math.MaxInt (unlimited) if a node does not report its capacity or no other node is
// known.
func capacityPerDrainingNode(members []cluster.Member, self string) int {
	all, serving, draining := 0, 0, 1
	for _, member := range members {
		switch {
		case member.Role != cluster.RoleNode || member.Name == self || member.State.Gone():
		case member.Facts.Draining:
			draining++
		default:
			capacity, known := member.Facts.Capacity.AtLeast()
			if !known {
				return math.MaxInt
			}
			serving++
			all += capacity
		}
	}
	if serving == 0 {
		return math.MaxInt
	}
	return all / draining
}

// servingPeers returns the other nodes that serve a config.
func (m *membership) servingPeers() []agent.Peer {
	var out []agent.Peer
	for _, member := range m.all() {
		if member.Role != cluster.RoleNode || member.Name == m.options.name || member.State.Gone() || member.Facts.Revision == 0 {
			continue
		}
		out = append(out, agent.Peer{
			Name: member.Name, Address: member.Address, Epoch: member.Facts.Epoch, Revision: member.Facts.Revision,
		})
	}
	return out
}

// controls returns the addresses of the control nodes known to gossip. While the cluster has a 0.1.0 member,
// control nodes cannot announce their addresses, so these are guessed from the gossip host and the ports in
// --control.
func (m *membership) controls() (addresses []string) {
	for _, member := range m.all() {
		switch {
		case member.Role != cluster.RoleControl:
		case member.Facts.Endpoint != "":
			addresses = append(addresses, member.Facts.Endpoint)
		case !member.State.Gone():
			host, _, _ := net.SplitHostPort(member.Address)
			for _, control := range m.options.controls {
				_, port, _ := net.SplitHostPort(control)
				addresses = append(addresses, net.JoinHostPort(host, port))
			}
		}
	}
	return addresses
}

// controlAlive reports whether gossip sees a running control node.
func (m *membership) controlAlive() bool {
	for _, member := range m.all() {
		if member.Role == cluster.RoleControl && !member.State.Gone() {
			return true
		}
	}
	return false
}

// members returns all gossip members, for answering operator queries sent to this node.
func (m *membership) members() []inspect.Member {
	var out []inspect.Member
	for _, member := range m.all() {
		out = append(out, inspect.Member{
			Name: member.Name, Node: member.Role == cluster.RoleNode, Address: member.Address, Gossip: member.State.String(),
			Draining: member.Facts.Draining, Epoch: member.Facts.Epoch, Revision: member.Facts.Revision,
			DigestPrefix: member.Facts.DigestPrefix[:], Since: member.Since, Version: member.Facts.Version,
		})
	}
	return out
}

// all returns the gossip members, or nil if the node has not joined the gossip cluster.
func (m *membership) all() []cluster.Member {
	if c := m.joined(); c != nil {
		return c.Members()
	}
	return nil
}

// joined returns the cluster, or nil before the node has joined and after abandon.
func (m *membership) joined() *cluster.Cluster {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.abandoned {
		return nil
	}
	return m.cluster
}

func (m *membership) address() string {
	if c := m.joined(); c != nil {
		return c.Address()
	}
	return ""
}

func (m *membership) unreachable() []string {
	if c := m.joined(); c != nil {
		return c.Unreachable()
	}
	return nil
}

func (m *membership) stop(context.Context) error {
	m.mu.Lock()
	c := m.cluster
	m.mu.Unlock()
	if c != nil {
		m.leave(c)
	}
	return nil
}

func (m *membership) leave(c *cluster.Cluster) {
	m.cancel()
	m.publishing.Wait()
	leaveGossip(c, m.logger)
}

// boundAddress returns the host:port that gossip listens on, or "" if the node has not joined.
func (m *membership) boundAddress() string {
	c := m.joined()
	if c == nil {
		return ""
	}
	m.mu.Lock()
	host, port, _ := net.SplitHostPort(m.bind) // validated by start
	m.mu.Unlock()
	if port == "0" {
		_, port, _ = net.SplitHostPort(c.Address())
	}
	return net.JoinHostPort(host, port)
}

// suspend leaves gossip without notifying other members. The next updateIdentity restarts it.
func (m *membership) suspend() {
	m.mu.Lock()
	c := m.cluster
	m.cluster = nil
	m.mu.Unlock()
	if c == nil {
		return
	}
	m.cancel()
	m.publishing.Wait()
	if err := c.Abandon(); err != nil {
		m.logger.Warn("cannot close gossip", "error", err)
	}
	leaveGossip(c, m.logger)
}

// abandon closes gossip without notifying other members, because the successor process takes over this node's
// membership.
func (m *membership) abandon() error {
	m.mu.Lock()
	c := m.cluster
	m.abandoned = true
	m.mu.Unlock()
	if c == nil {
		return nil
	}
	m.cancel()
	m.publishing.Wait()
	return c.Abandon()
}

// requestQuota requests quota from the node that owns a cluster-wide rate limit.
func (m *membership) requestQuota(ctx context.Context, owner string, request *peerv1.LendRequest) (*peerv1.LendResponse, error) {
	return m.quotas.Request(ctx, owner, request)
}

// otherNodes returns the live nodes other than this one.
func (m *membership) otherNodes(c *cluster.Cluster) (out []peer.Node) {
	for _, member := range c.Members() {
		if member.Role == cluster.RoleNode && member.Name != m.options.name && !member.State.Gone() {
			out = append(out, peer.Node{Name: member.Name, Address: member.Address})
		}
	}
	return out
}

// nodeNames returns the names of all live nodes, including this one.
func (m *membership) nodeNames(c *cluster.Cluster) []string {
	var names []string
	for _, member := range c.Members() {
		if member.Role == cluster.RoleNode && !member.State.Gone() {
			names = append(names, member.Name)
		}
	}
	return names
}

// publishVotes broadcasts this node's health votes and returns the signed message, or "" before the node
// has joined.
func (m *membership) publishVotes(message []byte) (signed string) {
	c := m.joined()
	if c == nil {
		return ""
	}
	signed, err := c.Publish(cluster.TopicHealth, message)
	if err != nil && !errors.Is(err, cluster.ErrNotStarted) {
		m.logger.Error("cannot publish health votes", "error", err)
	}
	return signed
}

// receiveVotes passes other nodes' votes to the health checker. Control nodes do not vote.
func (m *membership) receiveVotes(message cluster.Message) {
	if message.Topic != cluster.TopicHealth || message.From.Role != cluster.RoleNode {
		return
	}
	votes := health.Received{From: message.From.Name, Payload: message.Payload, Age: message.Age, Signed: message.Signed}
	if err := m.node.ReceiveVotes(votes); err != nil {
		m.logger.Debug("rejected health votes", "member", message.From.Name, "error", err)
	}
}
