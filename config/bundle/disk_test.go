package bundle

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// past describes the files on disk before a write, and how the write is done.
type past struct {
	name    string
	prepare func(t *testing.T, d *Directory, path string)
	old     uint64 // the revision that loads before the write, or 0
	before  uint64 // the revision that loads if old is rejected, or 0
	proven  bool
	// linkless simulates a file system without hard links.
	linkless bool
	large    bool // the bundle counts as large
}

const newRevision = 9

func pasts() []past {
	saved := func(revisions ...uint64) func(*testing.T, *Directory, string) {
		return func(t *testing.T, d *Directory, _ string) {
			for _, revision := range revisions {
				if err := save(d, &fleetv1.Release{Revision: revision}, sample(t, uint32(revision))); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	all := []past{
		{"the first bundle", saved(), 0, 0, false, false, false},
		{"the second bundle, after a short trial", saved(1), 1, 0, false, false, false},
		{"after one that proven", saved(1, 2), 2, 1, true, false, false},
		{"after one that is still on trial", func(t *testing.T, d *Directory, path string) {
			saved(1, 2)(t, d, path)
			if err := d.SaveTrial(Trial{&fleetv1.Release{Revision: 2}, 1}); err != nil {
				t.Fatal(err)
			}
		}, 2, 1, false, false, false},
		{"over one that is damaged", func(t *testing.T, d *Directory, path string) {
			saved(1, 2)(t, d, path)
			flip(t, filepath.Join(path, currentFile))
		}, 1, 0, false, false, false},
		{"after a crash between the two renames", func(t *testing.T, d *Directory, path string) {
			saved(1, 2)(t, d, path)
			if err := errors.Join(os.Remove(filepath.Join(path, previousFile)),
				os.Link(filepath.Join(path, currentFile), filepath.Join(path, previousFile))); err != nil {
				t.Fatal(err)
			}
		}, 2, 2, true, false, false},
	}
	for _, p := range all {
		p.name, p.linkless = p.name+", without hard links", true
		all = append(all, p)
	}

	large := all[2]
	large.name, large.large = "a large bundle", true
	return append(all, large)
}

func flip(t *testing.T, path string) {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	data[len(data)/2] ^= 1
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

// write stores a bundle as a node does. It calls marked once the trial has started.
func (p past) write(t *testing.T, d *Directory, marked func()) (err error) {
	defer func() {
		if r := recover(); r != nil && r != (any)(stopped{}) {
			panic(r)
		}
	}()
	staged, err := d.Stage(&fleetv1.Release{Revision: newRevision}, sample(t, newRevision), 1)
	if err != nil {
		return err
	}
	if err := staged.BeginTrial(); err != nil {
		staged.Discard()
		return err
	}
	marked()
	return staged.Commit(fallbackFor(p.proven))
}

// open prepares the directory and opens it on the disk f.
func (p past) open(t *testing.T, f *faultyDisk) (*Directory, string) {
	t.Helper()
	path := t.TempDir()
	d, err := openDirectory(path, quickDisk)
	if err != nil {
		t.Fatal(err)
	}
	p.prepare(t, d, path)
	f.linkless = p.linkless
	if d, err = openDirectory(path, f.disk()); err != nil {
		t.Fatal(err)
	}
	if p.large {
		d.largeBytes = 0
	}
	return d, path
}

func (p past) steps(t *testing.T) []string {
	t.Helper()
	f := &faultyDisk{at: -1}
	d, path := p.open(t, f)
	if err := p.write(t, d, func() {}); err != nil {
		t.Fatal(err)
	}
	p.check(t, path, "without a fault", true, true)
	if len(f.steps) < 12 {
		t.Fatalf("only %d steps: %v", len(f.steps), f.steps)
	}
	return f.steps
}

// loaded returns the revision loaded at startup, or 0. It skips the revisions in refused.
func loaded(d *Directory, refused ...uint64) (revision uint64, err error) {
	release, b, _, err := d.Load(func(release *fleetv1.Release, _ *Bundle) error {
		if slices.Contains(refused, release.GetRevision()) {
			return errors.New("refused")
		}
		return nil
	})
	if errors.Is(err, ErrEmpty) {
		return 0, nil
	}
	if err == nil && b.Len() == 0 {
		err = errors.New("the bundle is empty")
	}
	return release.GetRevision(), err
}

// check verifies that the old or the new bundle loads, and that the previous one is available.
func (p past) check(t *testing.T, path, after string, marked, committed bool) {
	t.Helper()
	d, err := openDirectory(path, quickDisk)
	if err != nil {
		t.Fatal(err)
	}
	got, err := loaded(d)
	if err != nil || got != newRevision && (got != p.old || committed) {
		t.Errorf("%s: revision %d is loaded, %v", after, got, err)
	}
	if p.before != 0 {
		if got, err := loaded(d, newRevision); err != nil || got != p.old && got != p.before {
			t.Errorf("%s: behind the new one, revision %d is loaded, %v", after, got, err)
		}
	}
	mark, err := d.Trial()
	if err != nil || marked && mark.Release.GetRevision() != newRevision {
		t.Errorf("%s: the mark says %v, %v", after, mark, err)
	}
	if left, _ := filepath.Glob(filepath.Join(path, "*.tmp")); len(left) > 0 {
		t.Errorf("%s: left over: %v", after, left)
	}
	if err := save(d, &fleetv1.Release{Revision: newRevision + 1}, sample(t, newRevision+1)); err != nil {
		t.Errorf("%s: the next one cannot be saved: %v", after, err)
	}
	if got, err := loaded(d); err != nil || got != newRevision+1 {
		t.Errorf("%s: then revision %d is loaded, %v", after, got, err)
	}
}

// TestFailureAtEveryWriteStep injects a failure or a crash at each call that modifies the disk.
func TestFailureAtEveryWriteStep(t *testing.T) {
	for _, p := range pasts() {
		t.Run(p.name, func(t *testing.T) {
			for at, step := range p.steps(t) {
				ways := []way{fails, failsLate, stopsBefore, stopsAfter}
				if step == "write" {
					ways = append(ways, failsHalfway, stopsHalfway)
				}
				for _, how := range ways {
					f := &faultyDisk{at: at, how: how}
					d, path := p.open(t, f)
					marked := false
					err := p.write(t, d, func() { marked = true })
					after := fmt.Sprintf("step %d, %s, %s", at, step, how)
					p.check(t, path, after, marked, err == nil && !f.dead)
				}
			}
		})
	}
}

// TestDirectoryRecoversFromATemporaryFailure continues with the same Directory after a failed step, without a restart.
func TestDirectoryRecoversFromATemporaryFailure(t *testing.T) {
	for _, p := range pasts() {
		for at := range p.steps(t) {
			for _, how := range []way{fails, failsLate} {
				d, path := p.open(t, &faultyDisk{at: at, how: how})
				p.write(t, d, func() {})
				// After the failure the current bundle is unknown, so none counts as proven.
				again := p
				again.proven = false
				after := fmt.Sprintf("%s: step %d %s, then again", p.name, at, how)
				if err := again.write(t, d, func() {}); err != nil {
					t.Errorf("%s: %v", after, err)
				}
				p.check(t, path, after, true, true)
			}
		}
	}
}

// The previous bundle stays the proven one, however many new ones follow in quick succession.
func TestPreviousBundleIsTheLastProvenOne(t *testing.T) {
	d, err := openDirectory(t.TempDir(), quickDisk)
	if err != nil {
		t.Fatal(err)
	}
	for revision, proven := range []bool{false, true, false, false} {
		staged, err := d.Stage(&fleetv1.Release{Revision: uint64(revision + 1)}, sample(t, uint32(revision+1)), 1)
		if err != nil {
			t.Fatal(err)
		}
		if err := staged.Commit(fallbackFor(proven)); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := loaded(d); err != nil || got != 4 {
		t.Errorf("revision %d is loaded, %v", got, err)
	}
	if got, err := loaded(d, 4); err != nil || got != 1 {
		t.Errorf("behind it, revision %d is loaded, %v", got, err)
	}
}

func TestNewerFileFormatIsReported(t *testing.T) {
	for magic, format := range map[string]string{fileMagic: "pyserve bundle %d\n…", trialMagic: "pyserve trial %d\n…"} {
		if _, err := unseal(magic, fmt.Appendf(nil, format, 12)); err == nil ||
			!strings.Contains(err.Error(), "written by a newer version of PyServe in format 12") {
			t.Errorf("the error is %v", err)
		}
		for _, other := range []string{"", "pyserve", "pyserve other 2\n", fmt.Sprintf(format, 0)} {
			if _, err := unseal(magic, []byte(other)); err == nil || strings.Contains(err.Error(), "newer") {
				t.Errorf("%q: the error is %v", other, err)
			}
		}
	}
}

func fallbackFor(proven bool) Fallback {
	if proven {
		return KeepCurrent
	}
	return KeepPrevious
}
