package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/cluster/testenv"
)

// TestOneClusterUnderEveryOrder randomly starts, kills and partitions three or five control nodes, sometimes
// wiping their disks. At most one cluster may exist at a time, and all must end up in it.
func TestOneClusterUnderEveryOrder(t *testing.T) {
	testenv.SkipIfRace(t, "it makes this simulation too slow")
	for seed := range uint64(200) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) { newWorld(t, seed).run() })
		})
	}
}

// TestThreeOfFiveAddressesFormOneCluster starts three to five control nodes that each see a different
// part of the network.
func TestThreeOfFiveAddressesFormOneCluster(t *testing.T) {
	testenv.SkipIfRace(t, "it makes this simulation too slow")
	for seed := range uint64(100) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				w := newWorld(t, 2*seed+1)
				w.expect = 3
				for range w.random.IntN(6) {
					w.cut[[2]int{w.random.IntN(5), w.random.IntN(5)}] = true
				}

				var running []*machine
				for _, i := range w.random.Perm(5)[:3+seed%3] {
					running = append(running, w.controls[i])
					w.start(w.controls[i])
					<-time.After(time.Duration(w.random.IntN(3000)) * time.Millisecond)
				}
				<-time.After(15 * time.Second)
				w.finish(running)
			})
		})
	}
}

// world is a network of simulated control nodes in one synctest bubble. mu is a channel so that waiting on it
// is durably blocking.
type world struct {
	t        *testing.T
	random   *rand.Rand // for the test's own goroutine
	latency  *rand.Rand // for the control nodes' goroutines; guarded by mu
	mu       chan struct{}
	controls []*machine
	expect   int
	cut      map[[2]int]bool
	clusters []*simulated
}

// simulated is a cluster. Votes belong to disks, so a control node that loses its disk loses its vote.
type simulated struct {
	voters map[int]int // disk by control node index
	used   bool        // contains user data
}

type machine struct {
	index     int
	bootstrap *Bootstrap // nil if the process has never run
	instance  string
	kill      context.CancelFunc
	done      chan struct{}
	open      bool // the process has opened its store
	disk      int
	cluster   *simulated // cluster on disk, or nil
	settled   bool       // stored on disk
}

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{
		t: t, random: rand.New(rand.NewPCG(seed, 1)), latency: rand.New(rand.NewPCG(seed, 2)),
		mu: make(chan struct{}, 1), cut: map[[2]int]bool{},
	}
	for i := range 3 + 2*int(seed%2) {
		w.controls = append(w.controls, &machine{index: i})
	}
	w.expect = len(w.controls)
	return w
}

func (w *world) locked(f func()) {
	w.mu <- struct{}{}
	defer func() { <-w.mu }()
	f()
}

func (w *world) run() {
	for _, i := range w.random.Perm(len(w.controls)) {
		if w.random.IntN(2) == 0 {
			time.Sleep(w.anyTime())
		}
		w.start(w.controls[i])
	}
	for range w.random.IntN(40) {
		time.Sleep(w.anyTime())
		m := w.controls[w.random.IntN(len(w.controls))]
		switch w.random.IntN(5) {
		case 0:
			w.locked(func() { w.cut[[2]int{m.index, w.random.IntN(len(w.controls))}] = true })
		case 1:
			w.locked(func() { clear(w.cut) })
		case 2:
			w.locked(func() {
				if m.open && w.random.IntN(4) == 0 && w.hasMajority(m) {
					m.cluster.used = true
				}
			})
		default:
			w.restart(m)
		}
	}
	w.finish(w.controls)
}

// finish ends the partitions, checks that the running control nodes form one cluster, and stops them.
func (w *world) finish(running []*machine) {
	w.locked(func() { clear(w.cut) })
	time.Sleep(3 * time.Minute)
	w.locked(func() {
		for _, m := range running {
			if m.cluster == nil || m.cluster != running[0].cluster || !w.isVoter(m) {
				w.t.Errorf("not one cluster:\n%s", w)
				break
			}
		}
	})
	for _, m := range running {
		m.kill()
		<-m.done
	}
}

// String describes the world for a failed test.
func (w *world) String() string {
	var out strings.Builder
	for _, m := range w.controls {
		if m.bootstrap == nil {
			continue
		}
		fmt.Fprintf(&out, "c%d: disk %d, cluster %d %+v, settled %t, open %t, state %d, waits: %s\n",
			m.index, m.disk, slices.Index(w.clusters, m.cluster), m.cluster, m.settled, m.open, m.bootstrap.State(), m.bootstrap.Waiting())
	}
	return out.String()
}

// anyTime returns a random delay: usually short, so that faults hit mid-protocol, and sometimes an hour.
func (w *world) anyTime() (d time.Duration) {
	w.locked(func() {
		if d = time.Duration(w.random.IntN(1500)) * time.Millisecond; w.random.IntN(100) == 0 {
			d = time.Hour
		}
	})
	return d
}

func (w *world) restart(m *machine) {
	m.kill()
	<-m.done
	w.locked(func() {
		m.open = false
		if w.random.IntN(2) == 0 && w.mayLose(m) {
			m.disk, m.cluster, m.settled = m.disk+1, nil, false
		}
	})
	if w.random.IntN(2) == 0 {
		time.Sleep(w.anyTime())
	}
	w.start(m)
}

// mayLose reports whether the cluster is unused or survives the loss of this disk. Otherwise an operator must
// intervene.
func (w *world) mayLose(m *machine) bool {
	if m.cluster == nil || !w.isVoter(m) {
		return true
	}
	if !m.cluster.used && !slices.ContainsFunc(w.controls,
		func(other *machine) bool { return other.cluster == m.cluster && other.settled }) && len(m.cluster.voters) < 3 {
		return true
	}
	left := 0
	for _, other := range w.controls {
		if other != m && other.cluster == m.cluster && w.isVoter(other) {
			left++
		}
	}
	return 2*left > len(m.cluster.voters)
}

func (w *world) isVoter(m *machine) bool {
	disk, ok := m.cluster.voters[m.index]
	return ok && disk == m.disk
}

// hasMajority reports whether m can reach a majority of its cluster's voters, including itself.
func (w *world) hasMajority(m *machine) bool {
	n := 0
	for _, other := range w.controls {
		if other.open && other.cluster == m.cluster && w.isVoter(other) && w.reaches(m, other) {
			n++
		}
	}
	return 2*n > len(m.cluster.voters)
}

// reaches reports whether m can connect to other now.
func (w *world) reaches(m, other *machine) bool {
	return m == other || !w.cut[[2]int{m.index, other.index}] && !w.cut[[2]int{other.index, m.index}]
}

func (w *world) start(m *machine) {
	ctx, kill := context.WithCancel(w.t.Context())
	w.locked(func() {
		m.instance, m.kill, m.done = fmt.Sprint(w.random.Uint64()), kill, make(chan struct{})
		m.bootstrap = New(Options{
			Name: fmt.Sprint("c", m.index), Instance: m.instance, Expect: w.expect, Logger: slog.New(slog.DiscardHandler),
			Peers: func(ctx context.Context) []Peer { return w.peers(ctx, m) },
		})
	})
	go func() {
		defer close(m.done)
		for ctx.Err() == nil {
			w.live(ctx, m, m.bootstrap)
		}
	}()
}

// live simulates package control's use of a Bootstrap, until ctx is done or the cluster is abandoned.
func (w *world) live(ctx context.Context, m *machine, b *Bootstrap) {
	if m.cluster == nil {
		b.SetState(Empty)
		create, err := b.Run(ctx, func(ctx context.Context, member Peer) error { return w.join(ctx, m, member) })
		if err != nil || create && backoff.Sleep(ctx, w.delay()) != nil {
			return
		}
		if create {
			w.locked(func() { w.create(m) })
		}
	} else {
		b.SetState(Joining)
	}
	if backoff.Sleep(ctx, w.delay()) != nil {
		return
	}
	w.locked(func() { m.open = true })
	for leaderless := 0; ; leaderless++ {
		w.locked(func() {
			if w.hasMajority(m) {
				m.cluster.voters[m.index] = m.disk
				leaderless = 0
			}
			m.settled = m.settled || m.cluster.used || len(m.cluster.voters) >= 3
			if m.settled || leaderless == 0 {
				b.SetState(Member)
			}
		})
		if !m.settled && leaderless >= 10 {
			b.SetState(Joining)
			if b.Abandoned(ctx) {
				w.locked(func() {
					if m.cluster.used {
						w.t.Errorf("c%d leaves a cluster that was used", m.index)
					}
					m.open, m.cluster, m.disk = false, nil, m.disk+1
				})
				return
			}
		}
		if backoff.Sleep(ctx, time.Second) != nil {
			return
		}
	}
}

func (w *world) create(m *machine) {
	for _, other := range w.controls {
		if other.cluster != nil {
			w.t.Errorf("c%d creates a cluster while c%d has one:\n%s", m.index, other.index, w)
		}
	}
	m.cluster = &simulated{voters: map[int]int{m.index: m.disk}}
	w.clusters = append(w.clusters, m.cluster)
}

func (w *world) delay() (d time.Duration) {
	w.locked(func() { d = time.Duration(w.latency.IntN(900)) * time.Millisecond })
	return d
}

var errTimeout = errors.New("timeout")

func (w *world) peers(ctx context.Context, from *machine) []Peer {
	out := make([]Peer, len(w.controls))
	done := make(chan struct{})
	for i, m := range w.controls {
		there, back := w.delay(), w.delay()
		go func() {
			defer func() { done <- struct{}{} }()
			out[i] = Peer{Address: fmt.Sprint("address of c", i), Err: errTimeout}
			if backoff.Sleep(ctx, there) != nil {
				return
			}
			var p *Peer
			w.locked(func() { p = w.stateOf(m, from) })
			if p != nil && backoff.Sleep(ctx, back) == nil {
				out[i] = *p
			}
		}()
	}
	for range w.controls {
		<-done
	}
	return out
}

// stateOf returns m's response, or nil.
func (w *world) stateOf(m, from *machine) *Peer {
	if m.bootstrap == nil || !w.reaches(from, m) {
		return nil
	}
	select {
	case <-m.done: // killed
		return nil
	default:
	}
	p := &Peer{Name: fmt.Sprint("c", m.index), Instance: m.instance, State: m.bootstrap.State(), Creator: m.bootstrap.Creator()}
	if m.open {
		p.CAHash = []byte(fmt.Sprint(slices.Index(w.clusters, m.cluster)))
	}
	return p
}

func (w *world) join(ctx context.Context, m *machine, member Peer) (err error) {
	if backoff.Sleep(ctx, w.delay()) != nil {
		return errTimeout
	}
	var admittedTo *simulated
	w.locked(func() {
		for _, other := range w.controls {
			if fmt.Sprint("c", other.index) == member.Name && other.open && w.reaches(m, other) && w.hasMajority(other) {
				admittedTo = other.cluster
				delete(admittedTo.voters, m.index) // replaces the control node with the same name
			}
		}
	})
	lost := w.delay() < 200*time.Millisecond
	if admittedTo == nil || lost || backoff.Sleep(ctx, w.delay()) != nil {
		return errTimeout
	}
	w.locked(func() { m.cluster = admittedTo })
	return nil
}

func TestDecide(t *testing.T) {
	empty := func(name string) Peer {
		return Peer{Address: name + ":7400", Name: name, Instance: "i-" + name, State: Empty}
	}
	member := func(name, cluster string) Peer {
		return Peer{Address: name + ":7400", Name: name, Instance: "i-" + name, State: Member, CAHash: []byte(cluster)}
	}
	joining := Peer{Address: "c1:7400", Name: "c1", Instance: "i-c1", State: Joining}
	for name, tt := range map[string]struct {
		own    State
		peers  []Peer
		want   action
		reason string
	}{
		"all are empty, and this is the first name": {Empty, []Peer{empty("c0"), empty("c1"), empty("c2")}, createCluster, ""},
		"its own name does not resolve yet": {Empty,
			[]Peer{{Address: "c0:7400", Err: errTimeout}, empty("c1"), empty("c2")}, wait, "c0:7400"},
		"one is missing": {Empty,
			[]Peer{empty("c0"), empty("c1"), {Address: "c2:7400", Err: errTimeout}}, wait, "c2:7400"},
		"too few addresses": {Empty, []Peer{empty("c0"), empty("c1")}, wait, "--bootstrap-expect is 3"},
		"several addresses of one control": {Empty, []Peer{empty("c0"), empty("c1"), empty("c1")},
			wait, "reaches 2 control nodes"},
		"another name comes first": {Empty, []Peer{empty("c0"), empty("b"), empty("c2")}, wait, "b will create"},
		"one member is enough": {Empty,
			[]Peer{{Err: errTimeout}, member("c1", "x"), {Err: errTimeout}}, joinCluster, ""},
		"a member that cannot admit yet": {Empty,
			[]Peer{empty("c0"), {Name: "c1", Instance: "i", State: Member}, empty("c2")}, wait, "still starting"},
		"members of two clusters": {Empty, []Peer{member("c1", "x"), member("c2", "y")}, wait, "two clusters"},
		"two controls with one name": {Empty,
			[]Peer{empty("c0"), {Name: "c0", Instance: "other", State: Empty}, empty("c2")}, wait, "a unique --name"},
		"another control joins":                            {Empty, []Peer{empty("c0"), joining, empty("c2")}, wait, "about to leave"},
		"the cluster that it was joining is gone":          {Joining, []Peer{empty("c0"), joining, empty("c2")}, abandonJoin, ""},
		"the cluster that it was joining may be elsewhere": {Joining, []Peer{empty("c0"), joining, {Err: errTimeout}}, wait, "timeout"},
	} {
		t.Run(name, func(t *testing.T) {
			b := New(Options{Name: "c0", Instance: "i-c0", Expect: 3})
			b.SetState(tt.own)
			if got := b.decide(tt.peers); got.action != tt.want || !strings.Contains(got.reason, tt.reason) {
				t.Errorf("got %+v, want action %d with %q", got, tt.want, tt.reason)
			}
		})
	}
}

func TestControlWithJoinTokenDoesNotBootstrap(t *testing.T) {
	b := New(Options{Name: "c0", Instance: "0", Expect: 1, JoinOnly: true})
	b.SetState(Empty)
	if d := b.decide(nil); d.action != wait || !strings.Contains(d.reason, "issued by an existing cluster") {
		t.Errorf("got %+v", d)
	}
}

func TestTwoRoundsMustShowTheSameProcesses(t *testing.T) {
	rounds := [][]Peer{
		{{Name: "c0", Instance: "0", State: Empty}, {Name: "c1", Instance: "1", State: Empty}},
		{{Name: "c0", Instance: "0", State: Empty}, {Name: "c1", Instance: "restarted", State: Empty}},
	}
	b := New(Options{Name: "c0", Instance: "0", Expect: 2, Peers: func(context.Context) []Peer {
		next := rounds[0]
		rounds = slices.Delete(rounds, 0, 1)
		return next
	}})
	if d := b.next(t.Context()); d.action != wait {
		t.Errorf("got %+v, want to wait", d)
	}
}
