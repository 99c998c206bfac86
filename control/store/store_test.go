package store

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/config/bundle"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func TestMain(m *testing.M) {
	if child, ok := children[os.Getenv("STORE_TEST_CHILD")]; ok {
		child(os.Getenv("STORE_TEST_DIR"))
		return
	}
	// raft's shutdown never completes some futures, and waiting for one cannot be cancelled. Tests that simulate a
	// crash leak these goroutines.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/raft.(*deferError).Error"))
}

// children are the functions that the test binary can run in a killable child process.
var children = map[string]func(dir string){
	"commits forever": commitsForever,
}

// child re-executes the test binary. lines returns its output.
func child(t *testing.T, name, dir string) (*exec.Cmd, *bufio.Scanner) {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "STORE_TEST_CHILD="+name, "STORE_TEST_DIR="+dir)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	return cmd, bufio.NewScanner(out)
}

func openIn(t testing.TB, dir string) *Store {
	t.Helper()
	s, err := Open(t.Context(), Options{Dir: dir, Name: "c1", Key: testKey, Now: func() time.Time { return someTime }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeStore(t, s) })
	return s
}

func closeStore(t testing.TB, s *Store) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}

func proposal(s *Store, b *bundle.Bundle, document string) Proposal {
	epoch, revision := s.Next()
	return Proposal{
		Release: releaseOf(epoch, revision, b), Parent: revision - 1, Bundle: b, Document: []byte(document),
		Author: "admin", Message: "because",
	}
}

func mustCommit(t testing.TB, s *Store, bodies map[string]string, document string) Revision {
	t.Helper()
	r, err := s.Commit(t.Context(), proposal(s, routes(t, bodies), document))
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestEmptyStoreHasNothingActive(t *testing.T) {
	s := openIn(t, t.TempDir())
	if s.Active() != nil || len(s.Revisions()) != 0 || len(s.Nodes()) != 0 || len(s.Tokens()) != 0 {
		t.Errorf("got %v %v %v %v", s.Active(), s.Revisions(), s.Nodes(), s.Tokens())
	}
	if epoch, revision := s.Next(); epoch != 1 || revision != 1 {
		t.Errorf("next is %d, %d", epoch, revision)
	}
	if _, err := s.Get(1); !errors.Is(err, ErrNotFound) {
		t.Errorf("got %v", err)
	}
}

func TestCommittedRevisionBecomesActive(t *testing.T) {
	s := openIn(t, t.TempDir())
	first := mustCommit(t, s, map[string]string{"a": "one"}, "first")
	second := mustCommit(t, s, map[string]string{"a": "two"}, "second")
	active := s.Active()
	if !reflect.DeepEqual(active.Revision, s.Revisions()[0]) || active.Digest != second.Digest || string(active.Document) != "second" {
		t.Errorf("active is %+v", active)
	}
	if second.Number != 2 || second.Parent != 1 || !second.Active || !second.Created.Equal(someTime) ||
		second.Author != "admin" || second.Message != "because" {
		t.Errorf("committed %+v", second)
	}
	old, err := s.Get(1)
	if err != nil || old.Bundle.Digest() != first.Digest || string(old.Document) != "first" ||
		old.Active || old.Release.GetRevision() != 1 {
		t.Errorf("got %+v, %v", old, err)
	}
	if got, err := s.Get(2); err != nil || got.Bundle != active.Bundle || !got.Active {
		t.Errorf("got %+v, %v", got, err)
	}
	// A rollback is a new revision.
	third, err := s.Commit(t.Context(), proposal(s, old.Bundle, string(old.Document)))
	if err != nil || third.Number != 3 || third.Digest != first.Digest {
		t.Errorf("got %+v, %v", third, err)
	}
}

func TestCommitWithAnOutdatedParentIsAConflict(t *testing.T) {
	s := openIn(t, t.TempDir())
	stale := proposal(s, routes(t, map[string]string{"a": "stale"}), "")
	mustCommit(t, s, map[string]string{"a": "one"}, "")
	if _, err := s.Commit(t.Context(), stale); !errors.Is(err, ErrConflict) {
		t.Fatalf("got %v", err)
	}
	if s.Active().Number != 1 {
		t.Fatalf("active is %d", s.Active().Number)
	}
}

func TestExactlyOneOfConcurrentCommitsSucceeds(t *testing.T) {
	s := openIn(t, t.TempDir())
	const writers = 8
	errs := make(chan error, writers)
	var ready, done sync.WaitGroup
	ready.Add(writers)
	for i := range writers {
		done.Go(func() {
			p := proposal(s, routes(t, map[string]string{"a": fmt.Sprint(i)}), "")
			ready.Done()
			ready.Wait()
			_, err := s.Commit(t.Context(), p)
			errs <- err
		})
	}
	done.Wait()
	close(errs)
	won := 0
	for err := range errs {
		switch {
		case err == nil:
			won++
		case !errors.Is(err, ErrConflict):
			t.Error(err)
		}
	}
	if won != 1 || len(s.Revisions()) != 1 {
		t.Fatalf("%d won, %d revisions", won, len(s.Revisions()))
	}
}

func TestInconsistentProposalIsRefused(t *testing.T) {
	s := openIn(t, t.TempDir())
	b, other := routes(t, map[string]string{"a": "one"}), routes(t, map[string]string{"a": "two"})
	for name, change := range map[string]func(*Proposal){
		"no release":     func(p *Proposal) { p.Release = nil },
		"no bundle":      func(p *Proposal) { p.Bundle = nil },
		"another bundle": func(p *Proposal) { p.Bundle = other },
		"no number":      func(p *Proposal) { p.Release.Revision = 0 },
		"long document":  func(p *Proposal) { p.Document = make([]byte, MaxDocumentBytes+1) },
		"not UTF-8":      func(p *Proposal) { p.Message = "\xff" },
	} {
		p := proposal(s, b, "")
		change(&p)
		if _, err := s.Commit(t.Context(), p); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
	if s.Active() != nil {
		t.Error("something was committed")
	}
}

func TestNodesAndTokensAreStored(t *testing.T) {
	dir := t.TempDir()
	s := openIn(t, dir)
	n1 := Node{Name: "n1", KeyHash: [32]byte{1}, Enrolled: someTime}
	n2 := Node{Name: "n2", KeyHash: [32]byte{2}, Enrolled: someTime, Left: true}
	token := Token{ID: "t1", Kind: "join", Hash: [32]byte{3}, Created: someTime}
	ctx := t.Context()
	err := errors.Join(s.PutNode(ctx, n2), s.PutNode(ctx, Node{Name: "n1"}), s.PutNode(ctx, n1), s.PutNode(ctx, Node{Name: "n3"}),
		s.RemoveNode(ctx, "n3"), s.RemoveNode(ctx, "unknown"), s.PutToken(ctx, token))
	if err != nil {
		t.Fatal(err)
	}
	check := func(s *Store) {
		t.Helper()
		if got := s.Nodes(); !reflect.DeepEqual(got, []Node{n1, n2}) {
			t.Errorf("nodes %+v", got)
		}
		if got, ok := s.Node("n2"); !ok || got != n2 {
			t.Errorf("node %+v, %v", got, ok)
		}
		if _, ok := s.Node("n3"); ok {
			t.Error("n3 is still known")
		}
		if got, ok := s.Token("t1"); !ok || got != token || !reflect.DeepEqual(s.Tokens(), []Token{token}) {
			t.Errorf("token %+v, %v, all %+v", got, ok, s.Tokens())
		}
	}
	check(s)
	if err := s.PutNode(ctx, Node{}); err == nil {
		t.Error("a node without a name was remembered")
	}
	closeStore(t, s)
	check(openIn(t, dir))
}

func TestChangedIsSignalledOnce(t *testing.T) {
	s := openIn(t, t.TempDir())
	changed := s.Changed()
	select {
	case <-changed:
		t.Fatal("nothing changed yet")
	default:
	}
	mustCommit(t, s, map[string]string{"a": "one"}, "")
	<-changed
	if next := s.Changed(); next == changed {
		t.Fatal("the same channel again")
	}
}

// history returns everything that a store reports about its revisions.
func history(t testing.TB, s *Store) []byte {
	t.Helper()
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return written(t, s.machine.state)
}

// A newer control node may write such a command while the store is running.
func TestUnknownCommandStopsTheMachine(t *testing.T) {
	s := openIn(t, t.TempDir())
	mustCommit(t, s, map[string]string{"a": "one"}, "")
	f := s.Replica.engine.raft.Apply(sealed(t, &storev1.Command{Version: CommandVersion + 1}), time.Second)
	if err := s.Replica.futureError(f); !errors.Is(err, errTooNew) {
		t.Fatalf("got %v", err)
	}
	if _, err := s.Commit(t.Context(), proposal(s, routes(t, map[string]string{"a": "two"}), "")); !errors.Is(err, errTooNew) {
		t.Fatalf("got %v", err)
	}
	if s.Active().Number != 1 {
		t.Fatalf("active is %d", s.Active().Number)
	}
	if err := s.Replica.engine.raft.Snapshot().Error(); err == nil {
		t.Fatal("a state that cannot go on was written as a snapshot")
	}
}

func TestWriteEndsWithItsContext(t *testing.T) {
	s := openIn(t, t.TempDir())
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := s.Commit(cancelled, proposal(s, routes(t, nil), "")); !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v", err)
	}
	if s.Active() != nil {
		t.Fatal("it was committed all the same")
	}
	// The state machine waits for this lock, as it would for a slow disk.
	p := proposal(s, routes(t, nil), "")
	reached, late := make(chan struct{}), make(chan error, 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s.machine.mu.RLock()
	go func() {
		late <- s.Replica.await(ctx, func(r *raft.Raft) raft.Future {
			close(reached)
			return r.Apply(mustEncode(t, s, p), time.Second)
		})
	}()
	<-reached
	cancel()
	if err := <-late; !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "may still be applied") {
		t.Fatalf("got %v", err)
	}
	changed := s.machine.changed
	s.machine.mu.RUnlock()
	<-changed
	if s.Active().Number != 1 {
		t.Fatal("it was not kept")
	}
}

func mustEncode(t *testing.T, s *Store, p Proposal) []byte {
	data, err := testSeal.encodeCommand(commitOf(t, newState(), p.Bundle, string(p.Document)))
	if err != nil {
		t.Error(err)
	}
	return data
}

func TestClosedStoreRefusesWritesAndServesReads(t *testing.T) {
	s := openIn(t, t.TempDir())
	mustCommit(t, s, map[string]string{"a": "one"}, "")
	closeStore(t, s)
	closeStore(t, s)
	if _, err := s.Commit(t.Context(), proposal(s, routes(t, nil), "")); !errors.Is(err, ErrClosed) {
		t.Errorf("got %v", err)
	}
	if err := s.PutNode(t.Context(), Node{Name: "n1"}); !errors.Is(err, ErrClosed) {
		t.Errorf("got %v", err)
	}
	if s.Active().Number != 1 || len(s.Revisions()) != 1 {
		t.Error("reads fail")
	}
}

func TestCloseFinishesWritesInProgress(t *testing.T) {
	s := openIn(t, t.TempDir())
	var writers sync.WaitGroup
	for i := range 8 {
		writers.Go(func() {
			for n := 0; ; n++ {
				err := s.PutNode(t.Context(), Node{Name: fmt.Sprintf("n%d-%d", i, n)})
				if errors.Is(err, ErrClosed) {
					return
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for len(s.Nodes()) < 20 {
		<-s.Changed()
	}
	closeStore(t, s)
	writers.Wait()
}

func TestRoutineRaftMessagesAreLoggedAtDebug(t *testing.T) {
	var out bytes.Buffer
	dir := t.TempDir()
	run := func(level slog.Level) string {
		out.Reset()
		logger := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: level}))
		s, err := Open(t.Context(), Options{Dir: dir, Name: "c1", Key: testKey, Logger: logger})
		if err != nil {
			t.Fatal(err)
		}
		mustCommit(t, s, map[string]string{"a": "one"}, "")
		if err := s.Replica.engine.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		closeStore(t, s)
		return out.String()
	}
	if got := run(slog.LevelInfo); got != "" {
		t.Errorf("routine messages were logged:\n%s", got)
	}
	if got := run(slog.LevelDebug); !strings.Contains(got, "raft: election won") {
		t.Errorf("raft's messages are missing:\n%s", got)
	}
}

// BenchmarkCommit measures the latency of a small change, most of which is the disk's fsync.
func BenchmarkCommit(b *testing.B) {
	for _, size := range []int{10, 10_000, 100_000} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			s := openIn(b, b.TempDir())
			bodies := map[string]string{}
			for i := range size {
				bodies[fmt.Sprintf("/route/%d", i)] = fmt.Sprint("the body of route ", i)
			}
			mustCommit(b, s, bodies, "")
			n := 0
			for b.Loop() {
				b.StopTimer()
				n++
				bodies["/route/1"] = fmt.Sprint("changed ", n)
				p := proposal(s, routes(b, bodies), "")
				b.StartTimer()
				if _, err := s.Commit(b.Context(), p); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
