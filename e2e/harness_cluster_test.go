package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// daemon is a control node or a node. It keeps its addresses across restarts.
type daemon struct {
	*process
	name, kind            string
	dataDir               string
	listen, admin, gossip string
	raft                  string   // control nodes only
	flags                 []string // extra flags
	env                   []string
	program               string // if empty, the pyserve under test
}

// cluster is one control node and its nodes.
type cluster struct {
	t       *testing.T
	dir     string // holds the data directories and config files
	control *daemon
	nodes   []*daemon
	applied int // config files written so far
	// controlFlags are extra flags for the first control node.
	controlFlags []string
	// quickFailover keeps the default of --raft-timeout.
	quickFailover bool
	// version holds the binaries for the control node and ctl. If empty, the binaries under test are used.
	version binaries
}

// newCluster starts a control node and the named nodes, and waits until all are connected. Every node gets a
// --listen flag.
func newCluster(t *testing.T, names ...string) *cluster {
	t.Helper()
	c := &cluster{t: t, dir: t.TempDir()}
	c.begin(names...)
	return c
}

// newFailoverCluster is like newCluster, for tests that time a failover or wait for several. Its
// control nodes have the default --raft-timeout, so on a busy machine the leader can change at any time.
func newFailoverCluster(t *testing.T, names ...string) *cluster {
	t.Helper()
	c := &cluster{t: t, dir: t.TempDir(), quickFailover: true}
	c.begin(names...)
	return c
}

// begin is like newCluster but uses an existing directory.
func (c *cluster) begin(names ...string) {
	c.t.Helper()
	c.t.Cleanup(c.checkSecrets)
	c.startControl()
	for _, name := range names {
		c.addNode(name)
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	for _, n := range c.nodes {
		c.connected(n.name)
	}
}

// startControl starts the control node. It retries on new ports if another program has taken one.
func (c *cluster) startControl() {
	c.t.Helper()
	for attempt := 0; ; attempt++ {
		c.control = &daemon{
			name: "control", kind: "control", dataDir: filepath.Join(c.dir, "control"),
			listen: local(freePort(c.t)), admin: local(freePort(c.t)), gossip: local(freePort(c.t)), raft: local(freePort(c.t)),
			program: c.version.pyserve, flags: c.controlFlags,
		}
		c.start(c.control)
		if c.up(c.control) {
			return
		}
		if attempt == 3 || !strings.Contains(c.control.stderr.String(), "address already in use") {
			c.t.Fatalf("control did not start:\n%s", c.control.stderr.String())
		}
	}
}

// addNode adds a node without starting it.
func (c *cluster) addNode(name string, flags ...string) *daemon {
	n := &daemon{
		name: name, kind: "node", dataDir: filepath.Join(c.dir, name),
		listen: local(freePort(c.t)), admin: local(freePort(c.t)), gossip: local(freePort(c.t)), flags: flags,
	}
	c.nodes = append(c.nodes, n)
	return n
}

// raftTimeout is long enough that a busy machine causes no election.
const raftTimeout = "3s"

// arguments returns the daemon's command line.
func (c *cluster) arguments(d *daemon) []string {
	args := []string{d.kind, "--name", d.name, "--data-dir", d.dataDir, "--admin", d.admin, "--gossip", d.gossip, "--log-level", "debug"}
	if d.listen != "" {
		args = append(args, "--listen", d.listen)
	}
	if d.raft != "" {
		args = append(args, "--raft", d.raft)
	}
	underTest := cmp.Or(d.program, programs.pyserve) == programs.pyserve // releases lack the flag
	if d.kind == "control" && underTest && !c.quickFailover {
		args = append(args, "--raft-timeout", raftTimeout)
	}
	if d.kind == "node" {
		args = append(args, "--control", c.control.listen, "--token-file", c.joinToken())
	}
	return append(args, d.flags...)
}

// start starts or restarts a daemon without waiting for it.
func (c *cluster) start(d *daemon) {
	c.t.Helper()
	d.process = launch(c.t,
		command{name: d.name, program: cmp.Or(d.program, programs.pyserve), args: c.arguments(d), dir: c.dir, env: d.env})
}

// startAt starts a node and connects it to the given control node. Nodes choose one at random, so the node is
// restarted until it has chosen that one.
func (c *cluster) startAt(node, control *daemon) {
	c.t.Helper()
	const connected = `msg="connected to control node"`
	for {
		c.start(node)
		node.logs(c.t, connected)
		if strings.Contains(node.stderr.String(), connected+" control="+control.name+" ") {
			break
		}
		node.stop(c.t)
	}
	c.connected(node.name)
}

// up waits until the daemon has started or exited, and reports whether it is running.
func (c *cluster) up(d *daemon) bool {
	c.t.Helper()
	path := "/healthz"
	if d.kind == "control" {
		path = "/readyz" // by then the token files exist
	}
	eventually(c.t, d.name+" starts", func() string {
		if d.hasEnded() || probe(d.admin, path) == http.StatusOK {
			return ""
		}
		return "no response from " + d.admin + path
	})
	return !d.hasEnded()
}

// restartControl restarts a stopped control node with the same addresses and data directory.
func (c *cluster) restartControl() {
	c.t.Helper()
	c.start(c.control)
	if !c.up(c.control) {
		c.t.Fatalf("control did not restart:\n%s", c.control.stderr.String())
	}
}

func (c *cluster) joinToken() string    { return filepath.Join(c.dir, "control", "join-token") }
func (c *cluster) controlToken() string { return filepath.Join(c.dir, "control", "control-token") }
func (c *cluster) admin() string        { return filepath.Join(c.dir, "control", "admin.yaml") }

func (c *cluster) node(name string) *daemon {
	i := slices.IndexFunc(c.nodes, func(n *daemon) bool { return n.name == name })
	return c.nodes[i]
}

// listens returns the client-facing addresses of all nodes.
func (c *cluster) listens() []string {
	var out []string
	for _, n := range c.nodes {
		out = append(out, n.listen)
	}
	return out
}

// ctl runs pyservectl with this cluster's context.
func (c *cluster) ctl(args ...string) result {
	c.t.Helper()
	return c.ctlReading("", args...)
}

func (c *cluster) ctlReading(stdin string, args ...string) result {
	c.t.Helper()
	return runToEnd(c.t, command{
		name: "pyservectl", program: cmp.Or(c.version.pyservectl, programs.pyservectl),
		args: append([]string{"--context", c.admin()}, args...), dir: c.dir,
	}, stdin)
}

// write writes a file to the cluster's directory and returns its path.
func (c *cluster) write(name, content string) string {
	c.t.Helper()
	path := filepath.Join(c.dir, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		c.t.Fatal(err)
	}
	return path
}

// apply applies a config.
func (c *cluster) apply(document string, flags ...string) result {
	c.t.Helper()
	c.applied++
	file := c.write(fmt.Sprintf("config-%d.yaml", c.applied), document)
	return c.ctl(append([]string{"apply", file}, flags...)...)
}

// mustApply applies a config and fails the test unless every node serves it.
func (c *cluster) mustApply(document string) result {
	c.t.Helper()
	return c.apply(document).must(c.t, 0)
}

// status is the output of `pyservectl status -o json`.
type status struct {
	Revision  uint64 `json:"revision"`
	Digest    string `json:"digest"`
	Converged bool   `json:"converged"`
	Nodes     []row  `json:"nodes"`
	// ClusterVersion is the highest command version that every control node supports.
	ClusterVersion uint32 `json:"cluster_version"`
}

type row struct {
	Name     string `json:"name"`
	State    string `json:"state"`
	Revision uint64 `json:"revision"`
	Digest   string `json:"digest"`
	Listen   string `json:"listen"`
	Gossip   string `json:"gossip"`
	Note     string `json:"note"`
}

func (s status) row(name string) row {
	for _, r := range s.Nodes {
		if r.Name == name {
			return r
		}
	}
	return row{}
}

// status runs `pyservectl status` and checks that the exit code agrees with the converged field.
func (c *cluster) status() status {
	c.t.Helper()
	r := c.ctl("status", "-o", "json")
	var s status
	if err := json.Unmarshal([]byte(r.stdout), &s); err != nil {
		c.t.Fatalf("status -o json: %v\n%s%s", err, r.stdout, r.stderr)
	}
	want := 1
	if s.Converged {
		want = 0
	}
	r.expect(c.t, want)
	return s
}

// statusShows polls until check accepts the status, and returns it.
func (c *cluster) statusShows(what string, check func(status) bool) status {
	c.t.Helper()
	var s status
	eventually(c.t, "status shows "+what, func() string {
		if s = c.status(); check(s) {
			return ""
		}
		return fmt.Sprintf("%+v", s)
	})
	return s
}

// connected waits until a node's stream is open.
func (c *cluster) connected(name string) {
	c.t.Helper()
	c.statusShows(name+" connected", func(s status) bool {
		state := s.row(name).State
		return state != "" && state != "disconnected" && state != "left"
	})
}

// converged waits until every node serves the active revision.
func (c *cluster) converged() status {
	c.t.Helper()
	return c.statusShows("convergence", func(s status) bool { return s.Converged })
}

// ready waits until a node's /readyz returns 200.
func (c *cluster) ready(d *daemon) {
	c.t.Helper()
	eventually(c.t, d.name+" is ready", func() string {
		if code := probe(d.admin, "/readyz"); code != http.StatusOK {
			return fmt.Sprintf("/readyz returns %d", code)
		}
		return ""
	})
}

type backendRow struct {
	Route   string `json:"route"`
	Address string `json:"address"`
	State   string `json:"state"`
	Reason  string `json:"reason"`
	Since   string `json:"since"`
}

// backends returns the output of `pyservectl get backends -o json`.
func (c *cluster) backends() []backendRow {
	c.t.Helper()
	r := c.ctl("get", "backends", "-o", "json").must(c.t, 0)
	var list struct {
		Backends []backendRow `json:"backends"`
	}
	if err := json.Unmarshal([]byte(r.stdout), &list); err != nil {
		c.t.Fatalf("get backends -o json: %v\n%s", err, r.stdout)
	}
	return list.Backends
}

// backendShows polls until a backend reaches the given state and returns its row.
func (c *cluster) backendShows(address, state string) backendRow {
	c.t.Helper()
	var found backendRow
	eventually(c.t, fmt.Sprintf("get backends shows %s %s", address, state), func() string {
		rows := c.backends()
		for _, b := range rows {
			if b.Address == address && b.State == state {
				found = b
				return ""
			}
		}
		return fmt.Sprintf("%+v", rows)
	})
	return found
}

// checkSecrets runs after every test and checks that no process printed a token or private key.
func (c *cluster) checkSecrets() {
	secrets := []string{"PRIVATE KEY"}
	for _, file := range []string{c.joinToken(), c.controlToken()} {
		token, err := os.ReadFile(file)
		if err != nil {
			continue // the control node did not create it
		}
		if fields := strings.Split(strings.TrimSpace(string(token)), "."); len(fields) == 4 {
			secrets = append(secrets, fields[2])
		}
	}
	for _, d := range append(slices.Clone(c.nodes), c.control) {
		if d == nil || d.process == nil {
			continue
		}
		for _, secret := range secrets {
			if strings.Contains(d.stdout.String()+d.stderr.String(), secret) {
				c.t.Errorf("%s printed a secret", d.name)
			}
		}
	}
}

// probe returns the status of a GET request, or 0 if there is no response.
func probe(address, path string) int {
	client := http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get("http://" + address + path)
	if err != nil {
		return 0
	}
	response.Body.Close()
	return response.StatusCode
}
