package e2e

import (
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv/pebble"
)

// runDir is a directory in which `pyserve run` is started repeatedly, on the same ports.
type runDir struct {
	*process
	t           *testing.T
	dir, listen string
	flags       []string
}

// runPorts returns the flags that move the addresses of `pyserve run`, except --listen and --admin, to free ports.
func runPorts(t *testing.T) (flags []string) {
	for _, flag := range []string{"--control-listen", "--control-admin", "--control-gossip", "--gossip", "--raft"} {
		flags = append(flags, flag, local(freePort(t)))
	}
	return flags
}

func newRunDir(t *testing.T) *runDir {
	m := &runDir{t: t, dir: t.TempDir(), listen: local(freePort(t))}
	m.flags = append(runPorts(t), "--listen", m.listen, "--admin", "127.0.0.1:0")
	return m
}

func (m *runDir) command(args ...string) command {
	return command{name: "run", program: programs.pyserve, dir: m.dir, args: append(append([]string{"run"}, m.flags...), args...)}
}

func (m *runDir) start(args ...string) {
	m.t.Helper()
	m.process = launch(m.t, m.command(args...))
	m.prints("PyServe is running")
}

func (m *runDir) prints(text string) {
	m.t.Helper()
	eventually(m.t, "run prints "+text, func() string {
		if m.hasEnded() {
			m.t.Fatalf("run has ended: %s", m.stderr.String())
		}
		if !strings.Contains(m.stdout.String(), text) {
			return "not printed"
		}
		return ""
	})
}

func (m *runDir) write(name, text string) {
	m.t.Helper()
	if err := os.WriteFile(filepath.Join(m.dir, name), []byte(text), 0o600); err != nil {
		m.t.Fatal(err)
	}
}

// ctlIn runs pyservectl in a directory, without a context flag.
func ctlIn(t *testing.T, dir string, args ...string) result {
	t.Helper()
	return runToEnd(t, command{name: "pyservectl", program: programs.pyservectl, args: args, dir: dir}, "")
}

// statusIn waits until status --strict exits with the code and prints the texts.
func statusIn(t *testing.T, dir string, code int, texts ...string) {
	t.Helper()
	eventually(t, "the status", func() string { return ctlIn(t, dir, "status", "--strict").problem(code, texts) })
}

func (m *runDir) responds(want string) {
	m.t.Helper()
	client := newClient(m.t, nil, false)
	eventually(m.t, "the response is "+want, func() string {
		if r := get(m.t, client, "http://"+m.listen+"/"); r.body != want {
			return fmt.Sprintf("got %d %q", r.status, r.body)
		}
		return ""
	})
}

func responding(body string) string {
	return "server:\n  timeouts: {shutdown_delay: 0s}\n  rollout: {strategy: all}\n" +
		"  reverse_proxy: [{path: /, respond: {body: " + body + "}}]\n"
}

// TestRunKeepsTheStoredConfig follows a config file through reloads and restarts.
func TestRunKeepsTheStoredConfig(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	m.write("config.yaml", "server: {prot: 80}\n")
	runToEnd(t, m.command("config.yaml"), "").expect(t, 1, "config.yaml:1", "prot")

	m.write("config.yaml", responding("one"))
	m.start("config.yaml")
	m.prints("http://" + m.listen + "\n")
	m.responds("one")
	runToEnd(t, m.command("config.yaml"), "").expect(t, 2, "--data-dir ./data is in use", "SIGHUP")
	m.write("config.yaml", responding("two"))
	m.signal(t, syscall.SIGHUP)
	m.logs(t, "config applied")
	m.responds("two")

	ctlIn(t, m.dir, "rollback").must(t, 0)
	m.kill()
	m.write("config.yaml", "server: {prot: 80}\n")
	m.start("config.yaml")
	m.responds("one")
	statusIn(t, m.dir, 1, "config.yaml:1", "is not applied")
	m.stop(t)

	m.write("config.yaml", responding("two")) // as at the last attempt
	m.flags = append(m.flags, "--log-level", "debug")
	m.start("config.yaml")
	m.logs(t, "config file is unchanged")
	statusIn(t, m.dir, 0, "revision 3")
	m.responds("one")
	m.stop(t)

	m.write("config.yaml", responding("three"))
	m.start("config.yaml")
	m.responds("three")
	m.stop(t)
}

func TestRunExplainsStartupErrors(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	taken, release := hold(t)
	m.flags, m.listen = append(runPorts(t), "--admin", "127.0.0.1:0"), taken
	args := []string{"--from", taken, "--to", newBackend(t, "b").address()}
	runToEnd(t, m.command(args...), "").expect(t, 2, "cannot listen on "+taken, "choose another port")
	release()
	m.start(args...)
	get(t, newClient(t, nil, false), "http://"+taken+"/").received(t)
	m.stop(t)

	l, err := net.Listen("tcp", taken)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	runToEnd(t, m.command(args...), "").expect(t, 2, "cannot listen on "+taken, "choose another port")
	runToEnd(t, m.command("--from", ":8080", "--to", "a:b:c"), "").expect(t, 2, "invalid --to")

	m.write("data/made-by-pyserve-up", "")
	runToEnd(t, m.command(args...), "").expect(t, 2, "created by pyserve up")
}

// TestRunServesWithoutItsControlNode restarts with a store that cannot be opened.
func TestRunServesWithoutItsControlNode(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	m.write("config.yaml", responding("one"))
	m.start("config.yaml")
	m.stop(t)
	m.write("data/control/identity/ca.key", "corrupt")
	m.process = launch(t, m.command("config.yaml"))
	m.logs(t, "the control node has failed")
	m.responds("one")
	m.stop(t)
}

func TestRunGetsACertificate(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	a := pebble.Start(t, pebble.Options{TLSPort: port(m.listen)})
	m.write("config.yaml", acmeDocument(a, newBackend(t, "b"), "challenge: tls-alpn-01", "shop.example.com"))
	var serials []string
	for range 2 {
		m.start("config.yaml")
		m.prints("certificate for shop.example.com: issued by")
		eventually(t, "the certificate is served", func() string {
			leaf, err := handshake(t.Context(), m.listen, "shop.example.com", a.Issuers())
			if err != nil {
				return err.Error()
			}
			serials = append(serials, leaf.SerialNumber.String())
			return ""
		})
		m.kill()
	}
	if serials[0] != serials[1] {
		t.Errorf("the certificate changed from %s to %s in a restart", serials[0], serials[1])
	}
}

func TestRunWithTheLocalCA(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	args := []string{"--from", "wiki.internal:8443", "--to", newBackend(t, "b").address(), "--print-config"}
	runToEnd(t, m.command(args...), "").expect(t, 0, "names a key in --data-dir", "--local-ca")

	m.start(append(args[:4], "--local-ca")...)
	m.prints("get local-ca")
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(ctlIn(t, m.dir, "get", "local-ca").must(t, 0).stdout))
	if _, err := handshake(t.Context(), m.listen, "wiki.internal", roots); err != nil {
		t.Error(err)
	}
	m.stop(t)
}
