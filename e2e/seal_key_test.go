package e2e

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func sealKeysOf(t *testing.T, control *daemon) []string {
	t.Helper()
	return strings.Fields(read(t, filepath.Join(control.dataDir, "identity", "seal.key")))
}

// TestSealKeyRotationSurvivesKilledLeaders kills the leader at different points in the rotation, under load.
func TestSealKeyRotationSurvivesKilledLeaders(t *testing.T) {
	t.Parallel()
	c := newFailoverCluster(t, "n1")
	c1 := c.control
	controls := []*daemon{c1, c.addControl("c2", c1), c.addControl("c3", c1)}
	c.controlsShow("c2", "c3", "control")
	c.mustApply(route("/", newBackend(t, "b").port))
	saved := c.write("saved-seal.key", read(t, filepath.Join(c1.dataDir, "identity", "seal.key")))
	backup := filepath.Join(c.dir, "old.backup")
	c.ctl("backup", backup).must(t, 0)
	load := startLoad(t, c.listens(), "/", 1, 0)
	everywhere := []string{"--control", c1.listen + "," + controls[1].listen + "," + controls[2].listen}
	used := sealKeysOf(t, c1)
	for _, delay := range []time.Duration{0, 600 * time.Millisecond, 2 * time.Second} {
		rotated := make(chan result, 1)
		go func() { rotated <- c.ctl(append([]string{"seal", "rotate", "--timeout", "5s"}, everywhere...)...) }()
		time.Sleep(delay) // time of the crash, deliberately unsynchronized
		name := c.leader(everywhere...)
		leader := controls[slices.IndexFunc(controls, func(d *daemon) bool { return d.name == name })]
		leader.kill()
		<-rotated // regardless of the result, the rotation has either started or changed nothing
		c.start(leader)
		c.controlsShow("c2", "c3", "control")
		eventually(t, "the rotation is complete", func() string {
			return c.ctl(append([]string{"seal", "rotate"}, everywhere...)...).problem(0, []string{"storage is encrypted with key"})
		})
		key := sealKeysOf(t, c1)
		for _, d := range controls {
			if got := sealKeysOf(t, d); len(got) != 1 || got[0] != key[0] || slices.Contains(used, got[0]) {
				t.Errorf("killed after %s: %s has %d keys, or a wrong one", delay, d.name, len(got))
			}
		}
		used = append(used, key[0])
	}
	load.stop()
	load.finish(t)
	for _, d := range controls { // every store opens with the new key alone
		d.kill()
		c.start(d)
		c.controlsShow("c2", "c3", "control")
	}
	c.addControl("c4", c1)
	c.controlsShow("c2", "c3", "c4", "control")
	c.ctl("restore", "--yes", backup).expect(t, 2, "--seal-key")
	c.ctl("restore", "--yes", "--seal-key", saved, backup).must(t, 0, "revision 1")
	c.converged()
	for _, d := range controls {
		for _, key := range used {
			if raw, err := base64.StdEncoding.DecodeString(key); err != nil ||
				strings.Contains(d.stderr.String(), key) || strings.Contains(d.stderr.String(), fmt.Sprintf("%x", raw)) {
				t.Errorf("the log of %s has a key, or %v", d.name, err)
			}
		}
		if info, err := os.Stat(filepath.Join(d.dataDir, "identity", "seal.key")); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", d.name, info, err)
		}
	}
}

// leader returns the leader's name.
func (c *cluster) leader(flags ...string) (name string) {
	c.t.Helper()
	eventually(c.t, "a control leads", func() string {
		var out struct {
			Controls []struct{ Name, Role string }
		}
		r := c.ctl(append([]string{"get", "controls", "-o", "json"}, flags...)...)
		if err := json.Unmarshal([]byte(r.stdout), &out); err != nil {
			return "got: " + r.stderr
		}
		for _, control := range out.Controls {
			if control.Role == "leader" {
				name = control.Name
				return ""
			}
		}
		return "got: " + r.stdout
	})
	return name
}
