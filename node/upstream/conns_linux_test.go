package upstream

import (
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/loop"
	"github.com/pyserve/pyserve/node/wire/loop/looptest"
)

func TestTakePrefersTheCallersLoop(t *testing.T) {
	registry := NewRegistry(Options{})
	defer registry.Close()
	b, err := registry.Acquire(Spec{Host: "127.0.0.1", Port: nodetest.NewRecorder(t, "").Port()})
	if err != nil {
		t.Fatal(err)
	}
	looped, plain := open(t, b), open(t, b)
	for loops := looptest.New(t, batch.Always); looped.Plain().Home() == 0; {
		loops.Run(func(task *loop.Task) {
			looped.Plain().Bind(task)
			looped.Plain().Unbind()
		})
	}
	home := looped.Plain().Home()
	for _, c := range []struct {
		home int
		want [2]*Conn // the preferred connection is the older one
	}{{home, [2]*Conn{looped, plain}}, {0, [2]*Conn{plain, looped}}} {
		c.want[0].Keep(0)
		c.want[1].Keep(0)
		if got := [2]*Conn{b.TakeAs(0, Identity{}, c.home), b.TakeAs(0, Identity{}, c.home)}; got != c.want {
			t.Errorf("loop %d took %p and %p, want %p and %p", c.home, got[0], got[1], c.want[0], c.want[1])
		}
	}
	looped.Keep(0)
	plain.Keep(0)
	if registry.Close(); !isClosed(looped) || !isClosed(plain) {
		t.Errorf("closed: %v and %v, want both", isClosed(looped), isClosed(plain))
	}
}
