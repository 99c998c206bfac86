package api

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/replication"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// TestFaultsLoseNothing stops control nodes, starts them at each other's addresses, replaces their
// machines and cuts links in one direction, while an operator applies configs and revokes contexts.
// PYSERVE_FAULT_SEEDS sets the number of seeds.
func TestFaultsLoseNothing(t *testing.T) {
	t.Parallel()
	seeds := 12
	if testing.Short() {
		seeds = 3
	}
	if text := os.Getenv("PYSERVE_FAULT_SEEDS"); text != "" {
		var err error
		if seeds, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
	}

	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			t.Parallel()
			testenv.Bubble(t, func(t *testing.T) {
				w := newFaultWorld(t, seed)
				for range 14 {
					w.fault()
					pause(time.Duration(w.IntN(1500)) * time.Millisecond)
					w.write()
				}
				w.checkWithCuts()
				w.heal()
				w.checkWrites()
			})
		})
	}
}

func pause(d time.Duration) { <-time.After(d) }

// faultWorld is a cluster of three control machines and two nodes.
type faultWorld struct {
	*rand.Rand
	t     *testing.T
	hosts []string // one more than the machines
	nodes []*fleettest.Node
	cuts  []func()

	newcomer  bool              // a machine has been replaced under a new name
	revisions map[uint64]string // confirmed digests
	contexts  []func(*site) *grpc.ClientConn
	revoked   []int // confirmed indexes of contexts
	writes    int

	mu       sync.Mutex // guards the writes to the fields below, and the reads of other goroutines
	machines [3]*member
	stopped  [3]bool
}

func newFaultWorld(t *testing.T, seed uint64) *faultWorld {
	w := &faultWorld{t: t, Rand: rand.New(rand.NewPCG(seed, 0)), revisions: map[uint64]string{}}
	c1, c2, c3 := newCluster(t, w.withGossip)
	w.mu.Lock()
	w.machines = [3]*member{c1, c2, c3}
	w.mu.Unlock()
	w.hosts = []string{c1.host, c2.host, c3.host, c1.network.newHost()}

	for i := range 4 {
		w.contexts = append(w.contexts, c1.issue(t, fmt.Sprint("user", i), identity.RoleViewer))
	}
	for i, name := range []string{"n1", "n2"} {
		n := &fleettest.Node{Name: name}
		w.nodes = append(w.nodes, n)
		c1.roam(t, n, func() string {
			i++
			return w.hosts[i%len(w.hosts)] + ":7400"
		})
	}
	pause(time.Second)
	return w
}

// withGossip tells a control node the addresses of the running ones.
func (w *faultWorld) withGossip(o *control.Options) {
	o.Controls = func() (seen []replication.Member) {
		for _, m := range w.running() {
			seen = append(seen, replication.Member{Name: m.name, Endpoint: m.address, State: "alive"})
		}
		return seen
	}
}

func (w *faultWorld) running() (members []*member) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, m := range w.machines {
		if m != nil && !w.stopped[i] {
			members = append(members, m)
		}
	}
	return members
}

func (w *faultWorld) leader() *member {
	for _, m := range w.running() {
		if m.control.Leadership.IsLeader() {
			return m
		}
	}
	return nil
}

func (w *faultWorld) fault() {
	i := w.IntN(3)
	switch n := w.IntN(10); {
	case w.stopped[i]:
		w.start(i, w.machines[i].dir, w.machines[i].name, nil)
	case n < 6:
		w.stop(i)
	case n < 8:
		from, to := w.machines[i], w.machines[(i+1+w.IntN(2))%3]
		target := []string{to.host, to.raft, to.address}[w.IntN(3)]
		w.t.Logf("cut %s from %s", from.host, target)
		w.cuts = append(w.cuts, from.network.Block(from.host, target))
	case n < 9:
		w.mend()
	default:
		w.replace(i)
	}
}

func (w *faultWorld) stop(i int) {
	w.t.Logf("stop %s", w.machines[i].name)
	w.mu.Lock()
	w.stopped[i] = true
	w.mu.Unlock()
	w.machines[i].stop()
}

// start starts a control node at any free address.
func (w *faultWorld) start(i int, dir, name string, joins *member) {
	free := slices.DeleteFunc(slices.Clone(w.hosts), func(host string) bool {
		return slices.ContainsFunc(w.running(), func(m *member) bool { return m.host == host })
	})
	host := free[w.IntN(len(free))]
	w.t.Logf("start %s at %s", name, host)
	m, err := startMemberAt(w.t, host, dir, name, joins, "", w.withGossip)
	if err != nil {
		w.t.Fatalf("start %s: %v", name, err)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.machines[i], w.stopped[i] = m, false
}

// replace destroys a machine once the others can do without it. The first newcomer gets a new name,
// so that the lost machine remains a voter.
func (w *faultWorld) replace(i int) {
	if w.newcomer {
		return
	}
	w.heal()
	w.stop(i)

	name := w.machines[i].name
	if w.newcomer = w.IntN(2) == 0; w.newcomer {
		name = "new"
	}
	w.start(i, w.t.TempDir(), name, awaitLeader(w.t, w.running()...))
}

func (w *faultWorld) mend() {
	w.t.Log("mend all links")
	for _, unblock := range w.cuts {
		unblock()
	}
	w.cuts = nil
}

func (w *faultWorld) startAll() {
	for i, m := range w.machines {
		if w.stopped[i] {
			w.start(i, m.dir, m.name, nil)
		}
	}
}

// heal ends all faults, and waits until all machines vote.
func (w *faultWorld) heal() {
	w.mend()
	w.startAll()
	testenv.Poll(w.t, 2*time.Minute, 200*time.Millisecond, "all machines vote", func() string {
		leader := w.leader()
		if leader == nil {
			return "no leader"
		}
		rows := leader.control.Status.Controls()
		for _, m := range w.machines {
			if !slices.ContainsFunc(rows, func(c *operatorv1.ControlSummary) bool {
				return c.GetAddress() == m.address && c.GetName() == m.name && c.GetVoter() &&
					c.GetReachable() && c.GetLag() == 0 && c.GetFault() == ""
			}) {
				return fmt.Sprint(rows)
			}
		}
		return ""
	})
}

// write makes one change through any control node, and records it if it is confirmed.
func (w *faultWorld) write() {
	if w.leader() == nil {
		return
	}
	running := w.running()
	m := running[w.IntN(len(running))]
	conn := m.operator(w.t)
	defer conn.Close()

	if i := w.IntN(3 * len(w.contexts)); i < len(w.contexts) {
		request := &operatorv1.RevokeContextRequest{Name: fmt.Sprint("user", i)}
		_, err := operatorv1.NewAccessClient(conn).RevokeContext(deadline(w.t), request)
		if w.t.Logf("revoke user%d at %s: %v", i, m.name, err); err == nil {
			w.revoked = append(w.revoked, i)
		}
		return
	}

	w.writes++
	result, err := applyPath(w.t, operatorv1.NewOperatorClient(conn), fmt.Sprint("/", w.writes))
	w.t.Logf("apply at %s: %v revision %d, %v", m.name, result.GetOutcome(), result.GetRevision(), err)
	switch result.GetOutcome() {
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE:
		if _, taken := w.revisions[result.GetRevision()]; taken {
			w.t.Fatalf("revision %d was confirmed twice", result.GetRevision())
		}
		w.revisions[result.GetRevision()] = result.GetDigest()
	}
}

// checkWithCuts checks that the leader, if the cuts allow one, reports each node that is behind.
func (w *faultWorld) checkWithCuts() {
	w.startAll()
	testenv.Poll(w.t, time.Minute, 200*time.Millisecond, "nodes are current or named", func() string {
		leader := w.leader()
		if leader == nil {
			return ""
		}
		findings := leader.control.Problems(w.t.Context(), nil)
		for _, n := range w.nodes {
			named := slices.ContainsFunc(findings, func(f *operatorv1.Finding) bool { return f.GetSubject() == n.Name })
			if !named && n.Applied().GetRevision() != leader.control.Status.Nodes().GetRevision() {
				return fmt.Sprintf("%s serves %v; problems: %v", n.Name, n.Applied(), findings)
			}
		}
		return ""
	})
}

// checkWrites checks that every control node has the confirmed changes, and every node the last one.
func (w *faultWorld) checkWrites() {
	testenv.Poll(w.t, time.Minute, 200*time.Millisecond, "nothing is lost", func() string {
		for _, m := range w.machines {
			stored := map[uint64]string{}
			for _, r := range m.control.Revisions.List(0) {
				stored[r.GetRevision()] = r.GetDigest()
			}
			for revision, digest := range w.revisions {
				if stored[revision] != digest {
					return fmt.Sprintf("%s lacks the confirmed revision %d", m.name, revision)
				}
			}

			for _, i := range w.revoked {
				if err := listControls(w.t, w.contexts[i](m.site)); status.Code(err) != codes.Unauthenticated {
					return fmt.Sprintf("%s responds to the revoked user%d with %v", m.name, i, err)
				}
			}
			for _, n := range w.nodes {
				if got, want := n.Applied().GetRevision(), m.control.Status.Nodes().GetRevision(); got != want {
					return fmt.Sprintf("%s serves revision %d, and %s has %d", n.Name, got, m.name, want)
				}
			}
		}
		return ""
	})
	w.t.Logf("confirmed: %d revisions, %d revocations", len(w.revisions), len(w.revoked))
}
