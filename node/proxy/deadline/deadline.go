// Package deadline enforces timeouts on client connections and requests, and detects client disconnects.
//
// Each connection or HTTP/2 stream has a [Watch]. Its goroutine arms a [Timer] for each phase of its work, at
// the cost of one atomic swap rather than a runtime timer. One [Sweeper] goroutine per listener checks the
// timers 20 times a second and interrupts blocked I/O; the Watch's owner decides what an interruption means.
// Deadlines fire about 0.1 s late, never early, and the clock stops while the process is paused. Requests older
// than a second are checked four times a second. Idle connections are checked once a second, and release their
// goroutine within two seconds.
//
// The sweeper detects disconnects with POLLRDHUP, which sees a FIN behind unread data and below TLS. It polls
// only requests that it sees for the second time, because immediate detection would take a second goroutine
// per request. A client that half-closes counts as disconnected. Reset HTTP/2 streams are polled too, since
// waiting on their context would allocate.
//
// A body is idle if no bytes move in either direction. The sweeper also consults TCP_INFO for this, but
// cannot see data buffered in the client's kernel: a client that reads less than about a sixteenth of its
// receive buffer per timeout looks idle.
package deadline

import (
	"context"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/loop"
)

// Phase identifies the event that a connection is waiting for. It determines which I/O an interruption must
// unblock.
type Phase int64

const (
	PhaseNone     Phase = iota // nothing that can block
	PhaseIdle                  // the client's next request
	PhaseHead                  // the rest of the request head
	PhaseResponse              // a backend connection or the response head
	PhaseBody                  // the response body, from the backend or to the client
	PhaseUpload                // the request body, from the client or to the backend
	PhaseAccepted              // like PhaseResponse, but the kernel may still be sending the request body
)

const (
	phaseBits = 3
	phaseMask = 1<<phaseBits - 1
	// Never is an unreachable deadline, nine years after the sweeper started.
	Never = int64(1) << 58
	// Values of Timer.due after the deadline has passed.
	expiring, expired = -2, -1
)

// Cause is the reason the sweeper interrupted a request.
type Cause uint32

const (
	CauseNone       Cause = iota
	CauseTimeout          // a phase timed out
	CauseRequest          // the request as a whole timed out
	CauseUpload           // the request body stalled
	CauseClientGone       // the client closed the connection or stream
	CauseDrain            // the drain timed out
	CauseSleep            // not a failure: the idle connection should release its goroutine
)

// Timer packs a phase and its deadline, in nanoseconds on the sweeper's clock, into one word. The owner arms
// it and the sweeper expires it. Whichever changes the word first wins, so a timeout and the awaited event
// never both take effect.
type Timer struct{ due atomic.Int64 }

func word(p Phase, due int64) int64 { return due<<phaseBits | int64(p) }

// Set starts phase p with the deadline due. The timer must be cleared or expired.
func (t *Timer) Set(p Phase, due int64) { t.due.Store(word(p, due)) }

// Clear removes the deadline, even if it has expired.
func (t *Timer) Clear() { t.due.Store(0) }

// Change replaces the phase and deadline if the current phase is from, and reports whether it did.
func (t *Timer) Change(from, to Phase, due int64) bool {
	seen := t.due.Load()
	return seen >= 0 && Phase(seen&phaseMask) == from && t.due.CompareAndSwap(seen, word(to, due))
}

// Expired reports whether the deadline has passed.
func (t *Timer) Expired() bool { return t.due.Load() < 0 }

// State returns the phase and its deadline.
func (t *Timer) State() (p Phase, due int64) {
	seen := t.due.Load()
	return Phase(seen & phaseMask), seen >> phaseBits
}

// Interruptible is a connection or HTTP/2 stream whose I/O can be unblocked by a deadline in the past.
type Interruptible interface {
	SetReadDeadline(time.Time) error
	SetWriteDeadline(time.Time) error
}

// Cancelable is an HTTP/2 stream. Err and Done behave as in a context that is canceled when the client
// disconnects.
type Cancelable interface {
	Err() error
	Done() <-chan struct{}
}

// Past is a deadline that interrupts blocked reads and writes.
var Past = time.Unix(1, 0)

// StallTimeout is the maximum time a client's socket buffer may stay full, regardless of route timeouts.
const StallTimeout = time.Minute

// Watch is the sweeper's state for a connection or HTTP/2 stream. The owner sets the first group of fields
// before calling [Sweeper.Watch].
type Watch struct {
	ClientConn  Interruptible
	Socket      syscall.RawConn // client socket to poll for a disconnect, or nil
	Counters    syscall.RawConn // TCP socket that carries the client's bodies, or nil
	Stream      Cancelable      // non-nil for an HTTP/2 stream
	Carrier     *Carrier        // non-nil for an HTTP/2 stream
	Unobserved  bool            // a long wait does not count against the backend
	Multiplexed bool            // an HTTP/2 connection, whose streams have their own watches

	Task               *loop.Task  // non-nil while the connection is served by a task; not used by the sweeper
	Sleeps             atomic.Bool // an idle connection can release a goroutine
	Timer, UploadTimer Timer
	RequestEnd         atomic.Int64 // deadline of the whole request, or Never
	BackendConn        atomic.Pointer[upstream.Conn]
	Dialing            atomic.Pointer[context.CancelFunc]
	Moved              atomic.Bool // a body frame of the stream was read or written since the last check

	requests atomic.Uint32 // unchanged between sweeps for a slow request
	cause    atomic.Uint32
	parked   atomic.Bool // whether the watch is in the idle or asleep list

	shard *shard

	// Guarded by shard.mu.
	list, place int
	lastRequest uint32
	looks       int
	frequent    bool  // the last request arrived before the connection was due to sleep
	idleSince   int64 // on the sweeper's clock
	movement    movement
	waits       int64 // value of Timer at the last check
	since       int64 // when the value in waits was first seen; Never once the wait is reported
}

// Arm sets timer t to expire at due, in phase p. It reports false if the previous deadline expired, in which
// case all blocked I/O has been interrupted.
func (w *Watch) Arm(t *Timer, p Phase, due int64) bool {
	if t.due.Swap(word(p, due)) >= 0 {
		return true
	}
	w.settle()
	t.due.Store(expired)
	return false
}

// settle waits for the sweeper to finish any interruption that is in progress.
func (w *Watch) settle() {
	w.shard.mu.Lock()
	defer w.shard.mu.Unlock()
}

// Interrupted returns the reason the sweeper interrupted the request, or CauseNone.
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

// Requests returns the number of calls to Begin.
func (w *Watch) Requests() uint32 { return w.requests.Load() }

// ClearCause clears the cause of an interruption but leaves the timers unchanged.
func (w *Watch) ClearCause() { w.cause.Store(uint32(CauseNone)) }

// Cause is like Interrupted but does not wait for an interruption in progress.
func (w *Watch) Cause() Cause { return Cause(w.cause.Load()) }

// Reset clears the cause and both timers.
func (w *Watch) Reset() {
	w.Timer.Clear()
	w.UploadTimer.Clear()
	w.ClearCause()
}

// Unpark notifies the sweeper that the connection is no longer idle.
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
		w.frequent = w.looks <= sleepChecks
		w.shard.move(w, hot)
	}
}

// expire marks t as expired and interrupts the blocked I/O, unless t was re-armed concurrently. seen is the
// value that the sweeper loaded from t.
func (w *Watch) expire(t *Timer, seen int64, c Cause) {
	if !t.due.CompareAndSwap(seen, expiring) {
		return
	}
	w.cause.CompareAndSwap(uint32(CauseNone), uint32(c))
	w.interrupt(Phase(seen&phaseMask), c)
	t.due.Store(expired)
}

// interrupt unblocks the I/O of phase p. Errors are ignored: they mean that the connection is closed, which
// has the same effect.
func (w *Watch) interrupt(p Phase, c Cause) {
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
