package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRestoreMergesMembersThatRegisteredFirst(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	identity, backup := c.saveIdentity(), filepath.Join(c.dir, "backup")
	heartbeat := func(address string) { c.ctl("service", "add", "api", address, "--ttl", "1h").must(t, 0) }
	c.ctl("service", "add", "api", "127.0.0.1:1").must(t, 0)
	heartbeat("127.0.0.1:2")
	c.ctl("backup", backup).must(t, 0)
	c.rebuildControl(identity)
	heartbeat("127.0.0.1:2")
	heartbeat("127.0.0.1:3")
	members := func() (ports string) {
		listed := c.ctl("get", "services", "-o", "json").must(t, 0).stdout
		for port := range 4 {
			ports += strings.Repeat(fmt.Sprint(port), strings.Count(listed, fmt.Sprintf(`"127.0.0.1:%d"`, port)))
		}
		return ports
	}
	c.ctl("restore", "--yes", backup).must(t, 0)
	if got := members(); got != "123" {
		t.Errorf("after the restore: got ports %s, want 123", got)
	}
	c.ctl("service", "remove", "api", "127.0.0.1:1").must(t, 0)
	c.ctl("restore", "--yes", backup).must(t, 0)
	if got := members(); got != "23" {
		t.Errorf("after a removal and a second restore: got ports %s, want 23", got)
	}
}

// A control node that has just started, like a new leader, has not heard from the nodes yet.
func TestCommandsAwaitOrNameNodesAfterARestart(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	c.mustApply("server: {reverse_proxy: [{name: web, cache: true, backends: ['127.0.0.1:1', {service: api}]}]}")
	c.control.kill()
	c.node("n2").kill()
	c.restartControl()
	for _, command := range []string{
		"purge --all", "backend drain 127.0.0.1:1 --force", "backend undrain 127.0.0.1:1", "maintenance web --for 1h",
		"maintenance end web", "service add api 127.0.0.1:3",
	} {
		c.ctl(strings.Fields(command)...).expect(t, 0, "on 1 node", "reconnect: n2")
	}
}

func TestUntrustedPlanFollowsNoLinkToHiddenFiles(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	writeFiles(t, c.dir, "web/index.html", "page", "web/.cache/private.txt", "hidden")
	if err := os.Symlink(".cache", filepath.Join(c.dir, "web/assets")); err != nil {
		t.Fatal(err)
	}
	file := c.write("c.yaml", "server: {reverse_proxy: [{files: ./web}]}")
	c.ctl("plan", file, "--untrusted").expect(t, 1, "must point to a non-hidden file")
}
