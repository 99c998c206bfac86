package health

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/vote"
)

func TestProbesOfABackendDoNotGrowWithTheNodes(t *testing.T) {
	for _, n := range []int{1, 3, 10, 30, 100} {
		inFleet(t, uint64(n), n, []string{backend}, func(fl *fleet) {
			wait(20 * time.Second)
			begin := time.Now()
			wait(50 * time.Second)
			all, by := fl.probes(backend, begin)
			probers := min(n, vote.Probers)
			t.Logf("%3d nodes: %.2f probes a second at one backend, by %d nodes", n, float64(all)/50, len(by))
			if want := 10 * probers; all < want-2*probers || all > want+2*probers || len(by) != probers {
				t.Errorf("%d nodes: %d probes in ten intervals, by %d nodes; want %d, by %d", n, all, len(by), want, probers)
			}
			fl.all("in peace", upstream.Healthy)
		})
	}
}

func TestProbesOfABackendAreEvenlySpaced(t *testing.T) {
	inFleet(t, 1, 10, []string{backend}, func(fl *fleet) {
		wait(time.Minute)
		begin := time.Now()
		wait(time.Minute)
		fl.mu.Lock()
		defer fl.mu.Unlock()
		for i := range fl.dials {
			if i == 0 || fl.dials[i-1].at.Before(begin) {
				continue
			}
			if gap := fl.dials[i].at.Sub(fl.dials[i-1].at); gap < 1100*time.Millisecond || gap > 2200*time.Millisecond {
				t.Errorf("a probe comes %v after the last, want about a third of 5 s", gap)
			}
		}
	})
}

func TestAllNodesDetectAKilledBackendInTime(t *testing.T) {
	const limit = 3*5*time.Second + time.Second // threshold × interval + 1 s
	for n, rounds := range map[int]int{2: 8, 3: 8, 10: 8, 100: 2} {
		inFleet(t, uint64(n), n, []string{backend}, func(fl *fleet) {
			var last time.Duration
			for round := range rounds {
				wait(30*time.Second + time.Duration(round)*700*time.Millisecond)
				fl.all("before", upstream.Healthy)
				killed := time.Now()
				fl.network(nowhere)
				wait(limit)
				fl.all("after a death", upstream.Unhealthy)
				for _, downs := range fl.downs() {
					for _, at := range downs {
						last = max(last, at.Sub(killed))
					}
				}
				fl.network(everywhere)
			}
			t.Logf("%3d nodes: the last of them stops within %v of a death", n, last.Round(time.Millisecond))
		})
	}
}

// Each prober in turn, and then a node that does not probe, cannot reach the backend.
func TestNodeThatCannotReachABackendAloneStopsUsingIt(t *testing.T) {
	inFleet(t, 1, 10, []string{backend}, func(fl *fleet) {
		wait(time.Minute)
		for _, cut := range fl.rank()[:3] {
			fl.network(func(node, _ string) bool { return node != cut })
			wait(2 * time.Minute)
			if downs := fl.downs(); len(downs) != 1 || len(downs[cut]) != 1 {
				t.Errorf("unhealthy at %v, want once at %s only", downs, cut)
			}

			fl.network(everywhere)
			wait(time.Minute)
			fl.all("after the repair", upstream.Healthy)
		}
	})
}

func TestLocalAddressesAreNotVotedOn(t *testing.T) {
	for _, address := range []string{"127.0.0.1", "::1", "169.254.0.7", "fe80::1"} {
		inFleet(t, 1, 5, []string{address}, func(fl *fleet) {
			wait(time.Minute)
			fl.network(func(node, _ string) bool { return node == "n0" })
			wait(time.Minute)
			if downs := fl.downs(); len(downs) != 4 || downs["n0"] != nil {
				t.Errorf("%s is unhealthy at %v, want all nodes but n0", address, downs)
			}
		})
	}
}

// Nodes without file descriptors do not count towards a majority.
func TestNodesThatCannotProbeDoNotMakeABackendUnhealthy(t *testing.T) {
	inFleet(t, 1, 5, []string{backend}, func(fl *fleet) {
		fl.errno = syscall.EMFILE
		wait(time.Minute)
		starving := fl.rank()[:3]
		fl.network(func(node, _ string) bool { return !slices.Contains(starving, node) })
		since := time.Now()
		wait(2 * time.Minute)
		for name, downs := range fl.downs() {
			t.Errorf("%s found the backend unhealthy %d times", name, len(downs))
		}
		if _, by := fl.probes(backend, since); by[fl.rank()[3]] == 0 || by[fl.rank()[4]] == 0 {
			t.Errorf("no node stands in for nodes that cannot probe: %v", by)
		}
		fl.network(func(string, string) bool { return false })
		wait(time.Minute)
		for name, downs := range fl.downs() {
			t.Errorf("all nodes are out of descriptors, and %s found the backend unhealthy %d times", name, len(downs))
		}
	})
}

func TestDutiesMoveAtOnceWhenAMemberLeaves(t *testing.T) {
	inFleet(t, 1, 6, []string{backend}, func(fl *fleet) {
		wait(time.Minute)
		rank := fl.rank()
		fl.stop(rank[0])
		fl.members(fl.names()...)
		left := time.Now()
		wait(sendInterval + firstProbe)
		if _, by := fl.probes(backend, left); by[rank[3]] == 0 {
			t.Errorf("the next in the rank, %s, has not begun: %v", rank[3], by)
		}
		wait(time.Minute)
		settled := time.Now()
		wait(time.Minute)
		all, by := fl.probes(backend, settled)
		if all < 33 || all > 39 || len(by) != 3 || by[rank[4]] > 0 {
			t.Errorf("%d probes in 12 intervals: %v", all, by)
		}
		for name := range fl.downs() {
			t.Errorf("%s found the backend unhealthy", name)
		}
	})
}

// A new node takes over from the third-ranked prober, which continues for exactly two intervals.
func TestOldProberOverlapsTwoIntervals(t *testing.T) {
	inFleet(t, 1, 5, []string{backend}, func(fl *fleet) {
		wait(time.Minute)
		old := fl.rank()[2]
		newcomer := ""
		for i := 0; newcomer == ""; i++ {
			name := fmt.Sprint("new", i)
			if place, _ := vote.NewMembers(append(fl.names(), name)).Rank(fl.nodes[old].backends[0].Identity(), name); place == 0 {
				newcomer = name
			}
		}
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		fl.start(ctx, newcomer, nil, backend)
		fl.members(fl.names()...)
		came := time.Now()
		wait(time.Minute)
		_, by := fl.probes(backend, came)
		if by[old] < 1 || by[old] > 3 || by[newcomer] < 11 {
			t.Errorf("in twelve intervals: %v, want one to three of %s, all of %s", by, old, newcomer)
		}
		fl.all("after the newcomer", upstream.Healthy)
	})
}

func TestBothSidesOfAPartitionProbe(t *testing.T) {
	inFleet(t, 1, 8, []string{backend}, func(fl *fleet) {
		wait(time.Minute)
		rank := fl.rank()
		side := func(name string) bool { return slices.Index(rank, name)%2 == 0 }
		fl.gossip(func(from, to string) bool { return side(from) == side(to) })
		var sides [2][]string
		for i, name := range rank {
			sides[i%2] = append(sides[i%2], name)
		}
		wait(lifetime)
		fl.members(sides[0]...)
		fl.members(sides[1]...)
		wait(time.Minute)
		begin := time.Now()
		wait(time.Minute)
		_, by := fl.probes(backend, begin)
		for i, names := range sides {
			n := 0
			for _, name := range names {
				n += by[name]
			}
			if n < 33 || n > 39 {
				t.Errorf("side %d has probed %d times in twelve intervals: %v", i, n, by)
			}
		}
		fl.network(func(node, _ string) bool { return side(node) })
		wait(16 * time.Second)
		for i, names := range sides {
			for _, name := range names {
				if v := fl.nodes[name].backends[0].Verdict(); (v.State == upstream.Healthy) != (i == 0) {
					t.Errorf("%s, on side %d, has the verdict %v", name, i, v.State)
				}
			}
		}
		fl.gossip(everywhere)
		fl.network(everywhere)
		fl.members(fl.names()...)
		wait(time.Minute)
		fl.all("healed", upstream.Healthy)
	})
}

func TestIsolatedNodeUsesItsOwnProbes(t *testing.T) {
	inFleet(t, 1, 8, []string{backend}, func(fl *fleet) {
		wait(time.Minute)
		lost := fl.rank()[7]
		fl.gossip(func(from, to string) bool { return from != lost && to != lost })
		wait(lifetime)
		fl.nodes[lost].prober.SetMembers(nil)
		fl.network(func(node, _ string) bool { return node != lost })
		wait(17 * time.Second) // a lone node adds jitter, so its interval may be 10% longer
		for name, n := range fl.nodes {
			if v := n.backends[0].Verdict(); (v.State == upstream.Unhealthy) != (name == lost) {
				t.Errorf("the verdict of %s is %v", name, v.State)
			}
		}
	})
}

// Two of the three probers do not vote, as if they had not received the revision. The next-ranked nodes stand
// in, but not all nodes do.
func TestNodesTakeOverFromSilentProbers(t *testing.T) {
	inFleet(t, 1, 30, nil, func(fl *fleet) {
		ghosts := vote.NewMembers(fl.names()).First(keyOf(t), 2)
		for name, n := range fl.nodes {
			if !slices.Contains(ghosts, name) {
				n.watch(t, backend)
			}
		}
		wait(time.Minute)
		begin := time.Now()
		wait(time.Minute)
		all, by := fl.probes(backend, begin)
		if len(by) < 3 || len(by) > 5 {
			t.Errorf("%d nodes probe: %v (%d)", len(by), by, all)
		}
		fl.all("without two probers", upstream.Healthy)
		fl.network(nowhere)
		wait(16 * time.Second)
		fl.all("after a death", upstream.Unhealthy)
		// The probers return, and the stand-ins stop.
		fl.network(everywhere)
		for _, name := range ghosts {
			fl.nodes[name].watch(t, backend)
		}
		wait(2 * time.Minute)
		begin = time.Now()
		wait(time.Minute)
		if _, by := fl.probes(backend, begin); len(by) != 3 {
			t.Errorf("with all back: %v", by)
		}
	})
}

// keyOf returns the key of the first backend's check.
func keyOf(t *testing.T) vote.Key {
	r := upstream.NewRegistry(upstream.Options{})
	defer r.Close()
	b, err := r.Acquire(upstream.Spec{Host: backend, Port: 80, Check: tcpCheck()})
	if err != nil {
		t.Fatal(err)
	}
	return b.Identity()
}

// A node that cannot reach any backend publishes no failures.
func TestNodeWhoseProbesAllFailDistrustsItself(t *testing.T) {
	inFleet(t, 1, 4, []string{"10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"}, func(fl *fleet) {
		wait(time.Minute)
		fl.network(func(node, _ string) bool { return node != "n0" })
		wait(time.Minute)
		unsure := 0
		for _, b := range fl.nodes["n1"].backends {
			for _, cast := range fl.nodes["n1"].prober.Evidence(b).Votes {
				switch {
				case cast.Origin != "n0" || time.Now().After(cast.FreshUntil()):
				case cast.State == vote.Unsure && !cast.Counted:
					unsure++
				default:
					t.Errorf("the vote of n0 on %s is %v, counted: %v", b.Address(), cast.State, cast.Counted)
				}
			}
		}
		if unsure < 2 {
			t.Errorf("n0 is unsure of %d backends", unsure)
		}
		if downs := fl.downs(); len(downs) != 1 || downs["n0"] == nil {
			t.Errorf("backends are unhealthy at %v, want only at n0", downs)
		}
		// With n0 unsure, the two other probers are the quorum.
		fl.network(func(node, address string) bool { return node != "n0" && address != "10.0.0.1:80" })
		wait(16 * time.Second)
		for name, n := range fl.nodes {
			if v := n.backends[0].Verdict(); v.State != upstream.Unhealthy {
				t.Errorf("%s has the verdict %v on a failed backend", name, v.State)
			}
			if v := n.backends[1].Verdict(); v.State != upstream.Healthy && name != "n0" {
				t.Errorf("%s has the verdict %v on a working backend", name, v.State)
			}
		}
		fl.network(everywhere)
		wait(time.Minute)
		for _, b := range fl.nodes["n1"].backends {
			for _, cast := range fl.nodes["n1"].prober.Evidence(b).Votes {
				if cast.State != vote.Healthy {
					t.Errorf("the vote of %s on %s is %v after its network is back", cast.Origin, b.Address(), cast.State)
				}
			}
		}
	})
}

func TestVotesOfARestartedNodeCountAfterItsClockWentBack(t *testing.T) {
	inFleet(t, 1, 3, []string{backend}, func(fl *fleet) {
		ahead := vote.Vote{
			Key: fl.nodes["n0"].backends[0].Identity(), Origin: "n0", Sequence: uint64(time.Now().Add(time.Hour).UnixMicro()),
			State: vote.Unhealthy, Repeat: 5 * time.Second, CastAt: time.Now(),
		}
		message, _ := vote.Encode([]vote.Vote{ahead}, MaxMessage)
		for _, n := range fl.nodes {
			if err := n.prober.Receive(Received{From: "n0", Payload: message}); err != nil {
				t.Error(err)
			}
		}
		wait(20 * time.Second)
		for name, n := range fl.nodes {
			for _, cast := range n.prober.Evidence(n.backends[0]).Votes {
				if cast.State != vote.Healthy || cast.Origin == "n0" && cast.Sequence <= ahead.Sequence {
					t.Errorf("%s received from %s: %v, sequence %d", name, cast.Origin, cast.State, cast.Sequence)
				}
			}
		}
	})
}

// addresses returns the addresses of n backends.
func addresses(n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf("10.1.%d.%d", i/250, i%250)
	}
	return all
}

func TestAllNodesDetectInTimeThatAllBackendsFailed(t *testing.T) {
	for _, n := range []int{3, 10} {
		inFleet(t, uint64(n), n, addresses(40), func(fl *fleet) {
			wait(2 * time.Minute)
			fl.network(nowhere)
			wait(3*5*time.Second + 2*time.Second)
			fl.all("after a death", upstream.Unhealthy)
			wait(time.Minute)
			for name, node := range fl.nodes {
				for _, b := range node.backends {
					for _, cast := range node.prober.Evidence(b).Votes {
						if cast.State == vote.Unsure {
							t.Fatalf("%s received from %s that it is unsure of %s", name, cast.Origin, b.Address())
						}
					}
				}
			}
		})
	}
}

// Two of four nodes are behind a broken switch. For half of all backends they are two of three probers.
func TestNodesBehindOneBrokenSwitchReportNoFailures(t *testing.T) {
	inFleet(t, 1, 4, addresses(60), func(fl *fleet) {
		wait(time.Minute)
		fl.network(func(node, _ string) bool { return node != "n0" && node != "n1" })
		wait(time.Minute)
		fl.network(everywhere)
		for name := range fl.downs() {
			if name != "n0" && name != "n1" {
				t.Errorf("%s found a backend unhealthy", name)
			}
		}
	})
}

// A node regains trust in itself through its own probes, but it may have none left to run.
func TestNodeWithoutProbesDoesNotDistrustItself(t *testing.T) {
	inFleet(t, 1, 4, addresses(4), func(fl *fleet) {
		wait(time.Minute)
		fl.network(func(node, _ string) bool { return node != "n0" })
		wait(time.Minute)
		n := fl.nodes["n0"]
		for _, b := range n.backends {
			b.Release()
		}
		n.backends = nil
		key := vote.Key{1}
		other := fl.nodes["n1"].prober
		other.WatchEjections(key, func() {})
		n.prober.PublishEjection(key, "3 failures in a row", time.Minute)
		wait(2 * time.Second)
		if nodes, _ := other.RemoteEjections(key); nodes != 1 {
			t.Errorf("%d nodes report an ejection, want one", nodes)
		}
	})
}

// Two of three nodes restart without a network. They rejoin the third after all their probes have failed, and
// would form a majority.
func TestRestartedNodesListenBeforeTheyReportFailures(t *testing.T) {
	inFleet(t, 1, 3, addresses(20), func(fl *fleet) {
		wait(time.Minute)
		names, blind := fl.names(), []string{"n0", "n1"}
		fl.network(func(node, _ string) bool { return !slices.Contains(blind, node) })
		for _, name := range blind {
			fl.stop(name)
		}
		fl.members("n2")
		wait(20 * time.Second)
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		for _, name := range blind {
			fl.start(ctx, name, nil, addresses(20)...)
		}
		wait(2 * time.Second)
		for _, name := range blind {
			if v := fl.nodes[name].backends[0].Verdict(); v.State != upstream.Unhealthy {
				t.Errorf("%s, without a network and alone, has the verdict %v", name, v.State)
			}
		}
		fl.downs()
		fl.members(names...)
		wait(time.Minute)
		if downs := fl.downs()["n2"]; len(downs) > 0 {
			t.Errorf("n2 found a healthy backend unhealthy %d times", len(downs))
		}
		failing := addresses(20)[0]
		fl.network(func(node, address string) bool { return address != failing+":80" })
		wait(30 * time.Second)
		for _, name := range fl.names() {
			for i, b := range fl.nodes[name].backends {
				if v := b.Verdict(); (v.State == upstream.Unhealthy) != (i == 0) {
					t.Errorf("the verdict of %s on %s is %v after the first has failed", name, b.Address(), v.State)
				}
			}
		}
	})
}

func TestBurstOfChecksCallsUpStandInsOnlyIfGossipIsSilent(t *testing.T) {
	const nodes, checks = 8, 2000
	burst := func(fl *fleet) {
		for _, name := range fl.names() {
			for i := range checks {
				fl.nodes[name].watch(fl.t, fmt.Sprintf("10.1.%d.%d", i>>8, i&0xff))
			}
		}
	}
	inFleet(t, 1, nodes, nil, func(fl *fleet) {
		fl.perMessage = 20 * time.Millisecond // the votes take about 5 s
		burst(fl)
		wait(9 * time.Second)
		fl.all("congested", upstream.Healthy)
		fl.mu.Lock()
		defer fl.mu.Unlock()
		probers := make(map[[2]string]bool)
		for _, d := range fl.dials {
			probers[[2]string{d.node, d.address}] = true
		}
		if got := float64(len(probers)) / checks; got > vote.Probers+0.1 {
			fl.t.Errorf("a backend has %.2f probers on average, want %d", got, vote.Probers)
		}
	})
	inFleet(t, 1, nodes, nil, func(fl *fleet) {
		fl.gossip(nowhere)
		burst(fl)
		wait(6 * time.Second) // the last rank stands in after 4 s
		fl.all("silent", upstream.Healthy)
	})
}
