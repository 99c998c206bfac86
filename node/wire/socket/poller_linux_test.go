package socket

import (
	"errors"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func newPoller(t testing.TB) *Poller {
	t.Helper()
	p, err := NewPoller("test")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	p.SetDeadline(time.Now().Add(10 * time.Second))
	return p
}

func descriptor(t testing.TB, c *Conn) (fd int) {
	t.Helper()
	if err := c.raw.Control(func(of uintptr) { fd = int(of) }); err != nil {
		t.Fatal(err)
	}
	return fd
}

func next(t testing.TB, p *Poller) unix.EpollEvent {
	t.Helper()
	events := make([]unix.EpollEvent, 1)
	if err := p.Wait(func(uintptr) bool { return p.Poll(events) == 1 }); err != nil {
		t.Fatal(err)
	}
	return events[0]
}

func TestPollerReportsReadiness(t *testing.T) {
	p := newPoller(t)
	c, peer := pair(t)
	for _, when := range []struct {
		name    string
		happens func()
	}{
		{"data before Add", func() { send(t, peer, "x"); arrived(t, c) }},
		{"data after Add", func() { time.AfterFunc(time.Millisecond, func() { peer.Write([]byte("x")) }) }},
		{"CloseRead", func() { c.CloseRead() }},
	} {
		when.happens()
		if err := p.Add(descriptor(t, c), unix.EpollEvent{Events: unix.EPOLLIN, Fd: 7}); err != nil {
			t.Fatal(err)
		}
		if e := next(t, p); e.Fd != 7 || e.Events&unix.EPOLLIN == 0 {
			t.Errorf("%s: %+v", when.name, e)
		}
		c.Read(make([]byte, 1))
		if err := p.Remove(descriptor(t, c)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestPollerIgnoresRemovedSocket(t *testing.T) {
	p := newPoller(t)
	removed, peer := pair(t)
	stays, other := pair(t)
	for i, c := range []*Conn{removed, stays} {
		if err := p.Add(descriptor(t, c), unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(i)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.Remove(descriptor(t, removed)); err != nil {
		t.Fatal(err)
	}
	send(t, peer, "x")
	arrived(t, removed)
	send(t, other, "x")
	if e := next(t, p); e.Fd != 1 {
		t.Errorf("%+v", e)
	}
}

func TestPollerWaitEndsAtDeadlineAndClose(t *testing.T) {
	p := newPoller(t)
	never := func(uintptr) bool { return false }
	p.SetDeadline(time.Unix(1, 0))
	if err := p.Wait(never); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("deadline: %v", err)
	}
	p.SetDeadline(time.Time{})
	began, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		first := true
		ended <- p.Wait(func(uintptr) bool {
			if first {
				close(began)
			}
			first = false
			return false
		})
	}()
	<-began
	p.Close()
	if err := <-ended; err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("close: %v", err)
	}
}

func TestClosedPollerReportsNothing(t *testing.T) {
	p := newPoller(t)
	c, peer := pair(t)
	if err := p.Add(descriptor(t, c), unix.EpollEvent{Events: unix.EPOLLIN}); err != nil {
		t.Fatal(err)
	}
	send(t, peer, "x")
	arrived(t, c)
	p.Close()
	if n := p.Poll(make([]unix.EpollEvent, 1)); n != 0 {
		t.Errorf("%d events", n)
	}
	if p.Add(descriptor(t, c), unix.EpollEvent{Events: unix.EPOLLIN}) == nil || p.Remove(descriptor(t, c)) == nil {
		t.Error("Add or Remove succeeded after Close")
	}
}
