package e2e

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// runReload runs `pyserve reload` in the directory.
func (m *runDir) runReload(args ...string) result {
	m.t.Helper()
	c := command{
		name: "reload", program: programs.pyserve, dir: m.dir, args: append([]string{"reload"}, args...),
	}
	return runToEnd(m.t, c, "")
}

func (m *runDir) remove(name string) {
	m.t.Helper()
	if err := os.RemoveAll(filepath.Join(m.dir, name)); err != nil {
		m.t.Fatal(err)
	}
}

// proxying returns a config with the strategy safe.
func proxying(backend, watch string) string {
	return "server:\n  timeouts: {shutdown_delay: 0s}\n  rollout: {watch: " + watch + "}\n" +
		"  reverse_proxy: [{name: app, backends: ['" + backend + "']}]\n"
}

func (m *runDir) sendTraffic() {
	m.t.Helper()
	client := newClient(m.t, nil, false)
	for range 20 {
		get(m.t, client, "http://"+m.listen+"/").received(m.t)
	}
}

func TestReloadReportsItsResult(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	m.runReload().expect(t, 2, "no pyserve run is using")
	m.write("config.yaml", proxying(newBackend(t, "a").address(), "0s"))
	m.start("config.yaml")
	m.runReload().expect(t, 0, "unchanged: revision 1")
	m.sendTraffic()

	m.write("config.yaml", "server: {prot: 80}\n")
	m.runReload().expect(t, 1, "config.yaml:1", "prot")
	statusIn(t, m.dir, 1, "problem (config_file)")
	m.remove("config.yaml")
	m.runReload().expect(t, 2, "cannot read the config")

	m.write("config.yaml", proxying(local(freePort(t)), "0s"))
	m.runReload("--detach").expect(t, 1, "refused, nothing was changed", "--yes")
	m.runReload("--yes").expect(t, 0, "applied: revision 2")

	m.write("config.yaml", proxying(newBackend(t, "b").address(), "1h"))
	m.runReload("--detach").expect(t, 0, "watching", "applied: revision 3")
	m.sendTraffic()
	m.runReload("--detach").expect(t, 0, "unchanged: revision 3")
	statusIn(t, m.dir, 0, "revision 3")
	m.stop(t)
}

func TestRunReportsThatTheFileDiffers(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	site := "server:\n  timeouts: {shutdown_delay: 0s}\n  rollout: {strategy: all}\n  reverse_proxy: [{files: ./site}]\n"
	if err := os.Mkdir(filepath.Join(m.dir, "site"), 0o700); err != nil {
		t.Fatal(err)
	}
	m.write("site/index.html", "one")
	m.write("config.yaml", site)
	m.start("config.yaml")
	if got := m.stdout.String(); strings.Contains(got, "config_file") {
		t.Errorf("the first start prints a notice:\n%s", got)
	}

	m.write("site/index.html", "two")
	statusIn(t, m.dir, 0, "notice (config_file)", "differs from revision 1")
	m.responds("one")
	m.runReload().expect(t, 0, "applied")
	eventually(t, "the notice ends", func() string {
		if got := ctlIn(t, m.dir, "status").stdout; strings.Contains(got, "config_file") {
			return got
		}
		return ""
	})

	m.write("other.yaml", responding("other"))
	ctlIn(t, m.dir, "apply", "other.yaml").must(t, 0)
	m.stop(t)
	m.start("config.yaml")
	m.prints("notice (config_file): config.yaml differs from revision 3")
	m.responds("other")
	m.stop(t)
}

func TestRunRepeatsOnlyTransientFailures(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	app := newBackend(t, "a").address()
	m.write("config.yaml", proxying(app, "0s"))
	m.start("config.yaml")
	m.sendTraffic()

	m.write("config.yaml", strings.Replace(proxying(app, "0s"), "name: app", "name: app, path: /other", 1))
	m.runReload().expect(t, 1, "would harm")
	m.stop(t)
	m.start("config.yaml")
	statusIn(t, m.dir, 1, "revision 1", "unchanged since the attempt at", "would harm")

	taken, release := hold(t)
	m.write("config.yaml", proxying(app, "0s")+"  listeners: [{name: extra, host: 127.0.0.1, port: "+
		strings.TrimPrefix(taken, "127.0.0.1:")+"}]\n")
	m.runReload().expect(t, 1, "in use")
	m.stop(t)
	release()
	m.start("config.yaml")
	statusIn(t, m.dir, 0, "revision 2")

	m.sendTraffic()
	later := local(freePort(t))
	m.write("config.yaml", proxying(later, "0s"))
	m.runReload().expect(t, 1, "no reachable backend")
	m.stop(t)
	other := newRunDir(t)
	other.flags, other.listen = append(runPorts(t), "--listen", later, "--admin", "127.0.0.1:0"), later
	other.write("config.yaml", responding("later"))
	other.start("config.yaml")
	m.start("config.yaml")
	m.responds("later")
	m.stop(t)
	other.stop(t)
}

// protect applies a config that responds with 403, as an operator would add an access rule.
func (m *runDir) protect(pyservectl string) {
	m.t.Helper()
	m.write("protected.yaml", "server:\n  timeouts: {shutdown_delay: 0s}\n"+
		"  reverse_proxy: [{respond: {body: secret}, ip: {allow: [192.0.2.1]}}]\n")
	c := command{name: "pyservectl", program: pyservectl, args: []string{"apply", "protected.yaml"}, dir: m.dir}
	runToEnd(m.t, c, "").must(m.t, 0)
}

func (m *runDir) isProtected() {
	m.t.Helper()
	if got := probe(m.listen, "/"); got != http.StatusForbidden {
		m.t.Errorf("status = %d, want 403", got)
	}
}

func TestOnlyChangedFlagsUndoAnApply(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	flags := []string{"--from", "localhost:8443", "--to", "127.0.0.1:1"}
	m.start(flags...)
	m.remove("data/self-signed") // as if the certificate were due
	m.runReload("--detach").expect(t, 0, "applied: revision 2")

	m.protect(programs.pyservectl)
	m.signal(t, syscall.SIGHUP)
	m.logs(t, "keeping the config that was applied later")
	m.remove("data/self-signed")
	m.runReload("--yes").expect(t, 0, "unchanged", "revision 3")
	m.stop(t)

	m.remove("data/self-signed")
	m.remove("data/control/last-attempt.json")
	m.start(flags...)
	m.prints("notice (config_file)")
	m.isProtected()
	m.stop(t)

	m.start("--from", ":8080", "--to", newBackend(t, "b").address())
	statusIn(t, m.dir, 0, "revision 4")
	m.stop(t)
}

func TestReloadAndFlagsOfARelease(t *testing.T) {
	t.Parallel()
	forEachReleaseSince(t, "0.4.0", func(t *testing.T, old binaries) {
		m := newRunDir(t)
		flags := []string{"--from", "localhost:8443", "--to", "127.0.0.1:1"}
		run := m.command(flags...)
		run.program = old.pyserve
		m.process = launch(t, run)
		m.prints("PyServe is running")
		m.runReload().must(t, 0)
		m.logs(t, "config unchanged")
		m.protect(old.pyservectl)
		m.stop(t)

		m.remove("data/self-signed")
		m.start(flags...)
		m.prints("notice (config_file)")
		m.runReload().expect(t, 0, "unchanged")
		m.isProtected()
		m.stop(t)

		m.remove("data/from.yaml")
		m.remove("data/self-signed")
		m.start(flags...)
		m.runReload().expect(t, 0, "unchanged")
		m.isProtected()
		m.stop(t)
	})
}

func TestRunKeepsAnApplyAfterFailedFlags(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	flags := []string{"--from", ":8080", "--to", newBackend(t, "a").address()}
	m.start(flags...)
	m.protect(programs.pyservectl)
	m.stop(t)

	taken, release := hold(t)
	defer release()
	m.start(append(flags, "--from", taken, "--to", newBackend(t, "b").address())...)
	statusIn(t, m.dir, 1, "problem (config_file)", "in use")
	m.stop(t)

	m.start(flags...)
	statusIn(t, m.dir, 0, "revision 2", "to discard the later changes")
	m.isProtected()
	m.stop(t)
}

func TestRunReportsARenewalAfterAnApply(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	first, second := newBackend(t, "a").address(), newBackend(t, "b").address()
	m.start("--from", "localhost:8443", "--to", first)
	m.write("own.yaml", strings.Replace(string(m.read("data/from.yaml")), first, second, 1))
	ctlIn(t, m.dir, "apply", "--yes", "own.yaml").must(t, 0)
	statusIn(t, m.dir, 0, "revision 2", "to discard the later changes")

	m.remove("data/self-signed") // as if the certificate were due
	m.runReload().expect(t, 0, "unchanged")
	statusIn(t, m.dir, 0, "apply your own config file again")
	ctlIn(t, m.dir, "apply", "--yes", "own.yaml").must(t, 0)
	statusIn(t, m.dir, 0, "revision 3", "to discard the later changes")
	m.stop(t)
}
