package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func TestReopenedStoreHasTheWholeState(t *testing.T) {
	t.Parallel()
	for name, snapshots := range map[string]int{"from the log": 0, "from a snapshot": 1, "from a snapshot and the log": 2} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := openIn(t, dir)
			for i := range 80 {
				mustCommit(t, s, map[string]string{"same": "same", "changing": fmt.Sprint(i)}, fmt.Sprint("document ", i))
				if snapshots == 2 && (i == 30 || i == 60) || snapshots == 1 && i == 79 {
					if err := s.Replica.engine.raft.Snapshot().Error(); err != nil {
						t.Fatal(err)
					}
				}
			}
			before := history(t, s)
			closeStore(t, s)
			again := openIn(t, dir)
			if !bytes.Equal(history(t, again), before) {
				t.Fatal("the reopened store is another one")
			}
			if r := mustCommit(t, again, map[string]string{"a": "b"}, ""); r.Number != 81 {
				t.Fatalf("the next revision is %d", r.Number)
			}
		})
	}
}

// TestCopyOfAnOpenStoreHasAllCommits copies the files while the store is open, as a crash would leave them.
func TestCopyOfAnOpenStoreHasAllCommits(t *testing.T) {
	dir, copied := t.TempDir(), filepath.Join(t.TempDir(), "copy")
	s := openIn(t, dir)
	mustCommit(t, s, map[string]string{"a": "one"}, "first")
	mustCommit(t, s, map[string]string{"a": "two"}, "second")
	if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	again := openIn(t, copied)
	if !bytes.Equal(history(t, again), history(t, s)) {
		t.Fatal("the copy is another one")
	}
}

// commitsForever commits and prints each revision after Commit has returned.
func commitsForever(dir string) {
	s, err := Open(context.Background(), Options{Dir: dir, Name: "c1", Key: testKey})
	if err != nil {
		fmt.Println("error:", err)
		return
	}
	for {
		_, next := s.Next()
		r, err := s.Commit(context.Background(), proposal(s, routes(fatal{}, map[string]string{"a": fmt.Sprint(next)}), fmt.Sprint(next)))
		if err != nil {
			fmt.Println("error:", err)
			return
		}
		fmt.Println(r.Number)
		if r.Number%7 == 0 {
			s.Replica.engine.raft.Snapshot()
		}
	}
}

// fatal implements the test interface for code that runs outside a test.
type fatal struct{}

func (fatal) Fatal(args ...any) { panic(fmt.Sprint(args...)) }

func TestKilledProcessLosesNoCommit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	committed := uint64(0)
	for round := range 8 {
		cmd, lines := child(t, "commits forever", dir)
		for i := 0; i <= 3*round && lines.Scan(); i++ {
			if _, err := fmt.Sscan(lines.Text(), &committed); err != nil {
				t.Fatalf("the child printed %q", lines.Text())
			}
		}
		if err := cmd.Process.Kill(); err != nil { // SIGKILL
			t.Fatal(err)
		}
		for lines.Scan() { // output written before the kill
			fmt.Sscan(lines.Text(), &committed)
		}
		cmd.Wait()
		s := openIn(t, dir)
		active := s.Active()
		if active == nil || active.Number < committed {
			t.Fatalf("revision %d was committed, now %+v is active", committed, active)
		}
		if string(active.Document) != fmt.Sprint(active.Number) {
			t.Fatalf("revision %d has document %q", active.Number, active.Document)
		}
		for number := max(1, active.Number-20); number <= active.Number; number++ {
			if got, err := s.Get(number); err != nil || string(got.Document) != fmt.Sprint(number) {
				t.Fatalf("revision %d is %+v, %v", number, got, err)
			}
		}
		committed = active.Number
		closeStore(t, s)
	}
}

func TestSecondOpenOfADirectoryFailsClearly(t *testing.T) {
	dir := t.TempDir()
	s := openIn(t, dir)
	for range 2 {
		_, err := Open(t.Context(), Options{Dir: dir, Name: "c1", Key: testKey})
		want := fmt.Sprintf("data directory %s is in use by another process (pid %d)", dir, os.Getpid())
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Fatalf("got %v, want %q", err, want)
		}
	}
	closeStore(t, s)
	openIn(t, dir)
}

// A child process holds a duplicate of each descriptor between fork and exec.
func TestLockIsReleasedDespiteADuplicateDescriptor(t *testing.T) {
	dir := t.TempDir()
	for range 2 {
		lock, err := Acquire(dir)
		if err != nil {
			t.Fatal(err)
		}
		duplicate, err := syscall.Dup(int(lock.file.Fd()))
		if err != nil {
			t.Fatal(err)
		}
		defer syscall.Close(duplicate)
		if err := lock.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestServerKeepsItsIDWhenTheControlIsRenamed(t *testing.T) {
	dir := t.TempDir()
	s := openIn(t, dir)
	mustCommit(t, s, map[string]string{"a": "one"}, "")
	closeStore(t, s)
	s, err := Open(t.Context(), Options{Dir: dir, Name: "another", Key: testKey})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	servers := s.Replica.engine.raft.GetConfiguration().Configuration().Servers
	if len(servers) != 1 || servers[0].ID != "c1" || s.Active().Number != 1 {
		t.Fatalf("servers %v", servers)
	}
}

func TestOpenWithoutDirectoryOrNameIsRefused(t *testing.T) {
	for _, o := range []Options{{Name: "c1", Key: testKey}, {Dir: t.TempDir(), Key: testKey}, {Dir: t.TempDir(), Name: "c1"}} {
		if _, err := Open(t.Context(), o); err == nil {
			t.Errorf("%+v was opened", o)
		}
	}
}

func TestErrorNamesTheInvalidDirectory(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{file, filepath.Join(file, "below")} {
		if _, err := Open(t.Context(), Options{Dir: dir, Name: "c1", Key: testKey}); err == nil || !strings.Contains(err.Error(), dir) {
			t.Errorf("got %v", err)
		}
	}
}

func TestSecretsAreOwnerOnly(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "store")
	s := openIn(t, dir)
	mustCommit(t, s, map[string]string{"a": "one"}, "")
	for path, want := range map[string]os.FileMode{
		dir: 0o700, filepath.Join(dir, logFile): 0o600, filepath.Join(dir, snapshotsDir): 0o700,
	} {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: %v, %v", path, info.Mode(), err)
		}
	}
}

func TestPartialFilesAreRemovedAfterCrash(t *testing.T) {
	dir := t.TempDir()
	unfinished := filepath.Join(dir, snapshotsDir, "1-2-3.tmp")
	if err := os.MkdirAll(unfinished, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, logFile+".new"), []byte("half a log"), 0o600); err != nil {
		t.Fatal(err)
	}
	openIn(t, dir)
	entries, err := os.ReadDir(dir)
	if _, gone := os.Stat(unfinished); err != nil || len(entries) != 3 || !os.IsNotExist(gone) {
		t.Fatalf("there are %v, %v", entries, err)
	}
}

// damaged creates a store with a snapshot and later entries, modifies its files, and returns the error of Open.
func damaged(t *testing.T, harm func(dir string) error) error {
	t.Helper()
	dir := t.TempDir()
	s := openIn(t, dir)
	for i := range 20 {
		mustCommit(t, s, map[string]string{"a": fmt.Sprint(i)}, strings.Repeat(fmt.Sprint(i), 10_000))
		if i == 10 {
			if err := s.Replica.engine.raft.Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
		}
	}
	closeStore(t, s)
	if err := harm(dir); err != nil {
		t.Fatal(err)
	}
	s, err := Open(t.Context(), Options{Dir: dir, Name: "c1", Key: testKey})
	if err == nil {
		closeStore(t, s)
	}
	return err
}

func snapshotState(t *testing.T, dir string) string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(dir, snapshotsDir, "*", "state.bin"))
	if err != nil || len(found) != 1 {
		t.Fatalf("snapshots %v, %v", found, err)
	}
	return found[0]
}

func TestCorruptFilesAreAnErrorAndNotAPanic(t *testing.T) {
	t.Parallel()
	overwrite := func(path string, offset int64, with []byte) error {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = f.WriteAt(with, offset)
		return err
	}
	for name, c := range map[string]struct {
		harm func(dir string) error
		want string
	}{
		"snapshot damaged": {func(dir string) error {
			return overwrite(snapshotState(t, dir), 20, bytes.Repeat([]byte{0xff}, 8))
		}, "move it out of"},
		"snapshot cut": {func(dir string) error { return os.Truncate(snapshotState(t, dir), 30) }, "move it out of"},
		"log missing":  {func(dir string) error { return os.Remove(filepath.Join(dir, logFile)) }, "raft.db is missing"},
		"log empty":    {func(dir string) error { return os.Truncate(filepath.Join(dir, logFile), 0) }, "raft.db"},
		"log cut":      {func(dir string) error { return os.Truncate(filepath.Join(dir, logFile), 10_000) }, "raft.db"},
		"log garbage": {func(dir string) error {
			return os.WriteFile(filepath.Join(dir, logFile), bytes.Repeat([]byte("garbage!"), 10_000), 0o600)
		}, "raft.db"},
		"log begins too late": {func(dir string) error {
			log, err := openBolt(filepath.Join(dir, logFile))
			if err != nil {
				return err
			}
			return errors.Join(log.DeleteRange(1, 18), log.Close())
		}, "the entries in between are lost"},
		"entry missing": {func(dir string) error {
			log, err := openBolt(filepath.Join(dir, logFile))
			if err != nil {
				return err
			}
			return errors.Join(log.DeleteRange(18, 18), log.Close())
		}, "entry 18"},
		"entry of a newer version": {func(dir string) error {
			return appendEntry(dir, sealed(t, &storev1.Command{Version: CommandVersion + 1}))
		}, "newer version"},
		"entry of garbage": {func(dir string) error { return appendEntry(dir, []byte("garbage")) }, "corrupt"},
	} {
		t.Run(name, func(t *testing.T) {
			err := damaged(t, c.harm)
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Fatalf("got %v, want an error with %q", err, c.want)
			}
		})
	}
	// If the log still holds all entries of the snapshot, it is enough to move the snapshot away.
	err := damaged(t, func(dir string) error { return os.RemoveAll(filepath.Dir(snapshotState(t, dir))) })
	if err != nil {
		t.Fatal(err)
	}
}

func TestZeroedPageIsNotAPanic(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := openIn(t, dir)
	for i := range 20 {
		mustCommit(t, s, map[string]string{"a": fmt.Sprint(i)}, strings.Repeat("x", 500))
	}
	closeStore(t, s)
	path := filepath.Join(dir, logFile)
	intact, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	detected, page := 0, os.Getpagesize()
	for at := 0; at < len(intact); at += page {
		for _, kept := range []int{0, 16, 32, 512} { // a page header, and each element, has 16 bytes
			content := bytes.Clone(intact)
			clear(content[at+kept : at+page])
			if err := os.WriteFile(path, content, 0o600); err != nil {
				t.Fatal(err)
			}
			if log, err := openBolt(path); err == nil {
				log.Close()
			} else if detected++; !strings.Contains(err.Error(), "is corrupt") {
				t.Errorf("offset %d: %v", at+kept, err)
			}
		}
	}
	if detected == 0 {
		t.Error("no corrupt page was detected")
	}
}

func appendEntry(dir string, data []byte) error {
	log, err := openBolt(filepath.Join(dir, logFile))
	if err != nil {
		return err
	}
	defer log.Close()
	last, err := log.LastIndex()
	if err != nil {
		return err
	}
	return log.StoreLog(&raft.Log{Index: last + 1, Term: 1, Type: raft.LogCommand, Data: data})
}

func TestOpenEndsWithItsContext(t *testing.T) {
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	dir := t.TempDir()
	if _, err := Open(cancelled, Options{Dir: dir, Name: "c1", Key: testKey}); !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v", err)
	}
	openIn(t, dir) // the failed Open left nothing locked
}

func BenchmarkOpen(b *testing.B) {
	dir := b.TempDir()
	s := openIn(b, dir)
	mustCommit(b, s, map[string]string{"a": "one"}, "")
	closeStore(b, s)
	for b.Loop() {
		s, err := Open(b.Context(), Options{Dir: dir, Name: "c1", Key: testKey})
		if err != nil {
			b.Fatal(err)
		}
		closeStore(b, s)
	}
}
