package accesslog

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

func openFile(t *testing.T, path string) *File {
	t.Helper()
	f, err := OpenFile(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func write(t *testing.T, f *File, text string) {
	t.Helper()
	if _, err := f.Write([]byte(text)); err != nil {
		t.Fatal(err)
	}
}

func reopen(t *testing.T, f *File, want bool) {
	t.Helper()
	if reopened, err := f.reopenIfMoved(); reopened != want || err != nil {
		t.Fatalf("reopened %t, %v, want %t", reopened, err, want)
	}
}

func TestFileIsOpenedForAppend(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	if err := os.WriteFile(path, []byte("before\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f := openFile(t, path)
	write(t, f, "after\n")
	reopen(t, f, false)
	// copytruncate must not leave a hole in place of the old lines.
	if err := os.Truncate(path, 0); err != nil {
		t.Fatal(err)
	}
	reopen(t, f, false)
	write(t, f, "later\n")
	if got := read(t, path); got != "later\n" {
		t.Errorf("%q", got)
	}
}

func TestFilePermissions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	openFile(t, path)
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if mode := info.Mode().Perm(); mode&0o007 != 0 {
		t.Errorf("mode %v", mode)
	}
}

func TestRenamedFileIsReopened(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	f := openFile(t, path)
	write(t, f, "1\n")
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	write(t, f, "2\n")
	reopen(t, f, true)
	reopen(t, f, false)
	write(t, f, "3\n")
	if old, now := read(t, path+".1"), read(t, path); old != "1\n2\n" || now != "3\n" {
		t.Errorf("the old file has %q, the new one %q", old, now)
	}
}

func TestReplacedFileIsReopened(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	f := openFile(t, path)
	if err := os.WriteFile(path+".new", []byte("new\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
	reopen(t, f, true)
	write(t, f, "line\n")
	if got := read(t, path); got != "new\nline\n" {
		t.Errorf("%q", got)
	}
}

func TestFullFileIsRotated(t *testing.T) {
	link, path := filepath.Join(t.TempDir(), "access.log"), filepath.Join(t.TempDir(), "on-another-disk.log")
	if err := os.Symlink(path, link); err != nil {
		t.Fatal(err)
	}
	f := openFile(t, link)
	f.RotateAt(4, 2)
	for _, line := range []string{"one\n", "two\n", "six\n", "ten\n"} {
		write(t, f, line[:2])
		reopen(t, f, false)
		write(t, f, line[2:])
		reopen(t, f, true)
	}
	for name, want := range map[string]string{"": "", ".full.1": "ten\n", ".full.2": "six\n"} {
		if got := read(t, path+name); got != want {
			t.Errorf("%q has %q, want %q", path+name, got, want)
		}
	}
	if _, err := os.Stat(path + ".full.3"); err == nil {
		t.Error("more files are kept than two")
	}
}

// The file fills up again after a time-based logrotate run. The files that logrotate created must be kept.
func TestFullFileIsRotatedBesideLogrotate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	f := openFile(t, path)
	f.RotateAt(4, 1)
	write(t, f, "one\n")
	reopen(t, f, true)
	write(t, f, "day")
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	reopen(t, f, true)
	write(t, f, "two\n")
	reopen(t, f, true)
	if full, day := read(t, path+".full.1"), read(t, path+".1"); full != "two\n" || day != "day" {
		t.Errorf("the files have %q and %q", full, day)
	}
}

// A process and its replacement share the file for a while. The new process must keep rotating it after the
// old one exits.
func TestBothProcessesOfAReplacementRotate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	old, next := openFile(t, path), openFile(t, path)
	for _, f := range []*File{old, next} {
		f.RotateAt(4, 2)
	}
	write(t, old, "one\n")
	reopen(t, old, true)
	reopen(t, next, true)
	write(t, next, "two\n")
	reopen(t, next, true)
	if first, second := read(t, path+".full.2"), read(t, path+".full.1"); first != "one\n" || second != "two\n" {
		t.Errorf("the renamed files have %q and %q", first, second)
	}
}

func TestOldFileIsKeptIfReopenFails(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "logs")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	f := openFile(t, filepath.Join(dir, "access.log"))
	if err := os.Rename(dir, dir+".old"); err != nil {
		t.Fatal(err)
	}
	if reopened, err := f.reopenIfMoved(); reopened || err == nil {
		t.Fatalf("reopened %t, %v after the directory was removed", reopened, err)
	}
	write(t, f, "line\n")
	if got := read(t, filepath.Join(dir+".old", "access.log")); got != "line\n" {
		t.Errorf("%q", got)
	}
}

func TestClosedFile(t *testing.T) {
	f := openFile(t, filepath.Join(t.TempDir(), "access.log"))
	for range 2 {
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	}
	if _, err := f.Write([]byte("x")); err == nil {
		t.Error("Write succeeded after Close")
	}
	if reopened, err := f.reopenIfMoved(); reopened || err == nil {
		t.Error("reopenIfMoved succeeded after Close")
	}
}

func TestOpenFileError(t *testing.T) {
	path := filepath.Join(t.TempDir(), "none", "access.log")
	if _, err := OpenFile(path); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("%v, want an error with the path", err)
	}
}

func TestLogReopensFileWithinASecond(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	testenv.Bubble(t, func(t *testing.T) {
		f := openFile(t, path)
		l := newLog(t, Options{Writer: f})
		logTarget(l, "/one")
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if err := os.Rename(path, path+".1"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(1100 * time.Millisecond) // without new entries, so that the old file is closed and its disk space freed
		synctest.Wait()
		if got := read(t, path); got != "" {
			t.Errorf("%q", got)
		}
		logTarget(l, "/two")
		closeLog(t, l)
		if old, now := read(t, path+".1"), read(t, path); !strings.Contains(old, "/one") || !strings.Contains(now, "/two") ||
			strings.Contains(old, "/two") {
			t.Errorf("the old file has %q, the new one %q", old, now)
		}
	})
}

func TestReopenFailureIsReported(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "logs")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	testenv.Bubble(t, func(t *testing.T) {
		var reports bytes.Buffer
		f := openFile(t, filepath.Join(dir, "access.log"))
		l := newLog(t, Options{Writer: f, Logger: slog.New(slog.NewTextHandler(&reports, nil))})
		if err := os.Rename(dir, dir+".old"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
		synctest.Wait()
		if n := strings.Count(reports.String(), "cannot reopen the access log"); n != 1 {
			t.Errorf("%d reports in 30 s, want 1:\n%s", n, &reports)
		}
		logTarget(l, "/")
		closeLog(t, l)
		if l.Written() != 1 || read(t, filepath.Join(dir+".old", "access.log")) == "" {
			t.Error("the entry was lost")
		}
	})
}

// The rest of a partially written line must not go to the new file.
func TestPartialLineIsDroppedAtRotation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	f := openFile(t, path)
	d := &disk{}
	d.fill(10, errFull)
	l := newIdleLog(small(d).withDefaults())
	w := newWriter(l, Options{Writer: d}.withDefaults())
	logTarget(l, "/partial")
	w.drain()
	if !w.partial {
		t.Fatal("no line was partially written")
	}
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	w.to, w.file = f, f
	w.reopen()
	logTarget(l, "/next")
	w.drain()
	if got := read(t, path); strings.Contains(got, "partial") || textLine.FindString(got) == "" {
		t.Errorf("%q", got)
	}
	if l.Written() != 1 || l.Dropped() != 1 {
		t.Errorf("%d written, %d dropped, want one each", l.Written(), l.Dropped())
	}
}

func TestReopen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access.log")
	testenv.Bubble(t, func(t *testing.T) {
		l := newLog(t, Options{Writer: openFile(t, path), FlushInterval: time.Hour})
		logTarget(l, "/one")
		if err := os.Rename(path, path+".1"); err != nil {
			t.Fatal(err)
		}
		l.Reopen()
		synctest.Wait() // no time passes
		logTarget(l, "/two")
		closeLog(t, l)
		if old, now := read(t, path+".1"), read(t, path); !strings.Contains(old, "/one") || !strings.Contains(now, "/two") {
			t.Errorf("the old file has %q, the new one %q", old, now)
		}
		l.Reopen() // a no-op after Close
	})
}
