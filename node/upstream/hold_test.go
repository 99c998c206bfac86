package upstream

import "testing"

func TestHeldConnectionEndsWithItsBackend(t *testing.T) {
	r := newRegistry(t, Options{DialContext: pipeDialer(t)})
	b := acquire(t, r, Spec{Host: "10.0.0.1", Port: 1})
	held, used := open(t, b), open(t, b)
	if !held.Hold() {
		t.Fatal("an open connection cannot be held")
	}
	b.Release()
	if used.Hold() || !isClosed(used) {
		t.Error("a connection to a released backend is used again")
	}
	if held.Resume() || !isClosed(held) {
		t.Error("a held connection to a released backend is used again")
	}
	if n, open := b.InFlight(), r.open.Load(); n != 0 || open != 0 {
		t.Errorf("%d requests in flight and %d connections open after all were closed", n, open)
	}
}

func TestHeldConnectionIsNotInFlight(t *testing.T) {
	r := newRegistry(t, Options{DialContext: pipeDialer(t)})
	b := acquire(t, r, Spec{Host: "10.0.0.1", Port: 1})
	defer b.Release()
	c := open(t, b)
	for range 2 {
		if !c.Hold() {
			t.Fatal("the connection cannot be held")
		}
		if n, counters := b.InFlight(), b.Counters(); n != 0 || counters.Open != 1 || counters.Idle != 1 {
			t.Errorf("while it is held: %d in flight, %+v", n, counters)
		}
		if !c.Resume() || !c.Reused() {
			t.Fatal("the connection cannot be used again")
		}
		if n := b.InFlight(); n != 1 {
			t.Errorf("while it is used: %d in flight", n)
		}
	}
	c.Hold()
	c.Close()
	if n, counters := b.InFlight(), b.Counters(); n != 0 || counters.Open != 0 || counters.Idle != 0 {
		t.Errorf("after its end: %d in flight, %+v", n, counters)
	}
}
