package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster"
	"github.com/pyserve/pyserve/cluster/gossiptest"
	"github.com/pyserve/pyserve/cluster/state"
	"github.com/pyserve/pyserve/cluster/trust/voucher"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/health"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// testFleet is a set of nodes that share health votes over gossip in virtual time, wired as in membership.
type testFleet struct {
	t       *testing.T
	network *gossiptest.Network
	issuer  ed25519.PrivateKey
	dead    atomic.Bool // all backends are down
	nodes   []*testNode
}

type testNode struct {
	name     string
	cluster  *cluster.Cluster
	prober   *health.Prober
	registry *upstream.Registry
	backends []*upstream.Backend // oldest first
	added    int

	mu   sync.Mutex                 // guards the fields below
	down map[*upstream.Backend]bool // the backends that are unhealthy on this node
	last time.Time                  // when the last backend became unhealthy
}

func newFleet(t *testing.T, nodes, backends int) *testFleet {
	f := &testFleet{
		t: t, network: gossiptest.NewNetwork(1), issuer: ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize)),
	}
	f.network.SetLatency(time.Millisecond)
	var names []string
	for i := range nodes {
		names = append(names, fmt.Sprint("n", i))
	}
	for i, name := range names {
		f.nodes = append(f.nodes, f.addNode(i, name))
	}
	for _, n := range f.nodes {
		n.prober.SetMembers(names)
		n.watch(t, backends)
	}
	return f
}

// addNode starts a node without backends.
func (f *testFleet) addNode(i int, name string) *testNode {
	n := &testNode{name: name, down: make(map[*upstream.Backend]bool)}
	n.prober = health.NewProber(health.Options{Self: name, Publish: func(message []byte) string {
		signed, err := n.cluster.Publish(cluster.TopicHealth, message)
		if err != nil {
			f.t.Error(err)
		}
		return signed
	}})
	n.registry = upstream.NewRegistry(upstream.Options{
		Added: n.prober.Watch, Removed: n.prober.Unwatch, Failed: n.prober.Failed, Changed: n.changed, DialContext: f.dial,
	})
	n.cluster = f.member(i, n)
	f.t.Cleanup(func() {
		n.registry.Close()
		n.prober.Close()
		if err := n.cluster.Stop(context.Background()); err != nil {
			f.t.Error(err)
		}
	})
	return n
}

func (f *testFleet) member(i int, n *testNode) *cluster.Cluster {
	address := func(i int) string { return fmt.Sprintf("10.0.0.%d:7946", i+1) } // up to 254
	transport, err := f.network.Listen(address(i))
	if err != nil {
		f.t.Fatal(err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		f.t.Fatal(err)
	}
	packed, err := voucher.KeyOf(key.Public())
	if err != nil {
		f.t.Fatal(err)
	}
	raw, err := voucher.Issue(f.issuer, "test", state.WireName(cluster.RoleNode, n.name), packed, time.Now().Add(24*time.Hour))
	if err != nil {
		f.t.Fatal(err)
	}
	c, err := cluster.New(cluster.Options{
		Name: n.name, Role: cluster.RoleNode, ClusterID: "test", Keys: [][]byte{bytes.Repeat([]byte{1}, 32)},
		Key: key, Issuers: [][]byte{f.issuer.Public().(ed25519.PublicKey)}, Voucher: raw, Transport: transport,
		Seeds: []string{address(0), address(1), address(2)}, State: n.prober.SyncMessages,
		Receive: func(message cluster.Message) {
			votes := health.Received{From: message.From.Name, Payload: message.Payload, Age: message.Age, Signed: message.Signed}
			_ = n.prober.Receive(votes) // fails at the end of the test, when the node has no backends
		},
	})
	if err != nil {
		f.t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		f.t.Fatal(err)
	}
	return c
}

func (f *testFleet) dial(context.Context, string, string) (net.Conn, error) {
	if f.dead.Load() {
		return nil, syscall.ECONNREFUSED
	}
	conn, other := net.Pipe()
	other.Close()
	return conn, nil
}

func (n *testNode) watch(t *testing.T, backends int) {
	check := &resourcev1.HealthCheck{
		Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_TCP, Interval: durationpb.New(5 * time.Second),
		Timeout: durationpb.New(2 * time.Second), UnhealthyThreshold: 3, HealthyThreshold: 2,
	}
	for range backends {
		spec := upstream.Spec{Host: fmt.Sprintf("10.1.%d.%d", n.added/250, n.added%250), Port: 80, Check: check}
		b, err := n.registry.Acquire(spec)
		if err != nil {
			t.Fatal(err)
		}
		n.backends, n.added = append(n.backends, b), n.added+1
	}
}

func (n *testNode) changed(b *upstream.Backend) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if b.Verdict().State == upstream.Unhealthy {
		n.down[b] = true
		n.last = time.Now()
	} else {
		delete(n.down, b)
	}
}

func (n *testNode) unhealthy() (int, time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.down), n.last
}

// dropped returns how many messages all nodes have lost, by reason.
func (f *testFleet) dropped() map[string]uint64 {
	sum := make(map[string]uint64)
	for _, n := range f.nodes {
		for reason, count := range n.cluster.Dropped() {
			if count > 0 {
				sum[reason] += count
			}
		}
	}
	return sum
}

// TestBackendFailuresReachAllNodes measures the time until every node knows that all backends have failed.
// The first 15 s are three failed probes, 5 s apart; the rest is gossip. BURST=10x100/0,10x1000/5 overrides
// the nodes, backends and packet loss percentage, as in `make bench-cluster`.
func TestBackendFailuresReachAllNodes(t *testing.T) {
	sizes := "5x100/0,10x200/10"
	if testing.Short() {
		sizes = "4x30/10"
	}
	for size := range strings.SplitSeq(cmp.Or(os.Getenv("BURST"), sizes), ",") {
		t.Run(size, func(t *testing.T) {
			var nodes, backends, loss int
			if _, err := fmt.Sscanf(size, "%dx%d/%d", &nodes, &backends, &loss); err != nil {
				t.Fatalf("BURST: %q is not NODESxBACKENDS/LOSS: %v", size, err)
			}
			gossiptest.Run(t, func(t *testing.T) { burst(t, nodes, backends, loss) })
		})
	}
}

// maxBurstTime bounds the time until the last node knows of the last failure: threshold × interval, some
// time for delivery, and 3 ms for each backend, because gossip carries about 300 failures a second.
func maxBurstTime(backends int) time.Duration {
	return 17*time.Second + time.Duration(backends)*3*time.Millisecond
}

func burst(t *testing.T, nodes, backends, loss int) {
	f := newFleet(t, nodes, backends)
	f.network.SetLoss(float64(loss) / 100)
	time.Sleep(2 * time.Minute)
	before := f.network.Traffic()
	time.Sleep(time.Minute)
	rest := f.network.Traffic().Since(before)
	f.dead.Store(true)
	killed, before := time.Now(), f.network.Traffic()
	var slowest time.Duration
	for _, n := range f.nodes {
		for down, _ := n.unhealthy(); down < backends; down, _ = n.unhealthy() {
			if time.Since(killed) > 2*time.Minute {
				t.Fatalf("%s knows of %d of %d failed backends after two minutes", n.name, down, backends)
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
	for _, n := range f.nodes {
		_, last := n.unhealthy()
		slowest = max(slowest, last.Sub(killed))
	}
	if limit := maxBurstTime(backends); slowest > limit {
		t.Errorf("the last node knows of all %d failed backends after %s, want at most %s", backends, slowest, limit)
	}
	within := f.network.Traffic().Since(before)
	seconds := time.Since(killed).Seconds()
	each := float64(nodes) * 1000
	t.Logf("%d backends that fail at once are unhealthy on all %d nodes within %s, at %d %% packet loss; each node "+
		"sends %.1f KB/s of packets "+
		"meanwhile, %.1f KB/s before, and %.1f KB/s in full exchanges; lost messages: %v", backends,
		nodes, slowest.Round(100*time.Millisecond), loss,
		float64(within.PacketBytes)/seconds/each, float64(rest.PacketBytes)/60/each, float64(rest.StreamBytes)/60/each,
		f.dropped())
}

// TestNodesShareTheProbesOfAChangingService adds a service, and then replaces 1% of its endpoints per second.
// SERVICE=30x10000 overrides the numbers of nodes and endpoints, as in `make bench-cluster`.
func TestNodesShareTheProbesOfAChangingService(t *testing.T) {
	var nodes, endpoints int
	if _, err := fmt.Sscanf(cmp.Or(os.Getenv("SERVICE"), "8x100"), "%dx%d", &nodes, &endpoints); err != nil {
		t.Fatalf("SERVICE is not NODESxENDPOINTS: %v", err)
	}
	gossiptest.Run(t, func(t *testing.T) {
		f := newFleet(t, nodes, 0)
		time.Sleep(20 * time.Second)
		for _, n := range f.nodes {
			n.watch(t, endpoints)
		}
		added := time.Now()
		for _, n := range f.nodes {
			for _, b := range n.backends {
				for b.Verdict().State != upstream.Healthy {
					if time.Since(added) > 3*time.Minute {
						t.Fatalf("%s has no verdict on %s after three minutes", n.name, b.Address())
					}
					time.Sleep(100 * time.Millisecond)
				}
			}
		}
		decided := time.Since(added)
		probes := func() (sum uint64) {
			for _, n := range f.nodes {
				sum += n.prober.Counters().Probes
			}
			return sum
		}
		const seconds = 15
		before, changes := probes(), endpoints/100
		for range seconds {
			for _, n := range f.nodes {
				for _, b := range n.backends[:changes] {
					b.Release()
				}
				n.backends = n.backends[changes:]
				n.watch(t, changes)
			}
			time.Sleep(time.Second)
		}
		got, ideal := int(probes()-before)/seconds/nodes, 3*(endpoints/5+changes)/nodes
		if got > 2*ideal {
			t.Errorf("a node sends %d probes per second, want about %d", got, ideal)
		}
		t.Logf("all %d nodes have verdicts on %d new endpoints within %s; with %d changes per second, each sends %d "+
			"probes per second", nodes, endpoints, decided, changes, got)
	})
}
