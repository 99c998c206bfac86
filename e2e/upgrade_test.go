package e2e

import (
	"fmt"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// upgrade is a cluster under load whose processes are replaced one at a time.
type upgrade struct {
	*cluster
	controls []*daemon
	backend  *backend
	load     *balancer
	restarts int
}

// newUpgrade starts three control nodes and three nodes of a release, and the load.
func newUpgrade(t *testing.T, old binaries) *upgrade {
	u := &upgrade{cluster: &cluster{t: t, dir: t.TempDir(), version: old}}
	u.begin()
	u.controls = []*daemon{u.control}
	for _, name := range []string{"c2", "c3"} {
		u.controls = append(u.controls, u.addControlOf(name, u.control, old.pyserve))
	}
	for _, name := range []string{"n1", "n2", "n3"} {
		n := u.addNode(name)
		n.program = old.pyserve
		u.start(n)
	}
	u.controlsShow("c2", "c3", "control")
	for _, n := range u.nodes {
		u.connected(n.name)
	}
	u.backend = newBackend(t, "b1")
	u.mustApply(route("/", u.backend.port))
	for _, n := range u.nodes {
		u.ready(n)
	}
	u.load = newBalancer(t, u.nodes)
	u.load.group.Go(u.load.browse)
	for range 6 {
		u.load.group.Go(u.load.chat)
	}
	return u
}

// finish stops the load, and checks that no request and no revision was lost.
func (u *upgrade) finish() {
	u.load.stop()
	if failures := u.load.problems(); failures != nil {
		u.t.Errorf("%d requests had these failures, want none: %v", u.load.requests.Load(), failures)
	}
	if got := u.status().Revision; int(got) != u.restarts+1 {
		u.t.Errorf("revision = %d, want %d", got, u.restarts+1)
	}
}

// replace restarts each daemon with another binary, as described in docs/guides/upgrading.md, and applies a config
// after each restart.
func (u *upgrade) replace(program string, daemons ...*daemon) {
	t := u.t
	t.Helper()
	for _, d := range daemons {
		before := u.load.requests.Load()
		if d.kind == "node" {
			u.ctl("drain", d.name, "--deadline", "1s").must(t, 0)
		}
		d.stop(t)
		d.program = program
		u.restarts++
		u.start(d)
		if d.kind == "node" {
			u.ready(d)
		} else {
			u.controlsShow("c2", "c3", "control")
		}
		changed := fmt.Sprintf("    - {path: /revision%d, host: 127.0.0.1, port: %d}\n", u.applied, u.backend.port)
		u.mustApply(route("/", u.backend.port) + changed)
		u.converged()
		eventually(t, "the load continues", func() string {
			if got := u.load.requests.Load(); got < before+50 {
				return fmt.Sprintf("%d requests, want %d; failures: %v", got, before+50, u.load.problems())
			}
			return ""
		})
	}
}

// TestUpgradeAndBack upgrades every process in a cluster from a release to this version, then downgrades it.
// No request may fail, and WebSockets may close only with 1001.
func TestUpgradeAndBack(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, _ string, old binaries) {
		u := newUpgrade(t, old)
		u.ctl("backup", "before-upgrade.backup").must(t, 0)
		u.version = programs
		u.replace(programs.pyserve, u.followersFirst()...)
		u.replace(programs.pyserve, u.nodes...)
		u.ctl("backup", "before-downgrade.backup").must(t, 0)
		u.version = old
		u.replace(old.pyserve, u.nodes...)
		u.replace(old.pyserve, u.followersFirst()...)

		u.finish()
	})
}

func TestUpgradeNodesFirst(t *testing.T) {
	t.Parallel()
	releases := testenv.Releases(t)
	old := released(t, releases[len(releases)-1].Version)
	u := newUpgrade(t, old)

	u.replace(programs.pyserve, u.nodes...)
	u.version = programs
	leaderFirst := u.followersFirst()
	slices.Reverse(leaderFirst)
	u.replace(programs.pyserve, leaderFirst...)
	u.finish()
}

// followersFirst returns the control nodes with the leader last.
func (u *upgrade) followersFirst() []*daemon {
	leader := u.leads(u.controls...)
	return append(slices.DeleteFunc(slices.Clone(u.controls), func(d *daemon) bool { return d == leader }), leader)
}
