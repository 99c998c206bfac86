// Package deadline enforces the time limits of client connections and their requests, and notices clients that have gone.
//
// A [Watch] belongs to a connection or an HTTP/2 stream. Its goroutine arms a [Timer] for each phase of its work, which costs an atomic
// swap. A [Sweeper], one goroutine for each listener, checks all timers 20 times a second and interrupts what has timed out. It also frees
// the goroutines of idle connections.
//
// The package does not know what is read or written. The owner of the Watch decides what an interruption means.
package deadline

import (
	"context"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// Phase is what a connection waits for. It decides what an interruption has to wake.
type Phase int64

const (
	PhaseNone     Phase = iota // nothing that can block
	PhaseIdle                  // the client's next request
	PhaseAsleep                // the same, without a goroutine
	PhaseHead                  // the rest of a request's head
	PhaseResponse              // a connection to the backend, or the head of its response
	PhaseBody                  // the response's body, from the backend or to the client
	PhaseUpload                // the request's body, from the client or to the backend
	PhaseAccepted              // PhaseResponse, while the kernel may still hold some of the request's body for the backend
)

const (
	phaseBits = 3
	phaseMask = 1<<phaseBits - 1
	// Never is a deadline that is not reached: nine years after the sweeper started.
	Never = int64(1) << 58
	// The values of Timer.due once the deadline was reached.
	expiring, expired = -2, -1
)

// Cause is why the sweeper interrupted a request.
type Cause uint32

const (
	CauseNone       Cause = iota
	CauseTimeout          // a phase timed out
	CauseRequest          // the request as a whole timed out
	CauseUpload           // the request's body made no progress
	CauseClientGone       // the client has closed the connection or stream
	CauseDrain            // the time of a drain is up
	CauseSleep            // no failure: the connection is idle, and can wait without its goroutine
)

// Timer is the deadline of a phase: nanoseconds of the sweeper's clock, and the phase, in one word. The owner arms it, and the sweeper
// expires it. Whichever changes the word first has won, so that a timeout and the event it waits for never both happen.
type Timer struct{ due atomic.Int64 }

func word(p Phase, due int64) int64 { return due<<phaseBits | int64(p) }

// Set starts a phase if there is none, or after the timer has expired.
func (t *Timer) Set(p Phase, due int64) { t.due.Store(word(p, due)) }

// Clear removes the deadline, even if it was reached.
func (t *Timer) Clear() { t.due.Store(0) }

// Change replaces the phase and its deadline if the phase is from.
func (t *Timer) Change(from, to Phase, due int64) {
	if seen := t.due.Load(); seen >= 0 && Phase(seen&phaseMask) == from {
		t.due.CompareAndSwap(seen, word(to, due))
	}
}

// Expired reports whether the deadline was reached.
func (t *Timer) Expired() bool { return t.due.Load() < 0 }

// State returns the phase and its deadline.
func (t *Timer) State() (p Phase, due int64) {
	seen := t.due.Load()
	return Phase(seen & phaseMask), seen >> phaseBits
}

// Interruptible is a connection or HTTP/2 stream. A deadline in the past ends its reads or writes.
type Interruptible interface {
	SetReadDeadline(time.Time) error
	SetWriteDeadline(time.Time) error
}

// Ending is an HTTP/2 stream. Err returns nil, and Done is open, until the client has gone.
type Ending interface {
	Err() error
	Done() <-chan struct{}
}

// Past is the deadline that interrupts reads and writes.
var Past = time.Unix(1, 0)

// StallTimeout is how long a client may leave its socket full, whatever the routes allow.
const StallTimeout = time.Minute

// Watch is what the sweeper knows about a connection or an HTTP/2 stream. The owner sets the fields of the first group before
// Sweeper.Watch.
type Watch struct {
	ClientConn  Interruptible
	Socket      syscall.RawConn // of the client, to notice its end; nil: the sweeper does not check
	Counters    syscall.RawConn // of the TCP connection that carries the client's bodies; nil: unknown
	Sleeper     *socket.Conn    // an idle connection that can wait without its goroutine; nil: it cannot
	Stream      Ending          // an HTTP/2 stream; nil: no stream
	Carrier     *Carrier        // of an HTTP/2 stream; nil: no stream
	Multiplexed bool            // an HTTP/2 connection, whose streams have their own watches

	Timer, UploadTimer Timer
	RequestEnd         atomic.Int64 // deadline of the whole request, or Never
	BackendConn        atomic.Pointer[upstream.Conn]
	Dialing            atomic.Pointer[context.CancelFunc]
	Moved              atomic.Bool // a frame of a stream's body was read or written since the last check

	requests atomic.Uint32 // if it has not changed, the request takes long
	cause    atomic.Uint32
	parked   atomic.Bool // in the lists of idle connections

	shard *shard

	// Guarded by shard.mu.
	list, place int
	lastRequest uint32
	looks       int
	frequent    bool  // it had a request before it would have slept
	idleSince   int64 // by the sweeper's clock
	movement    movement
	waits       int64 // Timer at the last check
	since       int64 // when that value was first seen; Never: the wait was reported
}

// Arm starts a phase of t. It reports false if the deadline before was reached; everything that waited was interrupted then.
func (w *Watch) Arm(t *Timer, p Phase, due int64) bool {
	if t.due.Swap(word(p, due)) >= 0 {
		return true
	}
	w.settle()
	t.due.Store(expired)
	return false
}

// settle waits until the sweeper has finished an interruption.
func (w *Watch) settle() {
	w.shard.mu.Lock()
	defer w.shard.mu.Unlock()
}

// Interrupted returns why the sweeper interrupted the request; CauseNone: it did not.
func (w *Watch) Interrupted() Cause {
	if w.Timer.Expired() || w.UploadTimer.Expired() {
		w.settle()
	}
	return Cause(w.cause.Load())
}

// Begin prepares the watch for a request.
func (w *Watch) Begin() {
	w.requests.Add(1)
	w.cause.Store(uint32(CauseNone))
	w.RequestEnd.Store(Never)
}

// Requests returns how often Begin was called.
func (w *Watch) Requests() uint32 { return w.requests.Load() }

// Forgive forgets an interruption. The timers stay as they are.
func (w *Watch) Forgive() { w.cause.Store(uint32(CauseNone)) }

// Cause returns why the sweeper interrupted the last request, without waiting for an interruption in progress.
func (w *Watch) Cause() Cause { return Cause(w.cause.Load()) }

// Reset forgets an interruption and clears both timers.
func (w *Watch) Reset() {
	w.Timer.Clear()
	w.UploadTimer.Clear()
	w.Forgive()
}

// Unpark tells the sweeper that the connection is not idle any more.
func (w *Watch) Unpark() {
	if w.parked.Load() {
		w.unpark()
	}
}

func (w *Watch) unpark() {
	w.shard.mu.Lock()
	defer w.shard.mu.Unlock()
	if w.parked.Load() {
		w.parked.Store(false)
		w.frequent = w.looks <= sleepLooks
		w.shard.move(w, hot)
	}
}

// expire is the sweeper's counterpart of Arm. seen is the value that it found in t.
func (w *Watch) expire(t *Timer, seen int64, c Cause) {
	if !t.due.CompareAndSwap(seen, expiring) {
		return
	}
	w.cause.CompareAndSwap(uint32(CauseNone), uint32(c))
	w.interrupt(Phase(seen&phaseMask), c)
	t.due.Store(expired)
}

// interrupt ends what waits in phase p. Errors mean that the connection is closed, which ends it as well.
func (w *Watch) interrupt(p Phase, c Cause) {
	if p == PhaseAsleep {
		w.Sleeper.CloseRead() // makes the connection readable
		return
	}
	if p == PhaseIdle || p == PhaseHead {
		w.ClientConn.SetReadDeadline(Past)
		if c == CauseDrain {
			w.ClientConn.SetWriteDeadline(Past)
		}
		return
	}
	if p == PhaseBody || c == CauseClientGone || c == CauseDrain {
		w.ClientConn.SetWriteDeadline(Past)
	}
	if p != PhaseResponse && p != PhaseAccepted || c == CauseClientGone || c == CauseDrain {
		w.ClientConn.SetReadDeadline(Past)
	}
	if b := w.BackendConn.Load(); b != nil {
		b.SetDeadline(Past)
	}
	if cancel := w.Dialing.Load(); cancel != nil {
		(*cancel)()
	}
}
