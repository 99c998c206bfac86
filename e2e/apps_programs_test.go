package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

const giteaUser, giteaPassword = "ann", "password-of-ann"

// application is a running Gitea or Django.
type application struct {
	*process
	address string
}

// startApplication launches a program and waits until it responds at the address.
func startApplication(t *testing.T, c command, address string) application {
	t.Helper()
	p := launch(t, c)
	t.Cleanup(func() {
		if !p.hasEnded() {
			p.stop(t) // SIGKILL would leave its child processes running
		}
	})

	testenv.Poll(t, 4*patience, maxPoll, c.name+" starts", func() string {
		if p.hasEnded() {
			t.Fatalf("%s has ended", c.name)
		}
		if probe(address, "/") == 0 {
			return "no response"
		}
		return ""
	})
	return application{p, address}
}

func appsFile(t *testing.T, name string) string {
	return filepath.Join(testenv.ModuleRoot(t), "e2e", "apps", name)
}

// startGitea starts Gitea with one user.
func startGitea(t *testing.T, rootURL string) application {
	t.Helper()
	dir, address := t.TempDir(), local(freePort(t))
	settings := fmt.Sprintf(`; The tests run as root in a container.
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
ROOT_URL = %s
HTTP_ADDR = 127.0.0.1
HTTP_PORT = %d
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[log]
LEVEL = warn
`, rootURL, port(address))
	if err := os.WriteFile(filepath.Join(dir, "app.ini"), []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}

	gitea := func(args ...string) command {
		global := []string{"--work-path", dir, "--config", filepath.Join(dir, "app.ini")}
		return command{
			name: "gitea", program: testenv.Tool(t, "gitea"), dir: dir, args: append(global, args...),
		}
	}
	runToEnd(t, gitea("migrate"), "").must(t, 0)
	runToEnd(t, gitea("admin", "user", "create", "--username", giteaUser, "--password", giteaPassword,
		"--email", giteaUser+"@example.com", "--must-change-password=false"), "").must(t, 0)
	return startApplication(t, gitea("web"), address)
}

// giteaCreate creates an object with Gitea's API, and returns it.
func giteaCreate(t *testing.T, client *http.Client, url, object string) map[string]any {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader(object))
	if err != nil {
		t.Fatal(err)
	}
	request.SetBasicAuth(giteaUser, giteaPassword)
	request.Header.Set("Content-Type", "application/json")

	r := do(t, client, request)
	if r.status != http.StatusCreated {
		t.Fatalf("POST %s: status %d: %s", url, r.status, r.body)
	}
	return decode(t, result{stdout: r.body})
}

// startDjango starts a version of apps/shop.py.
func startDjango(t *testing.T, version string) application {
	t.Helper()
	address := local(freePort(t))
	return startApplication(t, command{
		name: "django " + version, program: testenv.Tool(t, "gunicorn"),
		args: []string{"--bind", address, "--workers", "2", "--pythonpath", appsFile(t, ""), "shop"},
		env:  []string{"VERSION=" + version, "PYTHONDONTWRITEBYTECODE=1"},
	}, address)
}

// viteBuild builds a version of apps/site with Vite.
func viteBuild(t *testing.T, version, outDir string) {
	t.Helper()
	runToEnd(t, command{
		name: "vite", program: appsFile(t, "node_modules/.bin/vite"),
		args: []string{"build", appsFile(t, "site"), "--outDir", outDir, "--emptyOutDir"},
		env:  []string{"VITE_VERSION=" + version},
	}, "").must(t, 0)
}
