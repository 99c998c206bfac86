package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// controlRow is a row of `pyservectl get controls -o json`.
type controlRow struct {
	Name      string `json:"name"`
	Address   string `json:"address"`
	Role      string `json:"role"`
	Reachable bool   `json:"reachable"`
	Lag       uint64 `json:"lag"`
	Voter     bool   `json:"voter"`
	Gossip    string `json:"gossip"`
}

// addControl starts a control node that joins a running one, and waits until it is ready.
func (c *cluster) addControl(name string, joins *daemon) *daemon {
	c.t.Helper()
	return c.addControlOf(name, joins, "")
}

// addControlOf is like addControl but runs another version's binary.
func (c *cluster) addControlOf(name string, joins *daemon, program string) *daemon {
	c.t.Helper()
	d := &daemon{
		name: name, kind: "control", dataDir: filepath.Join(c.dir, name),
		listen: local(freePort(c.t)), admin: local(freePort(c.t)), gossip: local(freePort(c.t)), raft: local(freePort(c.t)),
		flags: []string{"--join", joins.listen, "--token-file", filepath.Join(joins.dataDir, "control-token")}, program: program,
	}
	c.start(d)
	if !c.up(d) {
		c.t.Fatalf("control %s did not start:\n%s", name, d.stderr.String())
	}
	d.flags = nil // only the first start needs them
	return d
}

func (c *cluster) controls() (rows []controlRow) {
	c.t.Helper()
	var m struct {
		Controls []controlRow `json:"controls"`
	}
	r := c.ctl("get", "controls", "-o", "json").must(c.t, 0)
	if err := json.Unmarshal([]byte(r.stdout), &m); err != nil {
		c.t.Fatal(err)
	}
	return m.Controls
}

// leads waits until one of the control nodes is the leader and returns it.
func (c *cluster) leads(controls ...*daemon) *daemon {
	c.t.Helper()
	var found *daemon
	eventually(c.t, "there is a leader", func() string {
		for _, row := range c.controls() {
			for _, d := range controls {
				if row.Role == "leader" && row.Name == d.name && !d.hasEnded() {
					found = d
					return ""
				}
			}
		}
		return fmt.Sprintf("%+v", c.controls())
	})
	return found
}

// elect makes a control node the leader, by restarting each other one that leads.
func (c *cluster) elect(want *daemon, others ...*daemon) {
	c.t.Helper()
	for {
		leader := c.leads(append(others, want)...)
		if leader == want {
			return
		}

		leader.stop(c.t)
		c.start(leader)
		if !c.up(leader) {
			c.t.Fatalf("%s did not restart:\n%s", leader.name, leader.stderr.String())
		}
	}
}

// controlsShow waits until `get controls` lists exactly the named control nodes, all as reachable voters.
func (c *cluster) controlsShow(names ...string) {
	c.t.Helper()
	eventually(c.t, "the controls "+strings.Join(names, ", ")+" are reachable", func() string {
		rows := c.controls()
		for i, row := range rows {
			if i >= len(names) || row.Name != names[i] || !row.Reachable || !row.Voter || row.Gossip != "alive" {
				return fmt.Sprintf("%+v", rows)
			}
		}
		if len(rows) != len(names) {
			return fmt.Sprintf("%+v", rows)
		}
		return ""
	})
}

// TestLeaderFailuresDuringApplies kills the leader of three control nodes during applies, under load. No
// accepted apply may be lost and no request may fail. A fourth control node that joins afterwards must catch
// up.
func TestLeaderFailuresDuringApplies(t *testing.T) {
	t.Parallel()
	c := newFailoverCluster(t)
	c1 := c.control
	controls := []*daemon{c1, c.addControl("c2", c1)}
	controls = append(controls, c.addControl("c3", controls[1]))
	c.controlsShow("c2", "c3", "control")
	for i := range 5 {
		n := c.addNode(fmt.Sprintf("n%d", i+1))
		c.start(n)
	}
	for _, n := range c.nodes {
		c.connected(n.name)
	}
	b := newBackend(t, "b")
	c.mustApply(route("/r0", b.port) + fmt.Sprintf("    - {path: /load, host: 127.0.0.1, port: %d}\n", b.port))
	load := startLoad(t, c.listens(), "/load/x", 1, 0)
	defer load.finish(t)

	revision := c.status().Revision
	for round := 1; round <= 6; round++ {
		killed := (*daemon)(nil)
		if round%2 == 1 {
			killed = c.leads(controls...)
		}
		document := route(fmt.Sprintf("/r%d", round), b.port) + fmt.Sprintf("    - {path: /load, host: 127.0.0.1, port: %d}\n", b.port)
		file := c.write(fmt.Sprintf("round-%d.yaml", round), document)
		applied := make(chan result, 1)
		go func() { applied <- c.ctl("apply", file, "-o", "json") }()
		switch round { // each round interrupts a different phase of the apply
		case 3: // the revision is stored
			killed.logs(t, fmt.Sprintf(`msg="new revision" revision=%d `, revision+1))
		case 5: // a node serves it
			c.nodes[0].logs(t, fmt.Sprintf(`msg="serving a new revision" revision=%d `, revision+1))
		}
		if killed != nil {
			killed.kill()
		}
		r := <-applied
		r.must(t, 0, `"applied"`)
		if revision++; decode(t, r)["revision"] != float64(revision) {
			t.Errorf("round %d: %s, want revision %d", round, r.stdout, revision)
		}
		if killed != nil {
			c.start(killed)
			if !c.up(killed) {
				t.Fatalf("%s did not restart:\n%s", killed.name, killed.stderr.String())
			}
		}
	}
	c.controlsShow("c2", "c3", "control")
	if s := c.converged(); s.Revision != revision {
		t.Errorf("the status is %+v, want revision %d", s, revision)
	}
	c.addControl("c4", c.leads(controls...))
	c.controlsShow("c2", "c3", "c4", "control")
	for number, kept := range c.history() {
		if want := revision - uint64(number); kept.Revision != want {
			t.Errorf("the history contains revision %d, want %d", kept.Revision, want)
		}
	}
	load.reaches(t, 200)
}

// TestPlannedStopTransfersLeadership sends SIGTERM to the leader. The next apply succeeds on another control
// node.
func TestPlannedStopTransfersLeadership(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c1 := c.control
	c2, c3 := c.addControl("c2", c1), c.addControl("c3", c1)
	c.controlsShow("c2", "c3", "control")
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	c.elect(c1, c2, c3)
	c1.signal(t, syscall.SIGTERM)
	c.mustApply(route("/b", b.port))
	if code := c1.wait(t); code != 0 {
		t.Errorf("control ended with %d:\n%s", code, tail(c1.stderr.String()))
	}
	if strings.Contains(c1.stderr.String(), "leadership transfer failed") {
		t.Errorf("the leadership was not transferred:\n%s", tail(c1.stderr.String()))
	}
	c.leads(c2, c3)
	c.converged()
	// If the node was connected to the stopped control node, it was redirected. Either way it logs no
	// problem.
	if log := c.node("n1").stderr.String(); strings.Contains(log, "no connection to control") {
		t.Errorf("the node:\n%s", tail(log))
	}
	// A control node that is gone for good can be removed.
	c.ctl("control", "remove", "control").must(t, 0, "control")
	c.controlsShow("c2", "c3")
	c.ctl("control", "remove", "control").expect(t, 2, "control node not found")
}

// TestLostMajority loses two of three control nodes permanently.
func TestLostMajority(t *testing.T) {
	t.Parallel()
	c := newFailoverCluster(t, "n1")
	c1 := c.control
	c2, c3 := c.addControl("c2", c1), c.addControl("c3", c1)
	c.controlsShow("c2", "c3", "control")
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	eventually(t, "c3 has stored the revision", func() string {
		if got := metric(t, c3.admin, "pyserve_control_revision"); got != 1 {
			return fmt.Sprintf("it is at revision %v", got)
		}
		return ""
	})
	c1.kill()
	c2.kill()
	// Without a majority the configuration can be read but not changed.
	c.ctl("get", "config").must(t, 0, "/a")
	c.apply(route("/b", b.port)).expect(t, 2, "no leader")
	c3.stop(t)
	c3.flags = []string{"--force-single"}
	c.start(c3)
	if !c.up(c3) {
		t.Fatalf("c3 did not start:\n%s", c3.stderr.String())
	}
	c.connected("n1")
	c.mustApply(route("/b", b.port))
	c.converged()
	client := newClient(t, nil, false)
	get(t, client, "http://"+c.node("n1").listen+"/b/x").received(t)
	c.controlsShow("c3")
}

// TestControlsRestartOneByOne kills all three control nodes, as in a power failure. The first to restart must
// wait for the second, since a leader needs a majority.
func TestControlsRestartOneByOne(t *testing.T) {
	t.Parallel()
	c := newFailoverCluster(t, "n1")
	c1 := c.control
	c2, c3 := c.addControl("c2", c1), c.addControl("c3", c1)
	c.controlsShow("c2", "c3", "control")
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	for _, d := range []*daemon{c1, c2, c3} {
		d.kill()
	}
	// A missing token file is recreated as soon as there is a leader.
	lost := filepath.Join(c2.dataDir, "join-token")
	if err := os.Remove(lost); err != nil {
		t.Fatal(err)
	}
	c.start(c2)
	if !c.up(c2) {
		t.Fatalf("c2 did not start alone:\n%s", tail(c2.stderr.String()))
	}
	c.apply(route("/b", b.port)).expect(t, 2, "no leader")
	c.start(c3)
	if !c.up(c3) {
		t.Fatalf("c3 did not start:\n%s", tail(c3.stderr.String()))
	}
	c.leads(c2, c3)
	c.connected("n1")
	c.mustApply(route("/b", b.port))
	eventually(t, "the token file exists again", func() string {
		if _, err := os.Stat(lost); err != nil {
			return err.Error()
		}
		return ""
	})
	c.start(c1)
	if !c.up(c1) {
		t.Fatalf("c1 did not start:\n%s", tail(c1.stderr.String()))
	}
	c.controlsShow("c2", "c3", "control")
	c.converged()
}

// TestBackupAndRestore restores a backup. The nodes revert to its revision even though they have served later
// ones.
func TestBackupAndRestore(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	file := filepath.Join(c.dir, "saved.backup")
	c.ctl("backup", file).must(t, 0, "seal.key")
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("the backup is %v, %v", info, err)
	}
	c.mustApply(route("/b", b.port))
	c.mustApply(route("/c", b.port))
	c.ctl("restore", file).expect(t, 2, "confirm with --yes")
	if s := c.status(); s.Revision != 3 {
		t.Errorf("the backup was restored without a confirmation: %+v", s)
	}
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	data[len(data)/2] ^= 1
	c.ctl("restore", "--yes", c.write("damaged.backup", string(data))).expect(t, 2, "invalid backup")
	c.ctl("restore", "--yes", file).must(t, 0, "contains revision 1", "replaces revision 3", "restored: revision 1", "epoch 2")
	if s := c.converged(); s.Revision != 1 {
		t.Errorf("the status is %+v", s)
	}
	client := newClient(t, nil, false)
	for _, n := range c.nodes {
		get(t, client, "http://"+n.listen+"/a/x").received(t)
	}
	c.mustApply(route("/d", b.port))
	if s := c.converged(); s.Revision != 2 {
		t.Errorf("the status is %+v", s)
	}
	foreign := newCluster(t)
	foreign.ctl("restore", "--yes", file).expect(t, 2, "backup belongs to another cluster")
}

// TestControlChangesItsAddresses restarts a control node on new addresses, which the rest of the cluster must
// learn.
func TestControlChangesItsAddresses(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c1 := c.control
	c2 := c.addControl("c2", c1)
	c.addControl("c3", c1)
	c.controlsShow("c2", "c3", "control")
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	for range 2 {
		moved := c2
		moved.stop(t)
		moved.listen, moved.raft, moved.gossip = local(freePort(t)), local(freePort(t)), local(freePort(t))
		c.start(moved)
		if !c.up(moved) {
			t.Fatalf("%s did not restart:\n%s", moved.name, moved.stderr.String())
		}
		eventually(t, "the other controls know its new address", func() string {
			for _, row := range c.controls() {
				if row.Name == moved.name && row.Address == moved.listen && row.Reachable {
					return ""
				}
			}
			return fmt.Sprintf("%+v", c.controls())
		})
	}
	c.mustApply(route("/b", b.port))
	c.converged()
	eventually(t, "the node has stored the new address", func() string {
		data, err := os.ReadFile(filepath.Join(c.node("n1").dataDir, "identity.json"))
		if err != nil || !strings.Contains(string(data), c2.listen) {
			return fmt.Sprintf("%v: %s is missing", err, c2.listen)
		}
		return ""
	})
}

// TestControlWithItsOwnClusterJoins starts a control node first without --join, as a new user would, and then
// with it.
func TestControlWithItsOwnClusterJoins(t *testing.T) {
	t.Parallel()
	c, other := newCluster(t), newCluster(t)
	b := newBackend(t, "b")
	c.mustApply(route("/a", b.port))
	second := other.control
	other.mustApply(route("/b", b.port))
	second.stop(t)
	flags := []string{"--join", c.control.listen, "--token-file", c.controlToken()}
	second.name, second.flags = "second", flags
	c.start(second)
	if code := second.wait(t); code != 2 {
		t.Errorf("a control with a revision ended with %d", code)
	}
	for _, text := range []string{"already has a cluster, with revision 1", "get config > config.yaml", second.dataDir + " away"} {
		if !strings.Contains(second.stderr.String(), text) {
			t.Errorf("%q is missing in\n%s", text, tail(second.stderr.String()))
		}
	}
	second.flags = nil // nothing was lost
	c.start(second)
	if !c.up(second) {
		t.Fatalf("it does not start without --join:\n%s", tail(second.stderr.String()))
	}
	other.ctl("get", "config").must(t, 0, "/b")

	third := newCluster(t).control
	third.stop(t)
	third.name, third.flags = "third", flags
	for range 2 { // the flags have no effect on the second start
		c.start(third)
		if !c.up(third) {
			t.Fatalf("an empty control does not join:\n%s", tail(third.stderr.String()))
		}
		c.controlsShow("control", "third")
		third.stop(t)
	}
	moved, err := filepath.Glob(filepath.Join(third.dataDir, "before-join-*", "store"))
	if err != nil || len(moved) != 1 {
		t.Errorf("its own cluster is at %v, %v", moved, err)
	}
}

// TestRevocationWhileTheLeaderHangs checks that the next leader completes the revocation within seconds.
func TestRevocationWhileTheLeaderHangs(t *testing.T) {
	t.Parallel()
	c := newFailoverCluster(t, "n1")
	c2 := c.addControl("c2", c.control)
	c3 := c.addControl("c3", c.control)
	c.controlsShow("c2", "c3", "control")
	c.ctl("context", "create", "alice", "--role", "viewer").must(t, 0)
	controls := []*daemon{c.control, c2, c3}
	leader := c.leads(controls...)
	controls = slices.DeleteFunc(controls, func(d *daemon) bool { return d == leader })
	followers := "--control=" + controls[0].listen + "," + controls[1].listen
	c.ctl("node", "revoke", "n9", followers).must(t, 2, "node is not registered") // opens the connection to the leader
	leader.signal(t, syscall.SIGSTOP)
	defer leader.signal(t, syscall.SIGCONT)
	c.ctl("node", "revoke", "n1", followers).must(t, 0, "node n1 revoked")
	c.ctl("context", "revoke", "alice", followers).must(t, 0, "context alice revoked")
}
