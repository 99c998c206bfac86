package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/oidctest"
)

// releasedRun is a directory of `pyserve run` that a release has written, with a browser that has
// logged in through that release.
type releasedRun struct {
	*runDir
	provider *oidctest.Provider
	browser  *oidctest.Browser
}

// TestRunOpensTheDataOfARelease upgrades `pyserve run` after a rollback. The config file then
// differs from the active revision, and only last-attempt.json keeps it from being applied again.
func TestRunOpensTheDataOfARelease(t *testing.T) {
	t.Parallel()
	forEachReleaseSince(t, "0.4.0", func(t *testing.T, old binaries) {
		r := runRelease(t, old)
		node := &daemon{dataDir: filepath.Join(r.dir, "data", "node")}
		wantIdentity := identityOf(t, node)
		wantHistory := r.history(old.pyservectl)
		if len(wantHistory) != 3 {
			t.Fatalf("the release's history = %+v, want 3 revisions", wantHistory)
		}
		r.stop(t)

		r.servesWithoutControlNode("one")

		r.start("config.yaml")
		r.logs(t, "config file is unchanged")
		statusIn(t, r.dir, 0, "revision 3")
		r.browser.Expect(wikiURL, http.StatusOK, "one")
		if got := r.history(programs.pyservectl); !slices.Equal(got, wantHistory) {
			t.Errorf("history = %+v, want %+v", got, wantHistory)
		}
		if got := identityOf(t, node); got != wantIdentity {
			t.Errorf("node identity = %+v, want %+v", got, wantIdentity)
		}

		// An apply would create a session key if the store had lost it.
		r.reload("three")
		r.browser.Expect(wikiURL, http.StatusOK, "three")
		r.stop(t)
	})
}

// runRelease starts a release, logs in, applies the pages "one" and "two", and rolls back.
func runRelease(t *testing.T, old binaries) *releasedRun {
	r := &releasedRun{runDir: newRunDir(t), provider: oidctest.NewProvider(t, oidctest.Behavior{})}
	r.flags = append(r.flags, "--log-level", "debug")
	r.write("wiki.secret", oidctest.Secret)
	r.writeConfig("one")

	run := r.command("config.yaml")
	run.program = old.pyserve
	r.process = launch(t, run)
	r.prints("PyServe is running")
	r.browser = oidctest.NewBrowser(t, r.listen)
	r.browser.LogIn(wikiURL)

	r.reload("two")
	r.ctl(old.pyservectl, "rollback")
	r.browser.Expect(wikiURL, http.StatusOK, "one")
	return r
}

func (r *releasedRun) writeConfig(page string) {
	r.t.Helper()
	r.write("config.yaml", loginConfig(r.provider, page)+
		"  timeouts: {shutdown_delay: 0s}\n  rollout: {strategy: all}\n")
}

// reload applies a config with another page. Call it once per process.
func (r *releasedRun) reload(page string) {
	r.t.Helper()
	r.writeConfig(page)
	r.signal(r.t, syscall.SIGHUP)
	r.logs(r.t, "config applied")
}

// servesWithoutControlNode checks that the node reads the config and the session key from its own
// files, which a control node would otherwise replace.
func (r *releasedRun) servesWithoutControlNode(page string) {
	r.t.Helper()
	const caKey = "data/control/identity/ca.key"
	saved := read(r.t, filepath.Join(r.dir, caKey))
	r.write(caKey, "corrupt")

	r.process = launch(r.t, r.command("config.yaml"))
	r.logs(r.t, "the control node has failed")
	awaitListener(r.t, r.listen)
	r.browser.Expect(wikiURL, http.StatusOK, page)
	r.stop(r.t)

	r.write(caKey, saved)
}

func (r *releasedRun) ctl(program string, args ...string) result {
	r.t.Helper()
	c := command{name: "pyservectl", program: program, args: args, dir: r.dir}
	return runToEnd(r.t, c, "").must(r.t, 0)
}

func (r *releasedRun) history(program string) []revision {
	r.t.Helper()
	output := r.ctl(program, "history", "-o", "json").stdout
	var list struct{ Revisions []revision }
	if err := json.Unmarshal([]byte(output), &list); err != nil {
		r.t.Fatalf("history -o json: %v\n%s", err, output)
	}
	return list.Revisions
}

// awaitListener waits until a node with a loginConfig serves, and so has no route for other hosts.
func awaitListener(t *testing.T, address string) {
	t.Helper()
	eventually(t, address+" serves", func() string {
		if got := probe(address, "/"); got != http.StatusNotFound {
			return fmt.Sprintf("status %d, want 404", got)
		}
		return ""
	})
}

// TestStandaloneNodeKeepsTheSessionKeyOfARelease covers session.key, which only a standalone node
// writes.
func TestStandaloneNodeKeepsTheSessionKeyOfARelease(t *testing.T) {
	t.Parallel()
	forEachReleaseSince(t, "0.4.0", func(t *testing.T, old binaries) {
		dir := t.TempDir()
		config := loginConfig(oidctest.NewProvider(t, oidctest.Behavior{}), "one")
		writeFiles(t, dir, "config.yaml", config, "wiki.secret", oidctest.Secret)
		listen := local(freePort(t))
		start := func(program string) *process {
			p := launch(t, command{name: "node", program: program, dir: dir, args: []string{
				"node", "--config", "config.yaml", "--data-dir", "data",
				"--listen", listen, "--admin", "127.0.0.1:0",
			}})
			awaitListener(t, listen)
			return p
		}

		p := start(old.pyserve)
		b := oidctest.NewBrowser(t, listen)
		b.LogIn(wikiURL)
		keyFile := filepath.Join(dir, "data", "session.key")
		want := read(t, keyFile)
		p.kill()

		start(programs.pyserve)
		b.Expect(wikiURL, http.StatusOK, "one")
		if got := read(t, keyFile); got != want {
			t.Errorf("session.key = %x, want %x", got, want)
		}
	})
}
