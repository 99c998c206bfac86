package upstream

import (
	"strconv"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/serialtest"
	"github.com/pyserve/pyserve/node/wire/http2"
)

// takeAndKeep measures a request's use of the connection pool. Each core has a connection in use, as under load.
func takeAndKeep(b *testing.B, take func() *Conn, keep func(*Conn)) {
	var cores [2]struct {
		conn *Conn
		_    [128]byte
	}
	serialtest.Measure(b, func(core int) { cores[core].conn = take() }, func(core int) { keep(cores[core].conn) })
}

func BenchmarkSerialHTTP1Pool(b *testing.B) {
	_, backend := newPipeBackend(b, Options{})
	for range 64 {
		open(b, backend).Keep(0)
	}
	takeAndKeep(b, func() *Conn { return backend.Take(0) }, func(c *Conn) { c.Keep(0) })
}

// BenchmarkSerialHTTP2Pool reserves a stream on a large machine while others are open, at up to 100 per connection.
// It includes the time in the connection's lock.
func BenchmarkSerialHTTP2Pool(b *testing.B) {
	for _, streams := range []int{600, 1950} {
		b.Run(strconv.Itoa(streams), func(b *testing.B) {
			backend, _ := streamBackend(b, Options{}, 100, nil)
			backend.registry.parallelConns = int(serialtest.CountShards(http2.ParallelConns))
			for range streams {
				defer openStream(b, backend).Close()
				backend.registry.abandoned.Wait()
				backend.shared.nextExtraDial.Store(0)
			}
			takeAndKeep(b, func() *Conn { return backend.TakeStream(0, Identity{}) }, func(c *Conn) { c.Keep(0) })
		})
	}
}
