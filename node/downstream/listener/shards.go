package listener

import (
	"runtime"

	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// coresPerShard leaves a margin: resuming connections saturates a shard at about three cores.
	coresPerShard = 2
	// maxShards bounds a listener's descriptors, since each shard's idle workers hold some.
	maxShards = 16
	// descriptorsPerShard is the open file limit that each shard requires. Under a lower limit, the
	// shards would exceed the reserve of DefaultMaxConnections, and backend dials would fail.
	descriptorsPerShard = 1024
	// blockSize is the number of consecutive descriptors that belong to one shard. Linux assigns the
	// lowest free descriptor, so a lightly loaded node uses few shards.
	blockSize = 8
)

// shard is the part of a Listener that hands connections to goroutines.
type shard struct {
	idleWorkers idleWorkers
	parked      parkedConns
}

func defaultShards() int {
	byCores := (runtime.GOMAXPROCS(0) + coresPerShard - 1) / coresPerShard
	byDescriptors := max(1, MaxOpenFiles()/descriptorsPerShard)
	return min(byCores, byDescriptors, maxShards)
}

func (l *Listener) createShards(n int) {
	l.shards = make([]shard, n)
	for i := range l.shards {
		s := &l.shards[i]
		s.idleWorkers.timeout = workerIdleTimeout
		s.idleWorkers.limit = max(maxIdleWorkers/n, minIdleWorkers)
		s.parked.resume = func(a acceptedConn) { l.dispatch(s, a) }
	}
}

// shardOf selects a connection's shard by its descriptor. Any shard can serve a closed connection.
func (l *Listener) shardOf(tcp *socket.Conn) *shard {
	if len(l.shards) == 1 {
		return &l.shards[0]
	}
	fd, _ := tcp.Descriptor()
	return &l.shards[fd/blockSize%len(l.shards)]
}
