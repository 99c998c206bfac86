package e2e

import (
	"crypto/rand"
	"encoding/hex"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// newGroup returns a cluster of three controls that one command starts. None runs yet.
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

// oneCluster waits until all controls are ready, and checks that they have one identity.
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

// TestOneCommandStartsEveryControl kills the control that creates the cluster while it does so. A node joins with the secret.
func TestOneCommandStartsEveryControl(t *testing.T) {
	t.Parallel()
	c, controls := newGroup(t)
	first := controls[1] // c1 is the first by name
	for _, d := range []*daemon{controls[2], first} {
		c.start(d)
		d.logs(t, "waiting for the other control nodes")
	}
	c.start(controls[0])
	first.logs(t, "none has a cluster; creating it")
	first.kill()
	c.start(first)
	c.oneCluster(controls)

	n := c.addNode("n1", "--token-file", filepath.Join(c.dir, "join-secret"))
	c.start(n)
	c.connected("n1")
}

// TestControlReturnsWithAnEmptyDisk starts all controls at once. Later, one loses its disk and returns by the same command.
func TestControlReturnsWithAnEmptyDisk(t *testing.T) {
	t.Parallel()
	c, controls := newGroup(t)
	for _, d := range controls {
		c.start(d)
	}
	c.oneCluster(controls)
	lost := controls[1] // it has created the cluster
	lost.kill()
	if err := os.RemoveAll(lost.dataDir); err != nil {
		t.Fatal(err)
	}
	c.start(lost)
	c.oneCluster(controls)
}
