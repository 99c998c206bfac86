package agent

import (
	"os"
	"testing"
	"time"
)

// testdata/released is the data directory of a 0.1.0 node that served revisions 1 and 2. Its cluster no
// longer exists.
func TestNodeServesFromADirectoryOfTheRelease(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/released")); err != nil {
		t.Fatal(err)
	}
	id, err := LoadIdentity(dir)
	if err != nil {
		t.Fatal(err)
	}
	if id.Name != "n1" || len(id.GossipKeys) == 0 || len(id.Voucher) == 0 {
		t.Errorf("the identity is incomplete: %s, %d gossip keys, a voucher of %d bytes", id.Name, len(id.GossipKeys), len(id.Voucher))
	}
	from, _ := id.Lifetime()
	s := newFakeControl(t)
	s.clock.advance(time.Until(from.Add(time.Hour)))
	r := newTestAgent(t, s, testOptions{dir: dir, identity: id, now: s.clock.now})
	if r.revision() != 2 || !r.disk.current {
		t.Errorf("the node serves revision %d", r.revision())
	}
	if m := r.disk.trial.mark; m == nil || m.Release.GetRevision() != 2 {
		t.Errorf("the trial's mark is %v", m)
	}
	if err := os.Remove(dir + "/bundles/current.bundle"); err != nil {
		t.Fatal(err)
	}
	if r = newTestAgent(t, s, testOptions{dir: dir, identity: id, now: s.clock.now}); r.revision() != 1 {
		t.Errorf("the node serves revision %d instead of the previous one", r.revision())
	}
}
