package e2e

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"
)

// Environment variables for running more rounds or reproducing an earlier run.
const (
	killRoundsVariable = "PYSERVE_E2E_KILLS" // number of rounds
	killSeedVariable   = "PYSERVE_E2E_SEED"  // seed for the choice of processes and times
)

// killRounds returns the number of rounds and the source of randomness. It logs the seed.
func killRounds(t *testing.T, usual int) (rounds int, random *rand.Rand) {
	t.Helper()
	rounds, seed := usual, rand.Uint64()
	if text := os.Getenv(killRoundsVariable); text != "" {
		n, err := strconv.Atoi(text)
		if err != nil {
			t.Fatalf("%s: %v", killRoundsVariable, err)
		}
		rounds = n
	}
	if text := os.Getenv(killSeedVariable); text != "" {
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatalf("%s: %v", killSeedVariable, err)
		}
		seed = n
	}
	t.Logf("%s=%d %s=%d", killSeedVariable, seed, killRoundsVariable, rounds)
	return rounds, rand.New(rand.NewPCG(seed, 0))
}

// after sleeps for a random duration below most, so that each kill interrupts a different step.
func after(random *rand.Rand, most time.Duration) {
	timer := time.NewTimer(time.Duration(random.Int64N(int64(most))))
	<-timer.C
}

// generations creates numbered configs. Config i has the routes /ai and /bi, which must be served together,
// and /keep.
type generations struct{ port int }

func (g generations) document(i int) string {
	return route("/keep", g.port) + fmt.Sprintf("    - {path: /a%[1]d, host: 127.0.0.1, port: %[2]d}\n"+
		"    - {path: /b%[1]d, host: 127.0.0.1, port: %[2]d}\n", i, g.port)
}

// served checks that a node serves all of config i and no route of config other.
func (g generations) served(t *testing.T, client *http.Client, n *daemon, i, other int) {
	t.Helper()
	for _, path := range []string{"/keep", fmt.Sprintf("/a%d", i), fmt.Sprintf("/b%d", i)} {
		get(t, client, "http://"+n.listen+path+"/x").received(t)
	}
	for _, path := range []string{fmt.Sprintf("/a%d", other), fmt.Sprintf("/b%d", other)} {
		if r := get(t, client, "http://"+n.listen+path+"/x"); r.status != http.StatusNotFound {
			t.Errorf("%s serves %s of a document that is not active: %d", n.name, path, r.status)
		}
	}
}

// restart restarts killed daemons and waits for them.
func (c *cluster) restart(killed []*daemon) {
	c.t.Helper()
	for _, d := range killed {
		c.start(d)
	}
	for _, d := range killed {
		if !c.up(d) {
			c.t.Fatalf("%s does not restart after kill -9:\n%s", d.name, tail(d.stderr.String()))
		}
	}
}

// TestKillDuringApply kills the control node, a node, or both at a random point in an apply. Afterwards the
// control node must hold either the complete old or the complete new revision, all nodes must serve it, and
// the next apply must succeed.
func TestKillDuringApply(t *testing.T) {
	t.Parallel()
	rounds, random := killRounds(t, 25)
	c := newCluster(t, "n1", "n2")
	g := generations{newBackend(t, "b").port}
	client := newClient(t, nil, false)
	n1, n2 := c.node("n1"), c.node("n2")
	kept := 0
	for round := range rounds {
		// A node rejects a revision after two crashes within 30 s, so every round starts with a new one.
		before, next := 2*round, 2*round+1
		c.mustApply(g.document(before))
		was := c.converged().Revision
		victims := [][]*daemon{{c.control}, {c.control}, {n2}, {c.control, n2}}[random.IntN(4)]
		file := c.write("next.yaml", g.document(next))
		var r result
		var applying sync.WaitGroup
		applying.Go(func() { r = c.ctl("apply", "--timeout", "10s", file) })
		after(random, 60*time.Millisecond) // pyservectl apply takes about 40 ms
		for _, d := range victims {
			d.kill()
		}
		applying.Wait()
		get(t, client, "http://"+n1.listen+"/keep/x").received(t) // n1 is never killed
		c.restart(victims)
		for _, n := range c.nodes {
			c.ready(n)
			get(t, client, "http://"+n.listen+"/keep/x").received(t)
		}
		s := c.converged()
		active, other := before, next
		switch running := c.ctl("get", "config").must(t, 0).stdout; {
		case running == g.document(next) && s.Revision == was+1:
			active, other = next, before
			kept++
		case running != g.document(before) || s.Revision != was:
			t.Fatalf("round %d: revision %d is neither %d nor the one after it:\n%s", round, s.Revision, was, running)
		case r.code == 0:
			t.Errorf("round %d: apply reported success, but the revision is not active:\n%s", round, r.stdout)
		}
		for _, n := range c.nodes {
			g.served(t, client, n, active, other)
		}
	}
	c.mustApply(g.document(2 * rounds))
	t.Logf("%d of %d applies were kept", kept, rounds)
}

// bootedFrom matches the log line that names the revision a node loaded from disk.
var bootedFrom = regexp.MustCompile(`msg="serving the last known good bundle" revision=(\d+) digest=([0-9a-f]+)`)

// TestNodeKilledWhileItWritesABundle kills a node shortly after the control node has stored a revision. The
// node must start with the complete old or the complete new bundle, and then serve the new one.
func TestNodeKilledWhileItWritesABundle(t *testing.T) {
	t.Parallel()
	rounds, random := killRounds(t, 50)
	c := newCluster(t, "n1")
	g := generations{newBackend(t, "b").port}
	client := newClient(t, nil, false)
	n := c.node("n1")
	booted := map[string]int{}
	for round := range rounds {
		before, next := 2*round, 2*round+1
		c.mustApply(g.document(before))
		old := c.converged()
		c.apply(g.document(next), "--detach").must(t, 0)
		after(random, 20*time.Millisecond)
		n.kill()
		c.restart([]*daemon{n})
		n.logs(t, "serving the last known good bundle")
		c.ready(n)
		get(t, client, "http://"+n.listen+"/keep/x").received(t)
		now := c.converged()
		if now.Revision != old.Revision+1 {
			t.Fatalf("round %d: revision %d follows %d", round, now.Revision, old.Revision)
		}
		from := bootedFrom.FindStringSubmatch(n.stderr.String())
		if from == nil {
			t.Fatalf("round %d: the node does not log the revision on its disk:\n%s", round, tail(n.stderr.String()))
		}
		switch {
		case from[1] == fmt.Sprint(old.Revision) && old.Digest[:len(from[2])] == from[2]:
			booted["old"]++
		case from[1] == fmt.Sprint(now.Revision) && now.Digest[:len(from[2])] == from[2]:
			booted["new"]++
		default:
			t.Fatalf("round %d: the node started with revision %s (%s), which is neither %d (%s) nor %d (%s)",
				round, from[1], from[2], old.Revision, old.Digest, now.Revision, now.Digest)
		}
		g.served(t, client, n, next, before)
	}
	t.Logf("revisions at the start: %v", booted)
}
