package judge

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// noisy has one disturbance of each kind per minute, more than most clusters see.
var noisy = noise{volume: 0.3, hardware: 0.2, outages: 1, slowdowns: 1, busyNodes: 1, errorBursts: 1, scanners: 1}

var breakages = map[string]breakage{
	"errors": {errors: 1}, "not found": {notFound: 1}, "three times slower": {slower: 3},
	"no route": {lost: true}, "a tenth fails": {errors: 0.1},
}

// TestSimulatedRollouts simulates rollouts to 20 nodes and to a small cluster. The revision breaks at most
// one of 10 routes. EVIDENCE_RUNS (default 4) is the number of rollouts per kind of revision; `make evidence`
// runs thousands.
func TestSimulatedRollouts(t *testing.T) {
	testenv.SkipIfRace(t, "it slows the simulation down, which has no goroutines")
	runs := 4
	if s := os.Getenv("EVIDENCE_RUNS"); s != "" {
		var err error
		if runs, err = strconv.Atoi(s); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{
		"harmless", "harmless on 2 nodes", "harmless on 3 nodes", "harmless on 4 nodes", "renamed",
		"errors", "not found", "three times slower", "no route", "a tenth fails",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := 20
			fmt.Sscanf(name, "harmless on %d nodes", &nodes)
			b, broken := breakages[name]
			b.renamed = name == "renamed"
			var worse, first int
			var seconds []int
			for seed := range runs {
				w := newWorld(uint64(seed), nodes, 10, 100, noisy)
				w.routes[seed%10].broken = b
				o := w.rollOut(120)
				if o.Verdict != Worse {
					continue
				}
				worse++
				seconds = append(seconds, o.seconds)
				if o.updated == 1 {
					first++
				}
				if !broken {
					t.Logf("false alarm with seed %d after %d s: %s", seed, o.seconds, o.Reason)
				}
			}
			slices.Sort(seconds)
			t.Logf("%d of %d rollouts worse, %d in the first wave; seconds: %s", worse, runs, first, quantiles(seconds))
			switch {
			case !broken && worse > runs/200:
				t.Errorf("%d of %d harmless revisions are called worse", worse, runs)
			case broken && worse < runs*3/4:
				t.Errorf("%d of %d broken revisions are called worse", worse, runs)
			}
		})
	}
}

// TestNoiseInSmallClusterIsNotARegression simulates rollouts in which one client or one busy node
// resembles a broken route.
func TestNoiseInSmallClusterIsNotARegression(t *testing.T) {
	for nodes, seeds := range map[int][]uint64{2: {52, 127, 249, 354, 573}, 3: {423, 513, 682, 945}, 4: {28, 97, 395, 404}} {
		for _, seed := range seeds {
			if o := newWorld(seed, nodes, 10, 100, noisy).rollOut(120); o.Verdict == Worse {
				t.Errorf("%d nodes, seed %d, after %d s: %s", nodes, seed, o.seconds, o.Reason)
			}
		}
	}
}

// TestOneThirdOfRequestsFailInASmallCluster simulates partial failures, which error rates alone cannot
// distinguish from one client's errors.
func TestOneThirdOfRequestsFailInASmallCluster(t *testing.T) {
	const runs = 20
	found := 0
	for _, nodes := range []int{2, 3, 4} {
		for seed := range uint64(runs) {
			w := newWorld(seed, nodes, 10, 100, noisy)
			w.routes[seed%10].broken.errors = 1. / 3
			if o := w.rollOut(120); o.Verdict == Worse && o.Route == w.routes[seed%10].name {
				found++
			}
		}
	}
	if found < 3*runs*5/6 {
		t.Errorf("%d of %d were found", found, 3*runs)
	}
}

// TestSlowerRouteIsFoundAfterHeavyLoad uses the traffic of `make rollouts`: 3 requests per second per node
// on the route.
func TestSlowerRouteIsFoundAfterHeavyLoad(t *testing.T) {
	const runs = 40
	var seconds []int
	for seed := range uint64(runs) {
		w := newWorld(seed, 20, 10, 32, noise{})
		for _, r := range w.routes {
			*r = simulatedRoute{name: r.name, requests: 3.2, errors: 0.003, notFound: 0.017, median: 0.02, spread: 0.6}
		}
		for _, n := range w.nodes {
			w.restart(n, 1.5)
			n.speed = 1
		}
		w.routes[seed%10].broken.slower = 3
		if o := w.rollOut(60); o.Verdict == Worse && o.Route == w.routes[seed%10].name {
			seconds = append(seconds, o.seconds)
		}
	}
	slices.Sort(seconds)
	if len(seconds) < runs || seconds[runs/2] > 12 || seconds[runs*9/10] > 18 {
		t.Errorf("%d of %d slower routes were found, after %d seconds", len(seconds), runs, seconds)
	}
}

func quantiles(sorted []int) string {
	if len(sorted) == 0 {
		return "none"
	}
	return fmt.Sprintf("median %d, 95%% below %d", sorted[len(sorted)/2], sorted[len(sorted)*95/100])
}

func TestVerdicts(t *testing.T) {
	quiet := noise{}
	for _, test := range []struct {
		name    string
		nodes   int
		rate    float64 // requests per second per node
		prepare func(*world)
		verdict Verdict
		route   string
	}{
		{name: "nothing has changed", verdict: NotWorse},
		{name: "errors on the new nodes", prepare: func(w *world) { w.routes[3].broken.errors = 1 }, verdict: Worse, route: "/3"},
		{name: "errors in a cluster of two", nodes: 2, prepare: func(w *world) { w.routes[3].broken.errors = 1 },
			verdict: Worse, route: "/3"},
		{name: "errors on all nodes", prepare: func(w *world) { w.routes[3].outage = event{1 << 30, 1} }, verdict: NotWorse},
		{name: "a backend is slow for all nodes", prepare: func(w *world) { w.routes[3].slow = event{1 << 30, 5} }, verdict: NotWorse},
		{name: "the first node was always slower", prepare: func(w *world) { w.restart(w.nodes[0], 4) }, verdict: NotWorse},
		{name: "a new route fails", prepare: func(w *world) { w.routes[3].broken = breakage{errors: 1, renamed: true} },
			verdict: Worse, route: "/3 renamed"},
		{name: "the busiest route is missing", prepare: func(w *world) { w.routes[0].broken.lost = true }, verdict: Worse, route: "/0"},
		{name: "all routes fail a little", rate: 10, prepare: func(w *world) {
			for _, r := range w.routes {
				r.broken.errors = 0.3
			}
		}, verdict: Worse, route: "/0"},
		{name: "a scanner finds no files", prepare: func(w *world) {
			w.nodes[0].routes[3].scanned = event{1 << 30, 50}
		}, verdict: NotWorse},
		{name: "no traffic", rate: 1e-9, verdict: Inconclusive},
		{name: "little traffic", rate: 0.2, verdict: Inconclusive},
	} {
		t.Run(test.name, func(t *testing.T) {
			w := newWorld(1, cmp.Or(test.nodes, 20), 5, cmp.Or(test.rate, 100), quiet)
			if test.prepare != nil {
				test.prepare(w)
			}
			if o := w.rollOut(60); o.Verdict != test.verdict || test.verdict == Worse && o.Route != test.route {
				t.Errorf("%s after %d s on %d nodes: %s", o.Verdict, o.seconds, o.updated, o.Reason)
			}
		})
	}
}
