package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestTextFromAFileIsSentAndNotShown also runs an older node, which treats secrets like any other string.
func TestTextFromAFileIsSentAndNotShown(t *testing.T) {
	t.Parallel()
	old := released(t, "0.1.0")
	c := newCluster(t, "new")
	b := newBackend(t, "b")
	n := c.addNode("old")
	n.program = old.pyserve
	c.start(n)
	c.connected("old")
	document := fmt.Sprintf(`server:
  host: 127.0.0.1
  reverse_proxy:
    - path: /
      host: 127.0.0.1
      port: %d
      request_headers: {set: {Authorization: {file: token}}}
      response_headers: {set: {X-Zone: {file: zone}}}
`, b.port)
	c.write("token", "Bearer hunter-1\r\n")
	c.write("zone", "hunter-zone\n")
	client := newClient(t, nil, false)
	var shown []result
	for i, change := range []string{"route / created", "request_headers: Authorization: (secret) changed"} {
		shown = append(shown, c.apply(document).expect(t, 0, change))
		for _, name := range []string{"new", "old"} {
			got := get(t, client, "http://"+c.node(name).listen+"/").received(t)
			if want := fmt.Sprintf("Bearer hunter-%d", i+1); got.Header.Get("Authorization") != want {
				t.Errorf("node %s sends %q, want %q", name, got.Header.Get("Authorization"), want)
			}
		}
		c.write("token", "Bearer hunter-2")
	}
	file := filepath.Join(t.TempDir(), "running.yaml")
	if err := os.WriteFile(file, []byte(c.ctl("get", "config").must(t, 0).stdout), 0o600); err != nil {
		t.Fatal(err)
	}
	shown = append(shown,
		c.ctl("apply", file).expect(t, 0, "unchanged: revision 2", `"token" was not found: the control node uses its stored copy`),
		c.ctl("explain", "GET", "/", "--node", "new", "-o", "wide").expect(t, 0, "Authorization: (secret)"),
		c.ctl("explain", "GET", "/", "--node", "old", "-o", "json").expect(t, 0, "Authorization: (secret)"),
		c.ctl("rollback").expect(t, 0, "Authorization: (secret) changed"),
		c.ctl("get", "config", "-o", "json").expect(t, 0, "{file: token}"),
		c.ctl("get", "routes", "-o", "json"), c.ctl("history", "-o", "json"), c.ctl("events", "-o", "json"), c.ctl("audit", "-o", "json"),
	)
	for _, r := range shown {
		if strings.Contains(r.stdout+r.stderr, "hunter") {
			t.Errorf("a secret is shown:\n%s%s", r.stdout, r.stderr)
		}
	}
	for _, p := range []*daemon{c.control, c.node("new"), c.node("old")} {
		if strings.Contains(p.stderr.String(), "hunter") {
			t.Errorf("the log of %s has a secret", p.name)
		}
	}
}
