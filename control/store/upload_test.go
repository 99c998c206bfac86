package store

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/audit"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// largeBody returns a route body that contains text and is large enough to need an upload.
func largeBody(text string) string {
	return strings.Repeat("0123456789abcdef", minUploadBytes/16) + text
}

// uploadOf returns the commands that upload a revision and activate it.
func uploadOf(t interface{ Fatal(...any) }, s *state, b *bundle.Bundle, document string) (parts []*storev1.Command, last *storev1.Command) {
	uploaded, commit, err := splitRevision(commitOf(t, s, b, document).GetCommitRevision())
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range uploaded {
		parts = append(parts, &storev1.Command{Version: uploadVersion, Action: &storev1.Command_UploadPart{UploadPart: part}})
	}
	return parts, &storev1.Command{Version: uploadVersion, Action: &storev1.Command_CommitUpload{CommitUpload: commit}}
}

// reread returns the state restored from a snapshot of s.
func reread(t interface{ Fatal(...any) }, s *state) *state {
	out, err := readSnapshot(bytes.NewReader(written(t, s)), nil)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// TestUploadHasTheResultOfOneCommand splits a revision at different offsets, resends some parts, and restores
// from a snapshot midway.
func TestUploadHasTheResultOfOneCommand(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		whole, uploaded := newState(), newState()
		for i := range rapid.IntRange(1, 4).Draw(t, "revisions") {
			b := routes(t, rapid.MapOf(rapid.StringMatching(`[a-c]{0,2}`), rapid.StringMatching(`[x-z]{0,9}`)).Draw(t, "bundle"))
			document := fmt.Sprint("document ", i)
			parts, last := uploadOf(t, uploaded, b, document)
			encoded := parts[0].GetUploadPart() // the only part, smaller than partBytes
			for from := 0; from < len(encoded.GetData()); {
				to := rapid.IntRange(from+1, len(encoded.GetData())).Draw(t, "end")
				again := rapid.IntRange(0, from).Draw(t, "start")
				mustApply(t, uploaded, &storev1.Command{Action: &storev1.Command_UploadPart{UploadPart: &storev1.UploadPart{
					Sha256: encoded.GetSha256(), Parent: encoded.GetParent(), Offset: uint64(again), Data: encoded.GetData()[again:to],
				}}})
				if from = to; rapid.Bool().Draw(t, "snapshot") {
					uploaded = reread(t, uploaded)
				}
			}
			mustApply(t, whole, commitOf(t, whole, b, document))
			mustApply(t, uploaded, last)
			checkBodies(t, uploaded)
			uploaded.used = 0 // the snapshot would state the version
			if !bytes.Equal(written(t, uploaded), written(t, whole)) {
				t.Fatal("the uploaded revision leaves another state")
			}
		}
	})
}

func TestIncompleteUploadIsNotActivated(t *testing.T) {
	s := newState()
	mustApply(t, s, commitOf(t, s, routes(t, map[string]string{"a": "one"}), "one"))
	next := routes(t, map[string]string{"a": largeBody("two")})
	parts, last := uploadOf(t, s, next, "two")
	if len(parts) != minUploadBytes/partBytes+1 {
		t.Fatalf("%d parts", len(parts))
	}
	changed := func(change func(*storev1.UploadPart)) *storev1.Command {
		again, _ := uploadOf(t, s, next, "two")
		change(again[2].GetUploadPart())
		return again[2]
	}
	mustApply(t, s, parts[0])
	mustApply(t, s, parts[1])
	before := written(t, s)
	for name, c := range map[string]*storev1.Command{
		"the revision":             last,
		"a part after a gap":       parts[3],
		"a part of another parent": changed(func(p *storev1.UploadPart) { p.Parent = 0 }),
		"the middle of another":    changed(func(p *storev1.UploadPart) { p.Sha256 = make([]byte, 32) }),
		"a part without a hash":    changed(func(p *storev1.UploadPart) { p.Sha256 = nil }),
		"an empty part":            changed(func(p *storev1.UploadPart) { p.Data = nil }),
	} {
		if err := s.apply(c); err == nil {
			t.Errorf("%s was applied", name)
		}
		if !bytes.Equal(written(t, s), before) {
			t.Fatalf("%s changed the state", name)
		}
	}
	for _, part := range parts[2:] {
		mustApply(t, s, part)
	}
	mustApply(t, s, last)
	if string(s.active.document) != "two" || s.active.Number != 2 {
		t.Errorf("the active revision is %+v", s.active.Revision)
	}
}

func TestOnlyOneUploadIsKept(t *testing.T) {
	s := newState()
	parts, _ := uploadOf(t, s, routes(t, map[string]string{"a": largeBody("one")}), "one")
	for _, part := range parts {
		mustApply(t, s, part)
	}
	other, _ := uploadOf(t, s, routes(t, map[string]string{"a": largeBody("two")}), "two")
	mustApply(t, s, other[0])
	if s.upload.size != partBytes || len(s.upload.parts) != 1 {
		t.Errorf("%d bytes are kept after another upload began", s.upload.size)
	}
	mustApply(t, s, commitOf(t, s, routes(t, map[string]string{"a": "small"}), "small"))
	if s.upload.size != 0 || s.upload.parts != nil {
		t.Errorf("%d bytes are kept after the next revision", s.upload.size)
	}
	if err := s.apply(other[1]); !errors.Is(err, ErrConflict) {
		t.Errorf("the upload continues with %v", err)
	}
}

// newUploadTrio returns three replicas that support uploads.
func newUploadTrio(t *testing.T) *trio {
	c := newTrio(t, "c1", "c2", "c3")
	c.reportVersions("c1", "c2", "c3")
	return c
}

// partsInLog counts the parts of revisions in a store's log.
func partsInLog(t *testing.T, s *Store) (parts int) {
	t.Helper()
	first, err := s.Replica.storage.FirstIndex()
	last, err2 := s.Replica.storage.LastIndex()
	if err := errors.Join(err, err2); err != nil {
		t.Fatal(err)
	}
	for i := first; i <= last; i++ {
		var entry raft.Log
		if err := s.Replica.storage.GetLog(i, &entry); err != nil {
			t.Fatal(err)
		}
		if entry.Type != raft.LogCommand {
			continue
		}
		c, err := testSeal.decodeCommand(entry.Data)
		if err != nil {
			t.Fatal(err)
		}
		if c.GetUploadPart() != nil {
			parts++
		}
	}
	return parts
}

// beginUpload stores only the first parts of a proposal, like a leader that fails mid-upload. It returns the
// total number of parts.
func beginUpload(t *testing.T, s *Store, p Proposal, stored int) (all int) {
	t.Helper()
	c, err := s.prepare(&p)
	if err != nil {
		t.Fatal(err)
	}
	parts, _, err := splitRevision(c)
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range parts[:stored] {
		if err := s.Replica.propose(t.Context(), &storev1.Command{Action: &storev1.Command_UploadPart{UploadPart: part}}); err != nil {
			t.Fatal(err)
		}
	}
	return len(parts)
}

func (s *Store) uploadedBytes() int {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return s.machine.state.upload.size
}

func TestNewLeaderContinuesAnUpload(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newUploadTrio(t)
		c.commit(map[string]string{"a": "one"}, "one")
		next, old := routes(t, map[string]string{"a": largeBody("two"), "b": "two"}), c.leader()
		parts := beginUpload(t, old, proposal(old, next, "two"), 3)
		c.crash(c.nameOf(old))
		leader := c.leader()
		p := proposal(leader, next, "two")
		p.Author, p.Message = "another", "again"
		r, err := leader.Commit(t.Context(), p)
		if err != nil || r.Number != 2 || r.Author != "another" {
			t.Fatalf("got %+v, %v", r, err)
		}
		if got := partsInLog(t, leader); got != parts {
			t.Errorf("%d parts were stored for a revision of %d", got, parts)
		}
		if leader.uploadedBytes() != 0 {
			t.Error("the parts are still in the state")
		}
	})
}

// TestControlJoinsDuringAnUpload joins a replica from a snapshot that contains a partial upload.
func TestControlJoinsDuringAnUpload(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newUploadTrio(t)
		leader := c.leader()
		p := proposal(leader, routes(t, map[string]string{"a": largeBody("one")}), "one")
		beginUpload(t, leader, p, 3)
		if err := leader.Replica.PadLog(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := leader.Replica.engine.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		if got := partsInLog(t, leader); got != 0 {
			t.Fatalf("the log still has %d parts", got)
		}
		fresh := c.join("c4")
		if got := fresh.uploadedBytes(); got != 3*partBytes {
			t.Errorf("the new control has %d bytes of the upload", got)
		}
		if _, err := leader.Commit(t.Context(), p); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "the new control has the revision", func() bool { return fresh.Active() != nil })
	})
}

// TestUploadsWaitForTheLastUpgrade also checks that the cluster version never decreases after the first
// upload.
func TestUploadsWaitForTheLastUpgrade(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		c.reportVersions("c1", "c2") // c3 runs 0.1.0
		c.commit(map[string]string{"a": largeBody("one")}, "one")
		leader := c.leader()
		if got := partsInLog(t, leader); got != 0 || leader.Replica.ClusterVersion() >= uploadVersion {
			t.Errorf("%d parts were written in a cluster of version %d", got, leader.Replica.ClusterVersion())
		}
		if err := leader.Membership.CheckJoin("c4", 0); err != nil {
			t.Errorf("before the first upload, an old control that joins gets %v", err)
		}
		c.reportVersions("c3")
		c.commit(map[string]string{"a": largeBody("two")}, "two")
		if got := partsInLog(t, leader); got == 0 {
			t.Error("no parts were written after the upgrade")
		}
		for _, name := range []string{"c1", "c2", "c3"} {
			s := c.get(name)
			testenv.Eventually(t, name+" has the revision", func() bool { return s.Active().Number == 2 })
			if err := s.Replica.engine.raft.Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
			c.restart(name)
		}
		leader = c.leader()
		follower := "c3"
		if c.get(follower) == leader {
			follower = "c2"
		}
		if err := leader.Membership.PutServer(t.Context(), c.server(follower, c.get(follower).Replica.ID())); err != nil { // an old version
			t.Fatal(err)
		}
		if err := leader.Membership.CheckJoin("c4", 0); !errors.Is(err, ErrTooOld) || leader.Replica.ClusterVersion() != uploadVersion {
			t.Errorf("after the first upload, an old control that joins gets %v; the cluster version is %d",
				err, leader.Replica.ClusterVersion())
		}
	})
}

func TestBackupOmitsAnUnfinishedUpload(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newUploadTrio(t)
		c.commit(map[string]string{"a": "one"}, "one")
		leader := c.leader()
		p := proposal(leader, routes(t, map[string]string{"a": largeBody("two")}), "two")
		beginUpload(t, leader, p, 3)
		r, err := readBackup(leader, backup(t, leader))
		if err != nil {
			t.Fatal(err)
		}
		if r.state.upload.size != 0 || r.state.used >= uploadVersion {
			t.Errorf("the backup has %d bytes of the upload and version %d", r.state.upload.size, r.state.used)
		}
		if err := leader.Restore(t.Context(), r, 0, signAgain); err != nil {
			t.Fatal(err)
		}
		if leader.uploadedBytes() != 0 || leader.Replica.ClusterVersion() < uploadVersion {
			t.Errorf("after the restore, %d bytes are left of the upload, and the cluster version is %d",
				leader.uploadedBytes(), leader.Replica.ClusterVersion())
		}
		c.commit(map[string]string{"a": largeBody("two")}, "two")
	})
}

func TestUploadHasOneAuditEntry(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newUploadTrio(t)
		leader := c.leader()
		ctx, _ := audit.Begin(t.Context(), "alice", "admin", "", "Apply")
		if _, err := leader.Commit(ctx, proposal(leader, routes(t, map[string]string{"a": largeBody("one")}), "one")); err != nil {
			t.Fatal(err)
		}
		if _, entries := leader.Audit(); len(entries) != 1 || entries[0].Actor != "alice" {
			t.Errorf("the entries are %+v", entries)
		}
	})
}

func TestOneOfConcurrentUploadsSucceeds(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newUploadTrio(t)
		s := c.leader()
		same := proposal(s, routes(t, map[string]string{"a": largeBody("same")}), "same")
		same.Request = NewRequestID()
		var proposals []Proposal // built before the first commit, so that all have the same parent
		for i := range 3 {
			other := proposal(s, routes(t, map[string]string{"a": largeBody(fmt.Sprint(i))}), "")
			proposals = append(proposals, same, other)
		}
		errs := make(chan error)
		for _, p := range proposals {
			go func() {
				_, err := s.Commit(t.Context(), p)
				errs <- err
			}()
		}
		committed := 0
		for range 6 {
			if err := <-errs; err == nil {
				committed++
			} else if !errors.Is(err, ErrConflict) {
				t.Error(err)
			}
		}
		want := 1
		if string(s.Active().Document) == "same" {
			want = 3 // all attempts of this request
		}
		if committed != want || len(s.Revisions()) != 1 {
			t.Errorf("%d commits returned success, and there are %d revisions", committed, len(s.Revisions()))
		}
	})
}

// TestOtherWritesPassALargeRevision uploads 17 MB, the size of a 10 MB config's revision, over 1 MB/s links
// in virtual time.
func TestOtherWritesPassALargeRevision(t *testing.T) {
	testenv.SkipIfRace(t, "it makes this simulation too slow")
	testenv.Bubble(t, func(t *testing.T) {
		c := newUploadTrio(t)
		leader := c.get("c1")
		c.network.Throttle("c2:1", 1_000_000)
		c.network.Throttle("c3:1", 1_000_000)
		large := proposal(leader, routes(t, map[string]string{"a": strings.Repeat("a", 17_000_000)}), "large")
		done, start := make(chan error, 1), time.Now()
		go func() {
			_, err := leader.Commit(t.Context(), large)
			done <- err
		}()
		testenv.Eventually(t, "the upload has begun", func() bool { return leader.uploadedBytes() > 0 })
		var waits []time.Duration
		for len(done) == 0 {
			began := time.Now()
			if err := leader.PutNode(t.Context(), Node{Name: "n1", Enrolled: someTime}); err != nil {
				t.Fatal(err)
			}
			waits = append(waits, time.Since(began))
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		slices.Sort(waits)
		longest := waits[len(waits)-1]
		t.Logf("the revision took %s; %d other writes waited for %s (median) to %s", time.Since(start),
			len(waits), waits[len(waits)/2], longest)
		if longest > time.Second {
			t.Errorf("a write waited for %s", longest)
		}
		if !leader.IsLeader() {
			t.Error("the leader has lost its leadership")
		}
	})
}
