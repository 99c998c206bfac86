package filter

import (
	"sync"
	"testing"
	"time"
)

func TestStateIsResetAndReused(t *testing.T) {
	type counter struct{ n int }
	c := NewContext(nil, nil, nil, new(sync.Map))
	request := func() {
		State[counter](&c).n++
		b := State[buffer](&c)
		b.bytes = append(b.bytes, "x"...)
		if got := State[counter](&c).n + len(State[buffer](&c).bytes); got != 2 {
			t.Errorf("the states add up to %d, want 2", got)
		}
		Shared[counter](&c).n++
		c.Reset()
	}
	request()
	if n := testing.AllocsPerRun(9, request); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
	if got := Shared[counter](&c).n; got != 11 {
		t.Errorf("the shared counter is %d after 11 requests", got)
	}
}

type buffer struct{ bytes []byte }

func (b *buffer) Reset() { b.bytes = b.bytes[:0] }

func TestHeaderEdits(t *testing.T) {
	const prefix, lines = "GET / HTTP/1.1\r\n", "A: 1\r\nVary: x, ORIGIN\r\na: 2\r\nAb: 3\r\n"
	double := func(out, value []byte) []byte { return append(append(out, value...), value...) }
	for want, edit := range map[string]func(*Header){
		"Vary: x, ORIGIN\r\nAb: 3\r\n":                   func(h *Header) { h.Del("a") },
		"Vary: x, ORIGIN\r\nAb: 3\r\nA: 11\r\na: 22\r\n": func(h *Header) { h.Rewrite("a", double) },
		lines:                        func(h *Header) { h.AddVary("Origin") },
		lines + "Vary: Cookie\r\n":   func(h *Header) { h.AddVary("Cookie") },
		lines + "Retry-After: 2\r\n": func(h *Header) { h.AddRetryAfter(1001 * time.Millisecond) },
	} {
		h := Header{Buf: []byte(prefix + lines), Start: len(prefix)}
		if edit(&h); string(h.Buf) != prefix+want {
			t.Errorf("got %q, want %q", h.Buf, prefix+want)
		}
	}
}
