package listener

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// capacityCheckInterval is the polling interval for a connection waiting at the limit. There is no signal
	// when an upgraded connection closes or a connection becomes idle.
	capacityCheckInterval = 50 * time.Millisecond
	// maxQueuedSilence is how long a client that has sent no data may block the accept queue at the connection
	// limit. The first request normally arrives right after the TCP handshake.
	maxQueuedSilence = 100 * time.Millisecond
	// atLimitDuration is the period during which Reached returns true after a connection had to wait.
	atLimitDuration = 10 * time.Second
)

// DefaultMaxConnections returns the default connection limit for a file descriptor limit. Each client
// connection may need a second descriptor for its backend. A quarter of the descriptors, at most 1,024, is
// reserved for the control stream, gossip, the admin server, health checks, log files, idle workers and
// splice pipes.
func DefaultMaxConnections(descriptors int) int {
	return max(1, (descriptors-min(descriptors/4, 1024))/2)
}

// Limit is a connection limit shared by a process's listeners.
type Limit struct {
	max         int
	upgraded    func() int
	open        atomic.Int64  // connections on all listeners, excluding upgraded ones
	waiting     atomic.Int32  // listeners with an accepted connection waiting for capacity
	ended       chan struct{} // signaled when a connection closes while another waits; capacity 1
	lastAtLimit atomic.Int64  // when a connection last had to wait, in Unix nanoseconds, or 0
	nextAdmit   atomic.Int64  // earliest time for admit to close idle connections again, in Unix nanoseconds

	// mu guards the field below.
	mu      sync.Mutex
	servers map[ConnServer]struct{}
}

// NewLimit returns a connection limit. At the limit, idle connections are closed to make room; if there are
// none, new connections wait. If connections is 0, the limit is derived from RLIMIT_NOFILE. upgraded, if
// non-nil, returns the number of open upgraded connections, which count toward the limit. It is called for
// each new connection.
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

// closeIdle closes up to n idle connections across all listeners and returns the number closed.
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

// leave records that a connection has closed.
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

// admit reports whether there is capacity for another connection. If not, it closes idle connections to make
// room for the next client. It does so at most once per capacityCheckInterval, because the scan visits every
// connection and the client's address may be spoofed.
func (l *Limit) admit() bool {
	if l.Free() > 0 {
		return true
	}
	now := time.Now()
	l.lastAtLimit.Store(now.UnixNano())
	next := l.nextAdmit.Load()
	if now.UnixNano() >= next && l.nextAdmit.CompareAndSwap(next, now.Add(capacityCheckInterval).UnixNano()) {
		l.closeIdle(l.idleBatch())
	}
	return false
}

// waitForCapacity waits until an accepted connection fits within the limit, or until Drain, after which the
// connection is served anyway. Meanwhile, the longest-idle connections are closed and every response closes its
// connection, so that clients take turns. Later connections wait in the kernel's accept queue.
//
// It returns false for a client that has sent no data while others wait in the accept queue. Such a client would
// be the next idle connection to be closed anyway, and waiting for hundreds of them would stall the queue.
func (l *Listener) waitForCapacity(tcp *socket.Conn) bool {
	if l.limit.Free() > 0 {
		return true
	}
	l.lastClient.Store(time.Now().UnixNano())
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
			if closed = l.limit.closeIdle(l.limit.idleBatch()); closed == 0 { // scans every connection
				l.nextIdleScan = now.Add(capacityCheckInterval)
			}
		}
		if times, due := l.limitLog.allow(now); due {
			l.logger.Warn("client connection limit reached: closing idle connections for new ones; "+
				"raise the open file limit (ulimit -n, LimitNOFILE) to allow more",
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

// idleBatch returns the number of idle connections to close at once, to amortize the scan for the oldest.
func (l *Limit) idleBatch() int { return max(1, l.max/100) }
