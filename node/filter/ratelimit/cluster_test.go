package ratelimit

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	// latency is the one-way latency of a call; callTimeout is the caller's timeout.
	latency     = time.Millisecond
	callTimeout = 3 * SyncInterval
	// gossipDelay is the time until the first node learns of a death by gossip. The last node takes twice as
	// long.
	gossipDelay = 5 * time.Second
)

// cluster simulates nodes in 1 ms steps of virtual time. They exchange quota as in package node.
type cluster struct {
	rate   Rate
	nodes  []*simNode
	now    time.Duration
	random *rand.Rand
	events []event
	key    uint64
	passed []int // requests allowed in each millisecond, on all nodes
	wanted []int
}

// simNode is a node with its own view of the members.
type simNode struct {
	name        string
	shared      *Shared
	owners      *Owners
	syncs       int
	calling     map[string]bool
	dead        bool
	cannotReach string // name of an unreachable node
	silent      bool   // when dead, calls to it time out instead of being refused
	greedy      bool   // always requests the maximum
	phase       time.Duration
	passed      int
}

type event struct {
	at time.Duration
	do func()
}

func newCluster(n int, r Rate) *cluster {
	c := &cluster{rate: r, random: rand.New(rand.NewPCG(1, 2)), key: 0x9e3779b97f4a7c15}
	for i := range n {
		c.add(fmt.Sprintf("n%d", i+1))
	}
	for _, m := range c.nodes {
		m.setMembers(c.names())
	}
	return c
}

// makeOwner picks a key that name owns.
func (c *cluster) makeOwner(name string) *simNode {
	for ; c.nodes[0].owners.Owner(c.key) != name; c.key++ {
	}
	return c.node(name)
}

func (c *cluster) add(name string) *simNode {
	m := &simNode{name: name, shared: NewShared(1, c.rate), owners: NewOwners(name), calling: map[string]bool{},
		phase: time.Duration(c.random.IntN(int(SyncInterval/time.Millisecond))) * time.Millisecond}
	c.nodes = append(c.nodes, m)
	return m
}

func (m *simNode) setMembers(names []string) {
	m.owners.SetMembers(names)
	m.shared.SetNodes(m.owners.Count())
}

func (c *cluster) names() (names []string) {
	for _, m := range c.nodes {
		if !m.dead {
			names = append(names, m.name)
		}
	}
	return names
}

func (c *cluster) node(name string) *simNode {
	return c.nodes[slices.IndexFunc(c.nodes, func(m *simNode) bool { return m.name == name })]
}

// gossip informs every live node of the live members: the first after the given time, the last after twice that.
func (c *cluster) gossip(after time.Duration) {
	names := c.names()
	for i, m := range c.nodes {
		c.after(after+after*time.Duration(i)/time.Duration(len(c.nodes)), func() { m.setMembers(names) })
	}
}

func (c *cluster) after(d time.Duration, do func()) {
	c.events = append(c.events, event{c.now + d, do})
}

// run sends offered requests per second at random times, split among the nodes by weight. Live nodes share
// the traffic of dead nodes.
func (c *cluster) run(lasts time.Duration, offered float64, weights ...float64) {
	for end := c.now + lasts; c.now < end; c.now += time.Millisecond {
		c.runEvents()
		passed, wanted := 0, 0
		for i, m := range c.nodes {
			if m.dead {
				continue
			}
			for range c.poisson(offered / 1000 * c.weight(i, weights)) {
				wanted++
				if _, ok := m.shared.Allow(c.key, c.now); ok {
					passed++
					m.passed++
				}
			}
			if c.now%SyncInterval == m.phase {
				c.sync(m)
			}
		}
		c.passed, c.wanted = append(c.passed, passed), append(c.wanted, wanted)
	}
}

func (c *cluster) weight(i int, weights []float64) float64 {
	living, dead := 0, 0.0
	for j, m := range c.nodes {
		switch {
		case !m.dead:
			living++
		case j < len(weights):
			dead += weights[j]
		}
	}
	part := dead / float64(living)
	if i < len(weights) {
		part += weights[i]
	}
	return part
}

func (c *cluster) poisson(mean float64) (n int) {
	for left := mean - c.random.ExpFloat64(); left > 0; left -= c.random.ExpFloat64() {
		n++
	}
	return n
}

func (c *cluster) runEvents() {
	due := c.events
	c.events = nil
	for _, p := range due {
		if p.at > c.now {
			c.events = append(c.events, p)
			continue
		}
		p.do()
	}
}

func (c *cluster) sync(m *simNode) {
	m.syncs++
	for _, a := range m.shared.Requests(c.now, nil) {
		if m.greedy {
			a.Want = 1 << 31
		}
		c.call(m, m.owners.Owner(a.Key), &a)
	}
	for _, name := range m.owners.Suspects(m.syncs%10 == 0) {
		c.call(m, name, nil)
	}
}

// call sends a quota request to its owner. With a nil request it only tests whether the owner is reachable.
func (c *cluster) call(m *simNode, name string, a *QuotaRequest) {
	owner := c.node(name)
	switch {
	case owner == m:
		m.allocate(a, owner, c.now)
		return
	case m.calling[name]:
		if a != nil {
			m.shared.Deferred(*a)
		}
		return
	}
	m.calling[name] = true
	under := 2 * latency
	if owner.silent {
		under = callTimeout
	}
	c.after(latency, func() {
		answered := !owner.dead && m.cannotReach != name
		var grant Grant
		var lent bool
		if answered && a != nil && owner.owners.Owns(a.Key) {
			grant, lent = owner.shared.Allocate(newCandidate(m.name).hash, *a, c.now)
		}
		c.after(under-latency, func() {
			delete(m.calling, name)
			m.owners.SetReachable(name, answered)
			switch {
			case a == nil:
			case lent:
				m.shared.Granted(*a, grant, c.now)
			default:
				m.shared.Failed(*a)
			}
		})
	})
}

func (m *simNode) allocate(a *QuotaRequest, owner *simNode, now time.Duration) {
	if g, ok := owner.shared.Allocate(newCandidate(m.name).hash, *a, now); ok {
		m.shared.Granted(*a, g, now)
	} else {
		m.shared.Failed(*a)
	}
}

// deviation returns the percentage by which the allowed requests in a period differ from the limit, or from
// the offered load if that is lower.
func (c *cluster) deviation(from, to time.Duration) float64 {
	passed, wanted := 0, 0
	for ms := from / time.Millisecond; ms < to/time.Millisecond; ms++ {
		passed, wanted = passed+c.passed[ms], wanted+c.wanted[ms]
	}
	should := min(float64(wanted), (to-from).Seconds()/c.rate.Per.Seconds()*float64(c.rate.Requests))
	return 100 * (float64(passed)/should - 1)
}

var traffics = []struct {
	name    string
	weights []float64
}{
	{"even", []float64{.25, .25, .25, .25}}, {"90/10", []float64{.9, .1, 0, 0}}, {"one node", []float64{1, 0, 0, 0}},
}

// deviations holds percentages for the steady state, and for the first two seconds after an event at the
// key's owner.
type deviations struct{ steady, killed, killedNext, silent, silentNext, joined float64 }

func simulate(rate Rate, offered float64, weights []float64) (s deviations) {
	death := func(vanishes bool) (first, second float64) {
		c := newCluster(4, rate)
		owner := c.makeOwner("n4") // not the node with all of the traffic
		c.run(12*time.Second, offered, weights...)
		s.steady = c.deviation(4*time.Second, c.now)
		owner.dead, owner.silent = true, vanishes
		died := c.now
		c.gossip(gossipDelay)
		c.run(3*gossipDelay, offered, weights...)
		first, second = c.deviation(died, died+time.Second), c.deviation(died+time.Second, died+2*time.Second)
		born := c.now
		c.addOwner()
		c.run(3*time.Second, offered, weights...)
		s.joined = c.deviation(born, born+time.Second)
		return first, second
	}
	s.silent, s.silentNext = death(true)
	s.killed, s.killedNext = death(false)
	return s
}

// addOwner adds a node that takes over the key. It knows the other nodes at once; they learn of it later.
func (c *cluster) addOwner() {
	for i := 5; ; i++ {
		name := fmt.Sprintf("n%d", i)
		l := NewOwners(name)
		l.SetMembers(c.names())
		if l.Owner(c.key) != name {
			continue
		}
		c.add(name).setMembers(c.names())
		c.gossip(100 * time.Millisecond)
		return
	}
}

func TestClusterKeepsToTheLimit(t *testing.T) {
	var table strings.Builder
	for _, burst := range []uint32{100, 1000} {
		rate := Rate{Requests: 1000, Per: time.Second, Burst: burst}
		fmt.Fprintf(&table, "limit 1000/s, burst %d, 4 nodes; deviation from the limit in %%\n%-10s %8s %8s %8s %8s %9s %9s %8s\n",
			burst, "traffic", "offered",
			"steady", "killed", "+1 s", "silent", "+1 s", "joined")
		for _, traffic := range traffics {
			for _, offered := range []float64{800, 2000, 10_000} {
				s := simulate(rate, offered, traffic.weights)
				fmt.Fprintf(&table, "%-10s %8.0f %+8.1f %+8.1f %+8.1f %+9.1f %+9.1f %+8.1f\n",
					traffic.name, offered, s.steady, s.killed, s.killedNext,
					s.silent, s.silentNext, s.joined)
				if s.steady > 5 || s.steady < -5 {
					t.Errorf("%s, %.0f offered, burst %d: deviation of %.1f %% in steady operation", traffic.name, offered, burst, s.steady)
				}
				for what, off := range map[string]float64{"death": s.killed, "death + 1 s": s.killedNext, "silent death": s.silent,
					"silent death + 1 s": s.silentNext, "joining": s.joined} {
					if off > 20 || off < -20 {
						t.Errorf("%s, %.0f offered, burst %d: deviation of %.1f %% after the owner's %s",
							traffic.name, offered, burst, off, what)
					}
				}
			}
		}
	}
	t.Log("\n" + table.String())
}

func TestGreedyNodeGetsOnlyItsFairShare(t *testing.T) {
	c := newCluster(4, Rate{Requests: 1000, Per: time.Second, Burst: 100})
	c.makeOwner("n4")
	c.nodes[0].greedy = true
	c.run(2*time.Second, 4000, .25, .25, .25, .25)
	before := make([]int, len(c.nodes))
	for i, m := range c.nodes {
		before[i] = m.passed
	}
	c.run(10*time.Second, 4000, .25, .25, .25, .25)
	for i, m := range c.nodes {
		t.Logf("%s: %d of 10,000 in 10 s", m.name, m.passed-before[i])
		if n := m.passed - before[i]; n < 2000 || n > 3000 {
			t.Errorf("%s allows %d, want about 2,500", m.name, n)
		}
	}
	if off := c.deviation(2*time.Second, c.now); off > 5 {
		t.Errorf("all nodes together allow %.1f %% too much", off)
	}
}

// A busy node gets only the quota that the other nodes do not need.
func TestBusyNodeDoesNotStarveOthers(t *testing.T) {
	c := newCluster(4, Rate{Requests: 1000, Per: time.Second, Burst: 100})
	c.run(12*time.Second, 3000, .97, .01, .01, .01)
	passed := c.nodes[1].passed + c.nodes[2].passed + c.nodes[3].passed
	if wanted := 12 * 90; passed < wanted*8/10 {
		t.Errorf("three nodes with little traffic allow %d of about %d requests", passed, wanted)
	}
}

// A slow client that moves to another node does not lose the quota reserved for the first.
func TestSlowClientGetsItsWholeRateAcrossNodes(t *testing.T) {
	c := newCluster(3, Rate{Requests: 60, Per: time.Hour, Burst: 60})
	ask := func(node int) bool {
		_, ok := c.nodes[node%3].shared.Allow(c.key, c.now)
		c.run(10*time.Second, 0)
		return ok
	}
	passed := 0
	for i := range 90 { // in 15 minutes, which yield 15 new requests
		if ask(i * i) {
			passed++
		}
	}
	if passed < 71 || passed > 76 { // without a grant, a node leaves two to the others
		t.Errorf("%d allowed, want about 75", passed)
	}
	for i := range 30 {
		ask(i)
	}
	passed = 0
	for i := range 180 { // with the burst used up
		if ask(i) {
			passed++
		}
	}
	if passed < 26 || passed > 31 {
		t.Errorf("%d allowed in half an hour, want about 30", passed)
	}
}

// The remaining burst is allowed on any node, whether or not it has seen the key.
func TestBurstIsAllowedOnAnyNode(t *testing.T) {
	c := newCluster(3, Rate{Requests: 60, Per: time.Hour, Burst: 60})
	burst := func(node, n int) (passed int) {
		for range n {
			if _, ok := c.nodes[node].shared.Allow(c.key, c.now); ok {
				passed++
			}
		}
		return passed
	}
	if n := burst(0, 1); n != 1 {
		t.Fatal("the first request is rejected")
	}
	c.run(100*time.Millisecond, 0)
	if n := burst(0, 30); n != 30 {
		t.Errorf("%d of 30 allowed with a grant", n)
	}
	c.run(2*time.Second, 0)
	if n := burst(0, 8); n != 8 {
		t.Errorf("%d of 8 allowed after a pause, with 29 left", n)
	}
	if n := burst(1, 20); n != 20 {
		t.Errorf("%d of 20 allowed on a node that does not know the key", n)
	}
	c.run(time.Second, 0)
	if n := burst(0, 30) + burst(1, 30); n > 7 { // a third of what was left at the first node's last grant
		t.Errorf("%d more allowed although the burst is used up", n)
	}
}

// The nodes report the earlier usage to a key's new owner.
func TestUsageSurvivesTheOwner(t *testing.T) {
	c := newCluster(3, Rate{Requests: 60, Per: time.Hour, Burst: 60})
	owner := c.makeOwner("n3")
	for range 10 {
		for range 10 {
			c.nodes[0].shared.Allow(c.key, c.now)
		}
		c.run(100*time.Millisecond, 0)
	}
	owner.dead = true
	passed := 0
	for range 20 {
		if _, ok := c.nodes[0].shared.Allow(c.key, c.now); ok {
			passed++
		}
		c.run(100*time.Millisecond, 0)
	}
	if passed > 1 {
		t.Errorf("%d allowed after the owner's death, with none left", passed)
	}
	if c.nodes[0].owners.Owner(c.key) == "n3" {
		t.Error("the dead node still owns the key")
	}
}

func TestNodesThatDisagreeOnTheOwnerDoNotAllocateTwice(t *testing.T) {
	c := newCluster(3, Rate{Requests: 1000, Per: time.Second, Burst: 200})
	c.nodes[0].cannotReach = "n3"
	two := NewOwners("n1")
	two.SetMembers([]string{"n2"})
	for c.makeOwner("n3"); two.Owner(c.key) != "n2"; c.makeOwner("n3") { // or n1 would own the key in its own view
		c.key++
	}
	c.run(5*time.Second, 6000, .34, .33, .33)
	if off := c.deviation(time.Second, c.now); off > 35 { // n1 allows its share; the other nodes have the whole rate
		t.Errorf("%.1f %% too many allowed", off)
	}
}

func TestSingleNodeAllowsTheWholeRate(t *testing.T) {
	rate := Rate{Requests: 100, Per: time.Second, Burst: 50}
	c := newCluster(1, rate)
	twin, passed, want := New(rate), 0, 0
	for range 4000 {
		c.run(time.Millisecond, 0)
		if c.random.IntN(5) == 0 {
			for range c.random.IntN(4) {
				if _, ok := c.nodes[0].shared.Allow(c.key, c.now); ok {
					passed++
				}
				if _, ok := twin.Allow(1, c.now); ok {
					want++
				}
			}
		}
	}
	if passed < want-10 || passed > want+10 {
		t.Errorf("%d allowed, and %d by a Limiter", passed, want)
	}
}
