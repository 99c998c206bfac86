//go:build unix

package upstream

import (
	"sync"
	"syscall"
	"testing"
	"time"
)

func TestRequestsThatWaitForAConnectionUseLittleCPU(t *testing.T) {
	r := NewRegistry(Options{MaxConns: 1, ConnectTimeout: time.Second, DialContext: pipeDialer(t)})
	t.Cleanup(r.Close)
	var b *Backend
	for port := range uint32(1000) {
		b = acquire(t, r, Spec{Host: "10.0.0.1", Port: 1 + port})
	}
	c, err := b.Open(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	cpu := func() time.Duration {
		var u syscall.Rusage
		syscall.Getrusage(syscall.RUSAGE_SELF, &u)
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	before := cpu()
	var waiting sync.WaitGroup
	for range 300 {
		waiting.Go(func() { b.Open(t.Context()) })
	}
	waiting.Wait()
	// With the race detector on a busy machine this takes up to 0.3 s, versus 1.4 s if every request searches
	// for a connection itself.
	if used := cpu() - before; used > time.Second {
		t.Errorf("300 requests that waited for a second used %v of CPU", used)
	}
}
