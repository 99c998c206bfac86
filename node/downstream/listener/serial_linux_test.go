package listener

import (
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest/serialtest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

func shardsOnLargeMachine() serialtest.Shards {
	return serialtest.CountShards(func() int { return Options{}.withDefaults().shards })
}

// BenchmarkSerialAccept measures an iteration of the accept loop while connections are queued. A
// listener has up to one accepting goroutine per shard.
func BenchmarkSerialAccept(b *testing.B) {
	const burst = 32
	server := &closingServer{ended: make(chan struct{}, burst)}
	l := newTestListener(b, Options{ConnServer: server})
	queued := make(chan struct{})
	var samples []time.Duration
	l.acceptEach = func(handle func(socket.Accepted) bool) error {
		for range queued {
			accepted := 0
			start := time.Now()
			l.socket.AcceptEach(func(a socket.Accepted) bool {
				handle(a)
				samples = append(samples, time.Since(start))
				start = time.Now()
				accepted++
				return accepted < burst
			})
		}
		return nil
	}
	l.Start()
	for range b.N/burst + 1 {
		var clients [burst]int
		for i := range clients {
			clients[i] = newRawClient(l).dial(b)
			syscall.Write(clients[i], []byte("x"))
		}
		queued <- struct{}{}
		for range clients {
			<-server.ended
		}
		for _, fd := range clients {
			syscall.Close(fd)
		}
	}
	close(queued)
	drain(b, l)
	shardsOnLargeMachine().Report(b, serialtest.Median(samples))
}

// BenchmarkSerialConnectionCount measures the counters that all shards update for each connection.
func BenchmarkSerialConnectionCount(b *testing.B) {
	l := newTestListener(b, Options{})
	defer l.Close()
	opened := func(int) {
		l.limit.Free()
		l.connOpened()
	}
	serialtest.Measure(b, opened, func(int) { l.connClosed() })
}

// BenchmarkSerialPark parks a connection, finds it readable and hands it to an idle worker.
func BenchmarkSerialPark(b *testing.B) {
	l := newTestListener(b, Options{ConnServer: new(idleServer)})
	defer l.Close()
	poll, err := socket.NewPoller("benchmark")
	if err != nil {
		b.Fatal(err)
	}
	defer poll.Close()
	workers := &l.shards[0].idleWorkers
	defer workers.close()
	parked := &parkedConns{poll: poll, resume: func(a acceptedConn) { workers.pass(a) }}
	var conns [2]acceptedConn
	for i := range conns {
		fd := newRawClient(l).dial(b)
		defer syscall.Close(fd)
		syscall.Write(fd, []byte("x"))
		if conns[i].tcp, err = l.socket.Accept(); err != nil {
			b.Fatal(err)
		}
		defer conns[i].tcp.Close()
	}

	var slots [2]*workerSlot
	shardsOnLargeMachine().Measure(b,
		func(core int) { parked.add(conns[core]) },
		func(core int) { slots[core] = workers.acquireSlot() },
		func(int) { parked.resumeReady(0) },
		func(core int) { workers.releaseSlot(slots[core]) })
}
