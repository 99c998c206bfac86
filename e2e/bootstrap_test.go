package e2e

import (
	"crypto/rand"
	"encoding/hex"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// newGroup returns a cluster of three control nodes that share one command line. It does not start them.
func newGroup(t *testing.T) (*cluster, []*daemon) {
	t.Helper()
	c := &cluster{t: t, dir: t.TempDir()}
	t.Cleanup(c.checkSecrets)
	var controls []*daemon
	var addresses []string
	for _, name := range []string{"control", "c1", "c2"} {
		d := &daemon{
			name: name, kind: "control", dataDir: filepath.Join(c.dir, name),
			listen: local(freePort(t)), admin: local(freePort(t)), gossip: local(freePort(t)), raft: local(freePort(t)),
		}
		controls, addresses = append(controls, d), append(addresses, d.listen)
	}
	c.control = controls[0]
	for _, d := range controls {
		d.flags = []string{
			"--join", strings.Join(addresses, ","), "--bootstrap-expect", "3",
			"--control-token-file", filepath.Join(c.dir, "control-secret"), "--join-token-file", filepath.Join(c.dir, "join-secret"),
		}
	}
	c.write("control-secret", newSecret())
	c.write("join-secret", "\ufeff"+newSecret()+"\r\n") // as some editors save it
	return c, controls
}

func newSecret() string {
	secret := make([]byte, 32)
	rand.Read(secret)
	return hex.EncodeToString(secret)
}

// oneCluster waits until all control nodes are ready and checks that they share one identity.
func (c *cluster) oneCluster(controls []*daemon) {
	c.t.Helper()
	ids := map[string]bool{}
	for _, d := range controls {
		if !c.up(d) {
			c.t.Fatalf("%s ended:\n%s", d.name, d.stderr.String())
		}
		id, err := os.ReadFile(filepath.Join(d.dataDir, "identity", "cluster-id"))
		if err != nil {
			c.t.Fatal(err)
		}
		ids[string(id)] = true
	}
	if len(ids) != 1 {
		c.t.Fatalf("there are %d clusters", len(ids))
	}
	c.controlsShow("c1", "c2", "control")
}

// TestOneCommandStartsEveryControl kills a control node while it is creating the cluster. A node then joins
// with the secret.
func TestOneCommandStartsEveryControl(t *testing.T) {
	t.Parallel()
	c, controls := newGroup(t)
	first := controls[1] // c1 sorts first
	for _, d := range []*daemon{controls[2], first} {
		c.start(d)
		d.logs(t, "waiting for the other control nodes")
	}
	c.start(controls[0])
	first.logs(t, "bootstrapping a new cluster")
	first.kill()
	c.start(first)
	c.oneCluster(controls)

	n := c.addNode("n1", "--token-file", filepath.Join(c.dir, "join-secret"))
	c.start(n)
	c.connected("n1")
}

// TestControlReturnsWithAnEmptyDisk starts all control nodes at once. One later loses its disk and rejoins
// with the same command line.
func TestControlReturnsWithAnEmptyDisk(t *testing.T) {
	t.Parallel()
	c, controls := newGroup(t)
	for _, d := range controls {
		c.start(d)
	}
	c.oneCluster(controls)
	lost := controls[1] // the cluster's creator
	lost.kill()
	if err := os.RemoveAll(lost.dataDir); err != nil {
		t.Fatal(err)
	}
	c.start(lost)
	c.oneCluster(controls)
}
