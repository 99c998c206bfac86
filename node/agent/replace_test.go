package agent

import (
	"context"
	"testing"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// TestReplacedAgentDoesNotLeave checks that the stream stays open and silent until the control node closes
// it.
func TestReplacedAgentDoesNotLeave(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	w.serve(t, 1, s.sign(1, 1, bundleOf(t, "/a")), nil, bundleOf(t, "/a"))
	if err := r.Freeze(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.Replace()
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		r.stop()
	}()
	w.end <- nil // as when the new process connects
	<-stopped
	for m := range w.in {
		if m.GetStatus() == nil {
			t.Errorf("the replaced agent sent %v", m)
		}
	}
	select {
	case <-s.streams:
		t.Error("the replaced agent has reconnected")
	default:
	}
}

// TestFreezeWaitsForRollout checks that Freeze waits until a prepared bundle is committed or dropped, and
// that Thaw resumes the agent.
func TestFreezeWaitsForRollout(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	b := bundleOf(t, "/a")
	checkPrepared(t, w.offer(t, 1, s.sign(1, 1, b), nil, b), 1)
	short, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if err := r.Freeze(short); err == nil {
		t.Fatal("Freeze succeeds while a bundle is prepared")
	}
	frozen := make(chan error)
	go func() { frozen <- r.Freeze(t.Context()) }()
	w.commit(t, 1)
	if err := <-frozen; err != nil {
		t.Fatal(err)
	}
	r.Thaw()
	w.status(t, "revision 1", func(s *fleetv1.Status) bool { return s.GetApplied().GetRevision() == 1 })
	if mark, err := r.disk.directory.Trial(); err != nil || mark == nil || mark.Tries != 1 {
		t.Errorf("after Thaw the trial is %+v, %v", mark, err)
	}
}
