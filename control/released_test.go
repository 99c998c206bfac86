package control

import (
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/pyserve/pyserve/control/access/audit"
	"github.com/pyserve/pyserve/control/store"
)

// TestOpensTheDataOfTheRelease opens the data directory of a control of 0.1.0. TestReleasedData in e2e made it.
func TestOpensTheDataOfTheRelease(t *testing.T) {
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-xzf", "testdata/released.tar.gz", "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v\n%s", err, out)
	}
	o := optionsFor(filepath.Join(dir, "control"))
	o.Name = "control"
	o.Now = func() time.Time { return time.Date(2026, 12, 24, 0, 0, 0, 0, time.UTC) } // its certificates expire
	c := start(t, o)
	active := c.store.Active()
	if active.Number != 73 || active.Message != "the last one" || len(c.store.Revisions()) != 73 {
		t.Errorf("the active revision is %+v of %d", active.Revision, len(c.store.Revisions()))
	}
	for _, r := range c.store.Revisions() {
		if _, err := c.store.Get(r.Number); err != nil {
			t.Error(err)
		}
	}
	if _, ok := c.store.Node("n1"); !ok {
		t.Error("the node n1 is missing")
	}
	if !slices.ContainsFunc(c.store.Tokens(), func(t store.Token) bool { return t.Pattern == "edge-*" }) {
		t.Errorf("the tokens are %+v", c.store.Tokens())
	}
	if !slices.ContainsFunc(c.store.Contexts(), func(c store.Context) bool { return c.Name == "carol" }) {
		t.Errorf("the contexts are %+v", c.store.Contexts())
	}
	if anchor, entries := c.store.Audit(); len(entries) < 70 || audit.Verify(anchor, entries) != nil {
		t.Errorf("the audit trail has %d entries: %v", len(entries), audit.Verify(anchor, entries))
	}
}
