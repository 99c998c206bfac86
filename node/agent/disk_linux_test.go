package agent

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// smallDisk mounts a 256 KiB file system. It skips the test if mounting is not permitted.
func smallDisk(t *testing.T) string {
	t.Helper()
	testenv.Root(t, "to mount a small disk")
	dir := t.TempDir()
	if err := syscall.Mount("pyserve-test", dir, "tmpfs", 0, "size=256k,mode=0700"); err != nil {
		testenv.Unavailable(t, "cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// fill fills the disk with one file and returns its name.
func fill(t *testing.T, dir string) (file string) {
	t.Helper()
	file = filepath.Join(dir, "filler")
	f, err := os.Create(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for page := make([]byte, 4096); err == nil; {
		_, err = f.Write(page)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	return file
}

func TestFullDiskIsARefusalUntilThereIsSpace(t *testing.T) {
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{dir: smallDisk(t), now: s.clock.now}).run()
	w := s.welcome(t)
	a, b, c := bundleOf(t, "/1"), bundleOf(t, "/2"), bundleOf(t, "/3")
	w.serve(t, 1, s.sign(1, 1, a), nil, a)
	r.passTrial(t, s)
	filler := fill(t, r.dir)
	for nonce := range uint64(3) {
		checkRefused(t, w.offer(t, nonce+2, s.sign(1, 2, b), a, b), nonce+2, "--data-dir", "no space left on device; free disk space")
		if r.revision() != 1 {
			t.Errorf("the node serves revision %d", r.revision())
		}
	}
	if left, _ := filepath.Glob(filepath.Join(r.dir, "bundles", "*.tmp")); len(left) > 0 {
		t.Errorf("left over: %v", left)
	}
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	w.serve(t, 10, s.sign(1, 2, b), a, b)

	// A prepared bundle needs no additional space.
	checkPrepared(t, w.offer(t, 11, s.sign(1, 3, c), b, c), 11)
	fill(t, r.dir)
	w.commit(t, 11)
	if m := w.nextResponse(t); m.GetCommitted().GetApplied().GetRevision() != 3 {
		t.Errorf("the response is %v", m)
	}
	if r = boot(t, s, r.crash(t)); r.revision() != 3 || !r.onTrial() {
		t.Errorf("after a restart the node serves revision %d", r.revision())
	}
}

func TestNodeStartsOnAFullDisk(t *testing.T) {
	s := newFakeControl(t)
	dir := smallDisk(t)
	store(t, dir, s, bundleOf(t, "/1"))
	fill(t, dir)
	if r := boot(t, s, dir); r.revision() != 1 {
		t.Errorf("the node serves revision %d", r.revision())
	}
}

func TestFullDiskIsNotACrash(t *testing.T) {
	s := newFakeControl(t)
	dir := smallDisk(t)
	r, _ := onTrial(t, s)
	r.stop()
	if err := os.CopyFS(dir, os.DirFS(r.dir)); err != nil {
		t.Fatal(err)
	}
	fill(t, dir)
	if r = boot(t, s, dir); r.revision() != 2 || r.disk.trial.failed() != nil {
		t.Errorf("the node serves revision %d, and reports crashes of %v", r.revision(), r.disk.trial.failed())
	}
}

func TestNodeStartsFromAReadOnlyDisk(t *testing.T) {
	s := newFakeControl(t)
	dir := smallDisk(t)
	store(t, dir, s, bundleOf(t, "/1"))
	left := filepath.Join(dir, "bundles", "next-1.tmp") // left behind by a crash
	if err := os.WriteFile(left, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("", dir, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	held, err := OpenDataDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	if !errors.Is(held.ReadOnly, syscall.EROFS) {
		t.Errorf("what cannot be written is %v", held.ReadOnly)
	}
	if second, err := OpenDataDir(dir); err == nil {
		second.Close()
		t.Error("two processes have the directory")
	}
	if r := boot(t, s, dir); r.revision() != 1 {
		t.Errorf("the node serves revision %d", r.revision())
	}
}

func TestFullDiskIsReportedAtTheStart(t *testing.T) {
	dir := smallDisk(t)
	fill(t, dir)
	held, err := OpenDataDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	if !errors.Is(held.ReadOnly, syscall.ENOSPC) {
		t.Errorf("what cannot be written is %v", held.ReadOnly)
	}
	if left, _ := filepath.Glob(filepath.Join(dir, "*.tmp")); len(left) > 0 {
		t.Errorf("left over: %v", left)
	}
}

func TestIssuedCertificatesAreServedWithAFullDisk(t *testing.T) {
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{dir: smallDisk(t), now: s.clock.now}).run()
	w, b := s.welcome(t), bundleOf(t, "/1")
	w.serve(t, 1, s.sign(1, 1, b), nil, b)
	filler := fill(t, r.dir)
	status := w.issue(t, 1, &fleetv1.Issued{Stored: []*fleetv1.IssuedEntry{challengeWith(t, "one")}})
	if notes := strings.Join(status.GetNotes(), "\n"); !strings.Contains(notes, "issued certificates are not saved on disk") ||
		!strings.Contains(notes, "no space left on device") {
		t.Errorf("the notes are %q", notes)
	}
	if err := r.Freeze(t.Context()); err == nil || !strings.Contains(err.Error(), "not saved") {
		t.Errorf("a new process can start without them: %v", err)
	}
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	s.clock.advance(issuedSaveInterval)
	w.status(t, "no note", func(s *fleetv1.Status) bool { return len(s.GetNotes()) == 0 })
	if m, err := readIssued(r.dir); err != nil || len(m.GetStored()) != 1 {
		t.Errorf("saved are %v, %v", m, err)
	}
}
