package e2e

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// TestAliases checks that the spellings of earlier releases have the same output, exit code and audit entries as the
// current ones.
func TestAliases(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c.mustApply(route("/", newBackend(t, "b").port))
	viewer := c.write("viewer.yaml", c.ctl("context", "create", "victor", "--role", "viewer").must(t, 0).stdout)
	denied := "--context " + viewer
	rotations := []string{denied, "", "-o json", "--cancel"}
	reads := []string{denied, "", "-o json"}
	for _, tt := range []struct {
		alias, current string
		runs           []string // arguments of each run
	}{
		{"drain n1", "node drain n1", []string{denied, "--force --detach", "--force --detach -o json"}},
		{"undrain n1", "node undrain n1", reads},
		{"token list", "get tokens", reads},
		{"context list", "get contexts", reads},
		{"gossip rotate", "keys rotate gossip", rotations},
		{"gossip status", "keys status gossip", reads},
		{"release rotate", "keys rotate signing", rotations},
		{"release status", "keys status signing", reads},
		{"seal rotate", "keys rotate storage", rotations},
		{"seal status", "keys status storage", reads},
		{"session rotate", "keys rotate session", reads},
		{"ca status", "keys status ca", reads},
		{"ca rotate", "keys rotate ca", []string{"-o json", "--finish"}}, // last: it invalidates the viewer
	} {
		got, want := c.transcript(t, tt.alias, tt.runs), c.transcript(t, tt.current, tt.runs)
		if got != want {
			t.Errorf("%s:\n%s\nwant the same as %s:\n%s", tt.alias, got, tt.current, want)
		}
		if !strings.Contains(want, "exit code 0") {
			t.Errorf("%s never succeeds:\n%s", tt.current, want)
		}
	}
}

// keyOrTime matches what differs between two rotations.
var keyOrTime = regexp.MustCompile(`[0-9a-f]{8,}|\d{4}-\d\d-\d\dT[\d:]+Z`)

// transcript runs a command once for each of runs, and returns the results and the users' new audit entries.
func (c *cluster) transcript(t *testing.T, command string, runs []string) string {
	t.Helper()
	before, all := len(c.userAudit(t)), ""
	for _, args := range runs {
		r := c.ctl(strings.Fields(command + " " + args)...)
		all += fmt.Sprintf("%s%sexit code %d\n", r.stdout, r.stderr, r.code)
	}
	return keyOrTime.ReplaceAllString(all+strings.Join(c.userAudit(t)[before:], "\n"), "X")
}

// userAudit returns the audit entries of users.
func (c *cluster) userAudit(t *testing.T) (entries []string) {
	t.Helper()
	var trail struct {
		Entries []struct{ Actor, Role, Method, What, Outcome string }
	}
	if err := json.Unmarshal([]byte(c.ctl("audit", "-o", "json").must(t, 0).stdout), &trail); err != nil {
		t.Fatal(err)
	}
	for _, e := range trail.Entries {
		if e.Role == "admin" || e.Role == "viewer" {
			entries = append(entries, fmt.Sprint(e))
		}
	}
	return entries
}
