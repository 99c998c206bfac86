package store

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
)

func TestVolatileStoreKeepsRevisionsOnlyInItsState(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(t.Context(), Options{Dir: dir, Name: "c1", Key: testKey, Volatile: true})
	if err != nil {
		t.Fatal(err)
	}
	defer closeStore(t, s)

	const revisions = 2*snapshotEntries + 1
	for i := range revisions {
		mustCommit(t, s, map[string]string{"a": fmt.Sprint(i)}, fmt.Sprint("config ", i+1))
		if i == revisions-2 {
			snapshot := func(node *raft.Raft) raft.Future { return node.Snapshot() }
			if err := s.Replica.await(t.Context(), snapshot); err != nil {
				t.Fatal(err)
			}
		}
	}

	for _, number := range []uint64{1, revisions} {
		got, err := s.Get(number)
		if err != nil {
			t.Fatal(err)
		}
		if want := fmt.Sprint("config ", number); string(got.Document) != want {
			t.Errorf("revision %d has the config %q, want %q", number, got.Document, want)
		}
	}

	log := s.Replica.storage
	first, _ := log.FirstIndex() // a log in memory never fails
	last, _ := log.LastIndex()
	if n := last - first + 1; n > snapshotEntries+1 {
		t.Errorf("the log has %d entries after a snapshot, want at most %d", n, snapshotEntries+1)
	}
	var entry raft.Log
	if err := log.GetLog(last, &entry); err != nil || len(entry.Data) > 0 {
		t.Errorf("the last entry has %d bytes and the error %v, want neither", len(entry.Data), err)
	}
	for _, pattern := range []string{logFile, filepath.Join(snapshotsDir, "*")} {
		if found, _ := filepath.Glob(filepath.Join(dir, pattern)); found != nil {
			t.Errorf("the store has written %q", found)
		}
	}
}
