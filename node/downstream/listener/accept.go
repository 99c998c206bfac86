package listener

import (
	"errors"
	"net"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// Backoff bounds for failed accepts.
	minAcceptDelay = 5 * time.Millisecond
	maxAcceptDelay = time.Second
	// logInterval is the minimum time between two log messages of the same kind.
	logInterval = 10 * time.Second
	// backlogStreak is the number of consecutive accepts with a backlog after which another goroutine
	// starts to accept.
	backlogStreak = 4
	// minHeadroom is the free capacity that additional accepting goroutines require. They never wait
	// for capacity, so only the accept loop handles the connection limit.
	minHeadroom = 64
)

// accept is the accept loop. It is the only goroutine that waits for connections, since each
// connection would wake all waiting goroutines. Others join it while it cannot keep up.
func (l *Listener) accept() {
	if l.hold != nil {
		select {
		case <-l.hold:
		case <-l.draining:
			return
		}
	}

	failed := logLimiter{every: logInterval}
	pause := minAcceptDelay
	streak := 0
	handle := func(a socket.Accepted) (more bool) {
		pause = minAcceptDelay
		if l.waitForCapacity(a.Conn) {
			l.admit(a)
		} else {
			a.Conn.Close()
		}

		streak++
		if !a.Backlog {
			streak = 0
		} else if streak%backlogStreak == 0 {
			l.addAcceptor()
		}
		return !l.isDraining()
	}
	for {
		err := l.acceptEach(handle)
		if err == nil || !l.backOff(err, pause, &failed) {
			return
		}
		pause = backoff.Next(pause, minAcceptDelay, maxAcceptDelay)
	}
}

// addAcceptor starts a goroutine that accepts connections until the queue is empty, unless there is
// already one per shard. Only the accept loop calls it.
func (l *Listener) addAcceptor() {
	if int(l.extraAcceptors.Load()) == len(l.shards)-1 || l.limit.Free() < minHeadroom {
		return
	}
	l.extraAcceptors.Add(1)
	l.accepts.Go(func() {
		defer l.extraAcceptors.Add(-1)
		// The accept loop gets the same errors, and handles them.
		_ = l.socket.AcceptBacklog(func(a socket.Accepted) (more bool) {
			l.admit(a)
			return l.limit.Free() >= minHeadroom && !l.isDraining()
		})
	})
}

// admit passes a new connection to a worker.
func (l *Listener) admit(a socket.Accepted) {
	l.connOpened()
	a.Conn.UseBatcher(l.batcher)
	eager := a.Readable || l.forwarder != nil && l.forwarder() != nil
	l.dispatch(l.shardOf(a.Conn), acceptedConn{tcp: a.Conn, config: l.tls(), eager: eager})
}

func (l *Listener) isDraining() bool {
	select {
	case <-l.draining:
		return true
	default:
		return false
	}
}

// backOff waits after a failed accept. Running out of descriptors or memory is not fatal, but an immediate
// retry would fail again. backOff returns false once the listener is draining.
func (l *Listener) backOff(err error, pause time.Duration, failed *logLimiter) bool {
	if errors.Is(err, net.ErrClosed) {
		return false // closed by Drain
	}
	if times, due := failed.allow(time.Now()); due {
		l.logger.Error("cannot accept connections", "listen", l.Address(), "error", err, "times", times)
	}
	if errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) {
		l.limit.closeIdle(l.limit.idleBatch())
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-l.draining:
		return false
	}
}

// logLimiter rate-limits log messages about events that can occur thousands of times per second.
type logLimiter struct {
	every time.Duration
	next  time.Time
	times int // events since the last message
}

// allow counts an event and reports whether to log a message now. times is the number of events since the last message.
func (n *logLimiter) allow(now time.Time) (times int, due bool) {
	n.times++
	if now.Before(n.next) {
		return 0, false
	}
	times, n.times = n.times, 0
	n.next = now.Add(n.every)
	return times, true
}
