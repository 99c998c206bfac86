package e2e

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

const runIdentity = "data/node/identity.json"

// stoppedRun returns the directory of a process that has served two revisions, the last of which
// responds "one".
func stoppedRun(t *testing.T) *runDir {
	m := newRunDir(t)
	m.flags = append(m.flags, "--name", "web1")
	m.write("config.yaml", responding("zero"))
	m.start("config.yaml")
	m.reloads("one")
	m.stop(t)
	return m
}

// reloads checks that an edit is applied.
func (m *runDir) reloads(body string) {
	m.t.Helper()
	m.write("config.yaml", responding(body))
	m.runReload().must(m.t, 0)
	m.responds(body)
}

func (m *runDir) read(name string) []byte {
	m.t.Helper()
	data, err := os.ReadFile(filepath.Join(m.dir, name))
	if err != nil {
		m.t.Fatal(err)
	}
	return data
}

func (m *runDir) flag(name string) string { return m.flags[slices.Index(m.flags, name)+1] }

// shiftCertificate replaces the node's certificate with one that is valid for a day, starting in
// the given days.
func (m *runDir) shiftCertificate(days int) {
	m.t.Helper()
	must := func(err error) {
		m.t.Helper()
		if err != nil {
			m.t.Fatal(err)
		}
	}
	var id map[string]any
	must(json.Unmarshal(m.read(runIdentity), &id))
	node, err := tls.X509KeyPair([]byte(id["certificate"].(string)), []byte(id["key"].(string)))
	must(err)
	ca, err := tls.X509KeyPair(m.read("data/control/identity/ca.crt"), m.read("data/control/identity/ca.key"))
	must(err)

	node.Leaf.NotBefore, node.Leaf.NotAfter = time.Now().AddDate(0, 0, days), time.Now().AddDate(0, 0, days+1)
	der, err := x509.CreateCertificate(rand.Reader, node.Leaf, ca.Leaf, node.Leaf.PublicKey, ca.PrivateKey)
	must(err)
	id["certificate"] = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	data, err := json.Marshal(id)
	must(err)
	m.write(runIdentity, string(data))
}

func TestRunEnrollsItsNodeAgain(t *testing.T) {
	t.Parallel()
	for name, harm := range map[string]func(*runDir){
		"expired":          func(m *runDir) { m.shiftCertificate(-60) },
		"not yet valid":    func(m *runDir) { m.shiftCertificate(60) },
		"corrupt identity": func(m *runDir) { m.write(runIdentity, "{") },
		"lost node":        func(m *runDir) { m.remove("data/node") },
		"new store":        func(m *runDir) { m.remove("data/control/store") },
		"new cluster":      func(m *runDir) { m.remove("data/control") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := stoppedRun(t)
			harm(m)
			m.start("config.yaml")
			m.responds("one")
			statusIn(t, m.dir, 0, "converged")
			m.reloads("two")
			m.stop(t)
		})
	}
}

func TestRunFetchesALostSiteAgain(t *testing.T) {
	t.Parallel()
	m := newRunDir(t)
	if err := os.Mkdir(filepath.Join(m.dir, "site"), 0o700); err != nil {
		t.Fatal(err)
	}
	m.write("site/index.html", "index")
	m.write("config.yaml", strings.Replace(responding("x"), "respond: {body: x}", "files: {dir: site}", 1))
	for range 2 {
		m.start("config.yaml")
		m.responds("index")
		statusIn(t, m.dir, 0, "converged")
		m.stop(t)
		m.remove("data/node/sites")
	}
}

func TestRunDoesNotUndoARevocation(t *testing.T) {
	t.Parallel()
	testenv.Long(t, "each start with a revoked node waits for the config file's result")
	m := stoppedRun(t)
	m.start("config.yaml")
	statusIn(t, m.dir, 0, "converged")
	ctlIn(t, m.dir, "node", "revoke", "web1").must(t, 0)
	for range 2 {
		m.logs(t, "the node was revoked; to enroll it again, remove")
		m.responds("one")
		m.stop(t)
		m.write(runIdentity, "corrupt")
		m.start("config.yaml")
	}
	m.stop(t)

	m.remove(runIdentity)
	m.start("config.yaml")
	m.reloads("two")
	m.stop(t)
}

func TestRunStaysRevoked(t *testing.T) {
	t.Parallel()
	testenv.Long(t, "each start with a revoked node waits for the config file's result")
	for name, harm := range map[string]func(*runDir){
		"new store": func(m *runDir) { m.remove("data/control/store") },
		"other default name": func(m *runDir) {
			m.write(runIdentity, "")
			m.flags = m.flags[:slices.Index(m.flags, "--name")]
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := stoppedRun(t)
			m.start("config.yaml")
			ctlIn(t, m.dir, "node", "revoke", "web1").must(t, 0)
			m.stop(t)

			harm(m)
			m.start("config.yaml")
			m.logs(t, "the node was revoked")
			m.logs(t, "cannot apply the config yet")
			m.stop(t)

			m.remove(runIdentity)
			m.start("config.yaml")
			m.reloads("two")
			statusIn(t, m.dir, 0, "web1", "converged")
			m.stop(t)

			m.remove("data/control/store") // the remedy has cleared the mark
			m.start("config.yaml")
			m.reloads("three")
			m.stop(t)
		})
	}
}

func TestRunOpensNoRouteWithoutARecord(t *testing.T) {
	t.Parallel()
	m := stoppedRun(t)
	m.start("config.yaml")
	m.protect(programs.pyservectl)
	ctlIn(t, m.dir, "backup", "backup").must(t, 0)
	m.stop(t)
	restart := func() {
		t.Helper()
		m.start("config.yaml")
		m.prints("notice (config_file): config.yaml differs from revision 3")
		m.isProtected()
		m.stop(t)
	}

	m.write("data/control/last-attempt.json", "")
	restart()

	m.remove("data/control/last-attempt.json")
	m.remove("data/control/store")
	m.start("config.yaml")
	statusIn(t, m.dir, 1, "opens route")
	ctlIn(t, m.dir, "restore", "--yes", "backup").must(t, 0)
	statusIn(t, m.dir, 0, "converged")
	m.stop(t)
	restart()

	m.start("config.yaml")
	m.reloads("two")
	m.stop(t)
}

func TestReloadOpensNoRouteAfterDataLoss(t *testing.T) {
	t.Parallel()
	for _, store := range []string{"new", "old"} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			m := newRunDir(t)
			flags := []string{"--from", ":8080", "--to", newBackend(t, "a").address()}
			control, saved := filepath.Join(m.dir, "data/control"), filepath.Join(m.dir, "saved")
			m.start(flags...)
			m.stop(t)
			if err := os.Rename(control, saved); err != nil {
				t.Fatal(err)
			}
			if err := os.CopyFS(control, os.DirFS(saved)); err != nil {
				t.Fatal(err)
			}
			m.start(flags...)
			m.protect(programs.pyservectl)
			m.stop(t)

			m.remove("data/control")
			if store == "old" {
				if err := os.Rename(saved, control); err != nil {
					t.Fatal(err)
				}
			}
			m.start(flags...)
			m.signal(t, syscall.SIGHUP)
			m.runReload("--detach").expect(t, 1, "opens route", "pyserve reload --yes")
			m.isProtected()
			m.runReload("--detach", "--yes").must(t, 0)
			if got := probe(m.listen, "/"); got != http.StatusOK {
				t.Errorf("status after --yes = %d, want 200", got)
			}
			m.stop(t)
		})
	}
}

func TestRunServesWhileAControlPortIsTaken(t *testing.T) {
	t.Parallel()
	testenv.Long(t, "waits for the control node's next start")
	m := stoppedRun(t)
	l, err := net.Listen("tcp", m.flag("--control-admin"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	m.process = launch(t, m.command("config.yaml"))
	m.logs(t, "--control-admin: cannot listen")
	m.responds("one")

	l.Close()
	m.prints("PyServe is running")
	m.reloads("two")
	m.stop(t)
}

// TestRunSurvivesTheLossOfAnyFile deletes, empties and partly zeroes each file of the data
// directory. The process must serve, and then apply an edit, if necessary after the remedy that it
// names.
func TestRunSurvivesTheLossOfAnyFile(t *testing.T) {
	t.Parallel()
	testenv.Long(t, "starts pyserve run three times for each file")
	intact := stoppedRun(t)
	data := os.DirFS(filepath.Join(intact.dir, "data"))
	harms := map[string]func(m *runDir, name string){
		"deleted": (*runDir).remove,
		"emptied": func(m *runDir, name string) { m.write(name, "") },
		"zeroed": func(m *runDir, name string) {
			content := m.read(name)
			clear(content[len(content)/4 : len(content)*3/4])
			m.write(name, string(content))
		},
	}

	err := fs.WalkDir(data, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		t.Run(name, func(t *testing.T) {
			m := &runDir{t: t, dir: t.TempDir(), listen: intact.listen, flags: intact.flags} // the files name these ports
			for how, harm := range harms {
				t.Log(how)
				m.remove("data")
				if err := os.CopyFS(filepath.Join(m.dir, "data"), data); err != nil {
					t.Fatal(err)
				}
				m.write("config.yaml", responding("one"))
				harm(m, "data/"+name)
				m.recovers("data/" + name)
			}
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// recovers starts the process after the loss of a file, and follows the remedy if the control node fails.
func (m *runDir) recovers(lost string) {
	m.t.Helper()
	before, _ := os.ReadFile(filepath.Join(m.dir, lost))
	m.process = launch(m.t, m.command("config.yaml"))
	failed := false
	eventually(m.t, "the control node starts or fails", func() string {
		failed = strings.Contains(m.stderr.String(), "the control node has failed")
		if failed || m.hasEnded() || strings.Contains(m.stdout.String(), "PyServe is running") {
			return ""
		}
		return "neither"
	})
	if m.hasEnded() {
		m.t.Fatalf("run has ended: %s", m.stderr.String())
	}

	if failed {
		m.responds("one")
		m.logs(m.t, filepath.Join("data", "control")+" aside, and start it again")
		m.kill()
		if after, _ := os.ReadFile(filepath.Join(m.dir, lost)); !slices.Equal(before, after) {
			m.t.Errorf("%s was replaced", lost)
		}
		m.remove("data/control")
		m.start("config.yaml")
	}
	m.responds("one")
	m.reloads("two")
	m.kill()
}
