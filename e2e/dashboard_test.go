package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// openDashboard starts `pyservectl dashboard` in a directory and returns the address that it printed.
func openDashboard(t *testing.T, dir string, args ...string) (p *process, address string) {
	t.Helper()
	p = launch(t, command{name: "dashboard", program: programs.pyservectl, args: append(args, "dashboard", "--browser=false"), dir: dir})
	eventually(t, "it prints its address", func() string {
		if !strings.Contains(p.stdout.String(), "Ctrl-C") {
			return "it has printed " + p.stdout.String()
		}
		return ""
	})
	address, _, _ = strings.Cut(p.stdout.String(), "\n")
	return p, address
}

// TestDashboardInABrowser checks that the page shows live statistics and the cause of a failure, and fits a
// phone screen.
func TestDashboardInABrowser(t *testing.T) {
	t.Parallel()
	b := startBrowser(t)
	dir, good, closed := t.TempDir(), newBackend(t, "good"), freePort(t)
	document := route("/good", good.port) + fmt.Sprintf("    - {path: /broken, host: 127.0.0.1, port: %d}\n", closed)
	if err := os.WriteFile(filepath.Join(dir, "config.yaml"), []byte(document), 0o600); err != nil {
		t.Fatal(err)
	}
	u := startUp(t, dir, "--port", "0", "--nodes", "1", "config.yaml")
	_, address := openDashboard(t, dir)
	b.call("Emulation.setDeviceMetricsOverride", map[string]any{"width": 390, "height": 800, "deviceScaleFactor": 2, "mobile": true}, nil)
	b.call("Page.navigate", map[string]any{"url": address}, nil)

	client := newClient(t, nil, false)
	shows := func(what, section string, texts ...string) {
		t.Helper()
		eventually(t, "the dashboard shows "+what, func() string {
			get(t, client, "http://"+u.nodes[0]+"/good/x")
			get(t, client, "http://"+u.nodes[0]+"/broken/x")
			shown := b.evaluate(`document.getElementById("` + section + `")?.innerText`)
			for _, text := range texts {
				if !strings.Contains(shown, text) {
					return fmt.Sprintf("%q is not in %q", text, shown)
				}
			}
			return ""
		})
	}
	shows("a failed request with its cause", "failed", "/broken/x", "The backend could not be reached.", local(closed), "connection refused")
	shows("the backends", "backends", good.address(), local(closed))
	rate := `Number([...document.querySelectorAll("#backends tbody tr")].find(row => row.innerText.includes("` + good.address() + `")).querySelector(".number").innerText)`
	eventually(t, "the rate of a backend changes", func() string {
		get(t, client, "http://"+u.nodes[0]+"/good/x")
		if shown := b.evaluate(rate + " > 0"); shown != "true" {
			return "it is " + b.evaluate(rate)
		}
		return ""
	})
	if width := b.evaluate("document.documentElement.scrollWidth"); width != "390" {
		t.Errorf("on a screen of 390 pixels, the page is %s wide", width)
	}
	if len(b.errors) > 0 {
		t.Errorf("the page has errors:\n%s", strings.Join(b.errors, "\n"))
	}
}
