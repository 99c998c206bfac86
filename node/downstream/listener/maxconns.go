package listener

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// capacityCheckInterval is how often a connection that waits at the limit checks for capacity. Nothing signals the end of
	// upgraded connections, nor connections that become idle.
	capacityCheckInterval = 50 * time.Millisecond
	// maxQueuedSilence is how long a client that has sent nothing may delay others at the limit. A first request comes with the end of TCP's handshake.
	maxQueuedSilence = 100 * time.Millisecond
	// atLimitDuration is how long Reached returns true after a connection had to wait.
	atLimitDuration = 10 * time.Second
)

// DefaultMaxConnections returns the default limit of connections for a limit of open files. Each client connection may need
// a second file for its backend connection. A quarter of the files, at most 1,024, is reserved for everything else: control,
// gossip, the admin address, health checks, log files, idle workers, and pipes for large bodies.
func DefaultMaxConnections(descriptors int) int {
	return max(1, (descriptors-min(descriptors/4, 1024))/2)
}

// Limit is the limit of open connections that the listeners of a process share.
type Limit struct {
	max         int
	upgraded    func() int
	open        atomic.Int64  // connections of all listeners, without those handed over
	waiting     atomic.Int32  // listeners with an accepted connection that waits for capacity
	ended       chan struct{} // signals the end of a connection while one waits; capacity 1
	lastAtLimit atomic.Int64  // when a connection last had to wait, in Unix nanoseconds; 0: never
	nextAdmit   atomic.Int64  // earliest time for admit to close idle connections again, in Unix nanoseconds

	// mu guards the field below.
	mu      sync.Mutex
	servers map[ConnServer]struct{}
}

// NewLimit returns a limit of connections. At the limit, idle connections are closed for new ones. If none is idle, new connections wait. 0:
// DefaultMaxConnections of the process's limit of open files (RLIMIT_NOFILE). upgraded returns the number of open connections that
// ConnServers have handed over after an upgrade. They count, too. It is called for each connection. Nil: 0.
func NewLimit(connections int, upgraded func() int) *Limit {
	if connections == 0 {
		connections = DefaultMaxConnections(MaxOpenFiles())
	}
	if upgraded == nil {
		upgraded = func() int { return 0 }
	}
	return &Limit{max: connections, upgraded: upgraded, ended: make(chan struct{}, 1), servers: make(map[ConnServer]struct{})}
}

func (l *Limit) add(s ConnServer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.servers[s] = struct{}{}
}

func (l *Limit) remove(s ConnServer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.servers, s)
}

// closeIdle closes up to n idle connections of all listeners, and returns their number.
func (l *Limit) closeIdle(n int) (closed int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for s := range l.servers {
		if closed < n {
			closed += s.CloseIdle(n - closed)
		}
	}
	return closed
}

// leave counts the end of a connection.
func (l *Limit) leave() {
	l.open.Add(-1)
	if l.isWaiting() {
		select {
		case l.ended <- struct{}{}:
		default:
		}
	}
}

func (l *Limit) isWaiting() bool { return l.waiting.Load() > 0 }

// Max returns the maximum number of open connections.
func (l *Limit) Max() int { return l.max }

// Free returns how many more connections can be opened before the limit is reached. Upgraded connections count as open.
func (l *Limit) Free() int {
	return max(0, l.max-int(l.open.Load())-l.upgraded())
}

// Reached reports whether a connection had to wait for capacity in the last ten seconds.
func (l *Limit) Reached() bool {
	last := l.lastAtLimit.Load()
	return last != 0 && time.Since(time.Unix(0, last)) < atLimitDuration
}

// admit reports whether there is capacity for another connection. If not, it closes idle ones for the next. It does that once in an interval,
// however many clients come: each call checks all connections, and a client may have a false address.
func (l *Limit) admit() bool {
	if l.Free() > 0 {
		return true
	}
	now := time.Now()
	l.lastAtLimit.Store(now.UnixNano())
	if next := l.nextAdmit.Load(); now.UnixNano() >= next && l.nextAdmit.CompareAndSwap(next, now.Add(capacityCheckInterval).UnixNano()) {
		l.closeIdle(l.idleBatch())
	}
	return false
}

// waitForCapacity waits until an accepted connection can be served within the limit. Meanwhile, the longest idle connections are
// closed, and every response ends its connection, so that clients take turns. Further connections wait in the kernel's queue.
// Drain ends the wait, and the connection is then served. waitForCapacity reports false if the client sends nothing and delays others: it would be the next
// idle connection to close, and the wait for that would add up with hundreds of such clients.
func (l *Listener) waitForCapacity(tcp *socket.Conn) bool {
	if l.limit.Free() > 0 {
		return true
	}
	l.limit.waiting.Add(1)
	defer l.limit.waiting.Add(-1)
	tick := time.NewTicker(capacityCheckInterval)
	defer tick.Stop()
	for l.limit.Free() == 0 {
		if l.delaysOthers(tcp) {
			return false
		}
		now := time.Now()
		l.limit.lastAtLimit.Store(now.UnixNano())
		closed := 0
		if now.After(l.nextIdleScan) {
			if closed = l.limit.closeIdle(l.limit.idleBatch()); closed == 0 { // each call checks all connections
				l.nextIdleScan = now.Add(capacityCheckInterval)
			}
		}
		if times, due := l.limitLog.allow(now); due {
			l.logger.Warn("client connection limit reached: closing idle connections for new ones; raise the limit of open files (ulimit -n, LimitNOFILE) to allow more",
				"listen", l.Address(), "limit", l.limit.max, "idle_closed", closed, "times", times)
		}
		select {
		case <-l.limit.ended:
		case <-tick.C:
		case <-l.draining:
			return true
		}
	}
	return true
}

// idleBatch returns how many idle connections are closed at once, because finding the oldest requires checking all.
func (l *Limit) idleBatch() int { return max(1, l.max/100) }
