package agent

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// fillDisk makes bundle writes fail until makeRoom is called. Files can still be renamed and removed.
func (r *testAgent) fillDisk() (makeRoom func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var room atomic.Bool
	r.disk.stage = func(release *fleetv1.Release, b *bundle.Bundle, tries uint64) (*bundle.Staged, error) {
		if !room.Load() {
			return nil, syscall.ENOSPC
		}
		return r.disk.directory.Stage(release, b, tries)
	}
	return func() { room.Store(true) }
}

// offerRollback sends an offer marked as a rollback and returns the response.
func (w *fakeStream) offerRollback(t *testing.T, nonce uint64, release *fleetv1.Release, b *bundle.Bundle) *fleetv1.FromNode {
	t.Helper()
	head := &fleetv1.Offer{Nonce: nonce, Release: release, Rollback: true}
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Offer{Offer: head}})
	w.offerLastPart(t, nonce, bundle.Between(nil, b))
	return w.nextResponse(t)
}

func TestRollbackWithAFullDisk(t *testing.T) {
	t.Parallel()
	type release struct {
		epoch, revision uint64
		path            string
		proven          bool // it passes its trial
	}
	good, broken := release{1, 1, "/11", true}, release{2, 5, "/15", false}
	for _, test := range []struct {
		name    string
		served  []release
		offered release
		marked  bool
		restart uint64 // revision served after a restart
		note    string
	}{
		{"node of the wave", []release{good, broken}, release{3, 1, "/11", false}, false, 1, "the same config"},
		{
			"the wave has passed its trial", []release{good, {2, 5, "/15", true}}, release{3, 1, "/11", false},
			false, 1, "the same config",
		},
		{"node outside the wave", []release{good}, release{3, 1, "/11", false}, false, 1, "the same config"},
		{
			"an older config is on disk", []release{good, {1, 2, "/12", false}, broken},
			release{3, 2, "/12", false}, false, 1, "serve revision 1",
		},
		{"only the wave is on disk", []release{broken}, release{3, 1, "/11", false}, false, 5, "serve revision 5"},
		{"rollback by a control node of 0.2.0", []release{good, broken}, release{2, 6, "/11", false}, false, 1, "the same config"},
		{"rollback to an unknown config", []release{good, broken}, release{2, 6, "/10", false}, true, 1, "serve revision 1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			s := newFakeControl(t)
			r := newTestAgent(t, s, testOptions{now: s.clock.now}).run()
			w := s.welcome(t)
			for _, next := range test.served {
				b := bundleOf(t, next.path)
				w.serve(t, next.revision, s.sign(next.epoch, next.revision, b), nil, b)
				if next.proven {
					s.clock.advance(trialTime)
					r.disk.trial.endWhenDue()
				}
			}
			makeRoom := r.fillDisk()
			b := bundleOf(t, test.offered.path)
			offered := s.sign(test.offered.epoch, test.offered.revision, b)
			if test.marked {
				checkPrepared(t, w.offerRollback(t, 10, offered, b), 10)
			} else {
				checkPrepared(t, w.offer(t, 10, offered, nil, b), 10)
			}
			w.commit(t, 10)
			status := w.status(t, "the rollback", func(m *fleetv1.Status) bool { return sameRelease(m.GetApplied(), offered) })
			if got := strings.Join(status.GetNotes(), "; "); !strings.Contains(got, test.note+": no space left on device") {
				t.Errorf("notes: got %q, want %q and the disk error", got, test.note)
			}
			crashed := t.TempDir()
			if err := os.CopyFS(filepath.Join(crashed, bundlesDir), os.DirFS(filepath.Join(r.dir, bundlesDir))); err != nil {
				t.Fatal(err)
			}
			if got := boot(t, s, crashed).revision(); got != test.restart {
				t.Errorf("revision after a crash: got %d, want %d", got, test.restart)
			}

			makeRoom()
			s.clock.advance(saveRetryDelay)
			_ = r.locked(func() error { r.retrySave(); return nil })
			r.stop()
			if got := boot(t, s, r.dir).node.Applied(); !sameRelease(got, offered) {
				t.Errorf("release after a restart with free space: got %v, want %v", got, offered)
			}
		})
	}
}

func TestRollbackThatCannotBeCommittedSurvivesARestart(t *testing.T) {
	t.Parallel()
	s := newFakeControl(t)
	r, w := onTrial(t, s)
	good := bundleOf(t, "/1")
	offered := s.sign(1, 3, good)
	checkPrepared(t, w.offerRollback(t, 3, offered, good), 3)

	r.fillDisk()
	staged, _ := filepath.Glob(filepath.Join(r.dir, bundlesDir, "*.tmp")) // the pattern is valid
	for _, file := range staged {
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
	}
	w.commit(t, 3)
	w.status(t, "the rollback", func(m *fleetv1.Status) bool { return sameRelease(m.GetApplied(), offered) })

	r.stop()
	if got := boot(t, s, r.dir).revision(); got != 1 {
		t.Errorf("revision after a restart = %d, want 1", got)
	}
}

func TestFullDiskRefusesAllButRollbacks(t *testing.T) {
	t.Parallel()
	s := newFakeControl(t)
	r, w := onTrial(t, s)
	r.fillDisk()
	next, old := bundleOf(t, "/3"), bundleOf(t, "/1")
	checkRefused(t, w.offer(t, 3, s.sign(1, 3, next), nil, next), 3, "--data-dir", "no space left")
	checkRefused(t, w.offer(t, 4, s.sign(2, 3, next), nil, next), 4, "--data-dir", "no space left")
	checkRefused(t, w.offerRollback(t, 5, newFakeControl(t).sign(2, 1, old), old), 5, "", "not signed")
	checkRefused(t, w.offerRollback(t, 6, s.sign(1, 1, old), old), 6, "",
		"of the same epoch: the control node has lost data")

	checkPrepared(t, w.offerRollback(t, 7, s.sign(1, 3, old), old), 7)
	w.abort(t, 7)
	checkRefused(t, w.offer(t, 8, s.sign(1, 3, next), nil, next), 8, "--data-dir", "no space left")
	if got := boot(t, s, r.crash(t)).revision(); got != 2 {
		t.Errorf("revision on disk after an aborted rollback: got %d, want 2", got)
	}
}

func TestProcessCanBeReplacedAfterARollbackWithAFullDisk(t *testing.T) {
	t.Parallel()
	s := newFakeControl(t)
	r, w := onTrial(t, s)
	r.fillDisk()
	old := bundleOf(t, "/1")
	w.serve(t, 3, s.sign(2, 1, old), nil, old)
	if err := r.Freeze(t.Context()); err != nil {
		t.Fatalf("Freeze: got %v, want no error", err)
	}
	r.Thaw()
}

func TestRolledBackBundleIsNotAFallback(t *testing.T) {
	t.Parallel()
	s := newFakeControl(t)
	r, w := onTrial(t, s)
	s.clock.advance(trialTime)
	r.disk.trial.endWhenDue()
	old := bundleOf(t, "/1")
	w.serve(t, 3, s.sign(2, 1, old), nil, old)
	for range maxCrashes {
		r = boot(t, s, r.crash(t))
	}
	if got := r.revision(); got != 1 {
		t.Errorf("revision after %d crashes: got %d, want 1", maxCrashes, got)
	}
}
