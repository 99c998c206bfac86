package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// upgradingPage has the commands of docs/upgrading.md by heading.
func upgradingPage(t *testing.T) map[string][]string {
	t.Helper()
	text, err := os.ReadFile("../docs/upgrading.md")
	if err != nil {
		t.Fatal(err)
	}
	commands := map[string][]string{}
	for section := range strings.SplitSeq(string(text), "\n## ") {
		heading, _, _ := strings.Cut(section, "\n")
		for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
			for line := range strings.Lines(block[1]) {
				command, _, _ := strings.Cut(line, " #")
				commands[heading] = append(commands[heading], strings.TrimSpace(command))
			}
		}
	}
	return commands
}

// upgrade is a cluster whose machines have their own /usr/local/bin.
type upgrade struct {
	*cluster
	controls []*daemon
	backend  *backend
	packages binaries // what install finds in the working directory
}

func (u *upgrade) bin(machine string) string { return filepath.Join(u.dir, "bin", machine) }

// run runs a command of the page. It is about the control c1 or the node n1, for which d stands.
func (u *upgrade) run(t *testing.T, line string, d *daemon) {
	t.Helper()
	words := strings.Fields(line)
	for i, word := range words {
		if d != nil && (word == "c1" || word == "n1") {
			words[i] = d.name
		}
	}
	switch {
	case words[0] == "pyservectl":
		// The page gives clients ten minutes.
		u.ctl(strings.Fields(strings.ReplaceAll(strings.Join(words[1:], " "), "10m", "1s"))...).must(t, 0)
	case words[0] == "scp": // install reads the packages where they are
	case words[0] == "ssh" && words[2] == "install":
		install := exec.Command("install", append(words[3:len(words)-1], u.bin(words[1]))...)
		install.Dir = filepath.Dir(u.packages.pyserve)
		if out, err := install.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, out)
		}
	case words[0] == "ssh" && strings.HasPrefix(strings.Join(words[2:], " "), "systemctl restart pyserve-"+d.kind):
		d.stop(t)
		u.start(d)
	default:
		t.Fatalf("docs/upgrading.md has a command that this test cannot run: %s", line)
	}
}

// prepare runs the commands that come before an upgrade, which install the programs on every machine.
func (u *upgrade) prepare(t *testing.T, commands []string, packages binaries) {
	t.Helper()
	u.packages = packages
	for _, command := range commands {
		machines := u.controls[:1] // for pyservectl
		switch {
		case strings.HasPrefix(command, "ssh c1 "):
			machines = u.controls
		case strings.HasPrefix(command, "ssh n1 "):
			machines = u.nodes
		}
		for _, d := range machines {
			u.run(t, command, d)
		}
	}
}

// replace runs the commands for each process, and waits as the page says. Applies go on between them.
func (u *upgrade) replace(t *testing.T, commands []string, b *balancer, daemons ...*daemon) {
	t.Helper()
	for _, d := range daemons {
		before := b.requests.Load()
		for _, command := range commands {
			u.run(t, command, d)
		}
		if d.kind == "node" {
			u.ready(d)
		} else {
			u.controlsShow("c2", "c3", "control")
		}
		u.mustApply(route("/", u.backend.port) + fmt.Sprintf("    - {path: /revision%d, host: 127.0.0.1, port: %d}\n", u.applied, u.backend.port))
		u.converged()
		eventually(t, "the load continues", func() string {
			if b.requests.Load() < before+50 {
				return fmt.Sprintf("%d requests; failures: %v", b.requests.Load(), b.problems())
			}
			return ""
		})
	}
}

// TestUpgradeAndBack replaces every process of a cluster of the release by this version, and returns, with the commands
// of docs/upgrading.md. No request may fail, and WebSockets end with 1001 only.
func TestUpgradeAndBack(t *testing.T) {
	t.Parallel()
	page, old := upgradingPage(t), released(t, "0.1.0")
	u := &upgrade{cluster: &cluster{t: t, dir: t.TempDir()}, packages: old}
	for _, machine := range []string{"control", "c2", "c3", "n1", "n2", "n3"} {
		if err := os.MkdirAll(u.bin(machine), 0o755); err != nil {
			t.Fatal(err)
		}
		u.run(t, "ssh "+machine+" install pyserve pyservectl /usr/local/bin", nil)
	}
	u.version = binaries{filepath.Join(u.bin("control"), "pyserve"), filepath.Join(u.bin("control"), "pyservectl")}
	u.begin()
	u.controls = []*daemon{u.control}
	for _, name := range []string{"c2", "c3"} {
		u.controls = append(u.controls, u.addControlOf(name, u.control, filepath.Join(u.bin(name), "pyserve")))
	}
	for _, name := range []string{"n1", "n2", "n3"} {
		n := u.addNode(name)
		n.program = filepath.Join(u.bin(name), "pyserve")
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
	b := newBalancer(t, u.nodes)
	b.group.Go(b.browse)
	for range 6 {
		b.group.Go(b.chat)
	}

	u.prepare(t, page["Before"], programs)
	u.replace(t, page["Controls"], b, u.followersFirst()...)
	u.replace(t, page["Nodes"], b, u.nodes...)
	u.prepare(t, page["Before"], old)
	u.replace(t, page["Nodes"], b, u.nodes...)
	u.replace(t, page["Controls"], b, u.followersFirst()...)

	b.stop()
	if failures := b.problems(); failures != nil {
		t.Errorf("%d requests, %d WebSockets closed with 1001, failures: %v", b.requests.Load(), b.closes.Load(), failures)
	}
	t.Logf("%d requests, %d WebSockets closed with 1001, %d connections refused", b.requests.Load(), b.closes.Load(), b.refused.Load())
}

// followersFirst returns the controls, the leader last.
func (u *upgrade) followersFirst() []*daemon {
	leader := u.leads(u.controls...)
	return append(slices.DeleteFunc(slices.Clone(u.controls), func(d *daemon) bool { return d == leader }), leader)
}
