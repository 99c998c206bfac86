package deadline

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
)

const (
	// Interval is the time between sweeps. It sets the precision of deadlines and of disconnect detection.
	Interval = 50 * time.Millisecond
	// maxStep is the most that one sweep advances the clock. A longer gap means that the process was paused or
	// throttled. That time must not count: the node could neither forward requests nor read responses.
	maxStep = 80 * time.Millisecond
	// Once a request has lasted slowAfter sweeps, it is checked only every slowSweeps sweeps. Idle connections
	// are checked every idleSweeps sweeps. This keeps 100,000 event streams from saturating a CPU.
	slowAfter  = 20
	slowSweeps = 5
	idleSweeps = 20
	shardCount = 16
	// A connection releases its goroutine after sleepChecks idle checks (one to two seconds). Once a shard has
	// maxAwake idle goroutines, additional connections release theirs immediately, unless their last pause
	// was short. A burst of new connections thus needs few stacks, while a client that sends a request every
	// second keeps its goroutine.
	sleepChecks = 2
	maxAwake    = 64
)

// Indexes into shard.lists.
const (
	hot = iota
	slow
	idle
	asleep // includes connections about to sleep
	listCount
	none = -1 // no longer watched
)

// shard holds a subset of the watches. A busy connection remains in the hot list and never locks mu.
type shard struct {
	// mu guards lists and the Watch fields documented as guarded by it. The sweeper holds mu while it interrupts
	// a connection.
	mu    sync.Mutex
	lists [listCount][]*Watch
	_     [64]byte
}

func (s *shard) add(w *Watch, list int) {
	w.list, w.place = list, len(s.lists[list])
	s.lists[list] = append(s.lists[list], w)
}

func (s *shard) remove(w *Watch) {
	l := s.lists[w.list]
	last := l[len(l)-1]
	l[w.place], last.place = last, w.place
	l[len(l)-1] = nil
	s.lists[w.list] = l[:len(l)-1]
}

func (s *shard) move(w *Watch, list int) {
	s.remove(w)
	s.add(w, list)
}

// Sweeper checks a listener's watches and serves as their clock. Call Start, then Run in a goroutine.
type Sweeper struct {
	ticked time.Time              // time of the last sweep
	now    atomic.Int64           // the clock, in nanoseconds
	skip   atomic.Int64           // see SkipTo
	date   atomic.Pointer[[]byte] // the Date header for the current second
	second int64                  // Unix time of date
	shards [shardCount]shard
	rounds int

	endIdle, cutRequests, cutAll atomic.Bool

	closed closeDetector

	waiting []waitingRequest // long-waiting requests found by the current sweep
}

// Start starts the clock.
func (s *Sweeper) Start() {
	s.ticked = time.Now()
	s.tick(s.ticked)
}

// SyncClock updates the clock after a period in which Run was not running.
func (s *Sweeper) SyncClock() { s.tick(time.Now()) }

// Now returns the time of the last sweep, in nanoseconds since Start, excluding pauses of the process.
func (s *Sweeper) Now() int64 { return s.now.Load() }

// SkipTo moves the clock forward to at, as of the next sweep. Tests use it to expire timeouts without waiting.
func (s *Sweeper) SkipTo(at int64) { s.skip.Store(max(s.skip.Load(), at)) }

// Date returns the Date header line.
func (s *Sweeper) Date() []byte { return *s.date.Load() }

// After returns the deadline d from now, or Never if d is not positive. The next sweep may come at any moment and add
// up to maxStep, so d starts after that.
func (s *Sweeper) After(d time.Duration) int64 {
	if d <= 0 {
		return Never
	}
	return s.now.Load() + int64(d+maxStep)
}

// StartClosingIdle makes every later sweep close idle connections.
func (s *Sweeper) StartClosingIdle() { s.endIdle.Store(true) }

// CutRequests makes every later sweep interrupt all in-flight requests. HTTP/2 connections stay open for their
// tunnels.
func (s *Sweeper) CutRequests() { s.cutRequests.Store(true) }

// CutAll interrupts all requests and closes all connections from now on. Cutting reports whether it was called.
func (s *Sweeper) CutAll()       { s.cutAll.Store(true) }
func (s *Sweeper) Cutting() bool { return s.cutAll.Load() }

// Watch starts checking w for expired deadlines. The number argument selects the shard.
func (s *Sweeper) Watch(w *Watch, number uint32) {
	w.shard = &s.shards[number%shardCount]
	w.RequestEnd.Store(Never)
	w.movement.lastCheck = s.now.Load()
	w.shard.mu.Lock()
	defer w.shard.mu.Unlock()
	w.shard.add(w, hot)
}

// Forget stops checking w.
func (s *Sweeper) Forget(w *Watch) {
	w.shard.mu.Lock()
	defer w.shard.mu.Unlock()
	if w.list != none {
		w.shard.remove(w)
		w.list = none
	}
}

// Run sweeps until done is closed.
func (s *Sweeper) Run(done <-chan struct{}) {
	ticker := time.NewTicker(Interval)
	defer ticker.Stop()
	for {
		select {
		case <-done:
			return
		case <-ticker.C: // its value is the scheduled time, which may be long past
			s.tick(time.Now())
			s.sweep()
		}
	}
}

func (s *Sweeper) tick(at time.Time) {
	s.now.Store(max(s.now.Load()+int64(min(at.Sub(s.ticked), maxStep)), s.skip.Load()))
	s.ticked = at
	if second := at.Unix(); second != s.second {
		s.second = second
		line := []byte("Date: " + at.UTC().Format(http.TimeFormat) + "\r\n")
		s.date.Store(&line)
	}
}

func (s *Sweeper) sweep() {
	s.rounds++
	draining := s.endIdle.Load() || s.cutAll.Load()
	for i := range s.shards {
		shard := &s.shards[i]
		shard.mu.Lock()
		s.sweepList(shard, hot)
		if draining || s.rounds%slowSweeps == 0 {
			s.sweepList(shard, slow)
		}
		if draining || s.rounds%idleSweeps == 0 {
			s.sweepList(shard, idle)
			s.sweepList(shard, asleep)
		}
		shard.mu.Unlock()
	}
	for _, w := range s.waiting { // outside the lock, since a pool may rebuild its tables
		w.backend.NoResponse(w.waited, false)
	}
	clear(s.waiting)
	s.waiting = s.waiting[:0]
}

// sweepList checks the watches in one of the shard's lists. It iterates backwards because a removed watch is
// replaced by the last element.
func (s *Sweeper) sweepList(shard *shard, list int) {
	for i := len(shard.lists[list]) - 1; i >= 0; i-- {
		w := shard.lists[list][i]
		s.inspect(w)
		s.noteWait(w)
		s.place(shard, w)
	}
}

// inspect interrupts w if a deadline has passed or the client has disconnected.
func (s *Sweeper) inspect(w *Watch) {
	s.followBodies(w)
	now := s.now.Load()
	if due := w.UploadTimer.due.Load(); due > 0 && now >= due>>phaseBits {
		w.expire(&w.UploadTimer, due, CauseUpload)
	}
	due := w.Timer.due.Load()
	p := Phase(due & phaseMask)
	switch {
	case due < 0:
	case s.cutAll.Load(), s.cutRequests.Load() && p != PhaseNone && !w.Multiplexed:
		w.expire(&w.Timer, due, CauseDrain)
	case p == PhaseIdle && s.endIdle.Load():
		w.expire(&w.Timer, due, CauseTimeout)
	case p == PhaseNone:
	case now >= due>>phaseBits:
		w.expire(&w.Timer, due, CauseTimeout)
	case p >= PhaseResponse && now >= w.RequestEnd.Load():
		w.expire(&w.Timer, due, CauseRequest)
	case p >= PhaseResponse && w.looks > 0 && w.lastRequest == w.requests.Load() && s.clientGone(w):
		w.expire(&w.Timer, due, CauseClientGone)
	}
}

// clientGone reports whether the client has closed the connection or reset its stream. During an upload this
// is left to the body reader, which first consumes the data already sent.
func (s *Sweeper) clientGone(w *Watch) bool {
	if w.Stream != nil {
		return w.Stream.Err() != nil
	}
	return w.Socket != nil && Phase(w.UploadTimer.due.Load()&phaseMask) != PhaseUpload && s.closed.check(w.Socket)
}

// waitingRequest is a request that has waited upstream.LongWait for a response. It is reported early because
// many more requests would be stuck if the backend were ejected only after the timeout.
type waitingRequest struct {
	backend *upstream.Backend
	waited  time.Duration
}

// noteWait records, once, that w's request has been waiting too long for a response.
func (s *Sweeper) noteWait(w *Watch) {
	due, now := w.Timer.due.Load(), s.now.Load()
	if due != w.waits || w.requests.Load() != w.lastRequest {
		w.waits, w.since = due, now
		return
	}
	if Phase(due&phaseMask) != PhaseResponse || Phase(w.UploadTimer.due.Load()&phaseMask) == PhaseUpload ||
		now-w.since < int64(upstream.LongWait) {
		return
	}
	if c := w.BackendConn.Load(); c != nil && !w.Unobserved { // nil while connecting
		s.waiting = append(s.waiting, waitingRequest{c.Backend(), time.Duration(now - w.since)})
		w.since = Never
	}
}

// place moves w to the list that determines how often it is checked.
func (s *Sweeper) place(shard *shard, w *Watch) {
	p, _ := w.Timer.State()
	waits := p == PhaseIdle
	w.looks++
	if n := w.requests.Load(); n != w.lastRequest {
		w.lastRequest, w.looks = n, 0
	}
	switch {
	case w.list == hot && waits && w.looks > 0:
		s.park(shard, w)
	case w.list == hot && w.looks > slowAfter:
		shard.move(w, slow)
	case w.list == slow && (waits || w.looks == 0):
		shard.move(w, hot)
	case w.list == idle && w.looks > sleepChecks:
		s.sleep(shard, w)
	}
}

// park moves w to the idle list. If a request arrives concurrently, either the connection's goroutine sees that
// w.parked is set, or park sees the new phase.
func (s *Sweeper) park(shard *shard, w *Watch) {
	shard.move(w, idle)
	w.idleSince = s.now.Load()
	w.parked.Store(true)
	switch p, _ := w.Timer.State(); {
	case p != PhaseIdle:
		w.parked.Store(false)
		shard.move(w, hot)
	case len(shard.lists[idle]) > maxAwake && !w.frequent:
		s.sleep(shard, w)
	}
}

// sleep signals an idle connection's goroutine to exit, unless a request arrives concurrently.
func (s *Sweeper) sleep(shard *shard, w *Watch) {
	due := w.Timer.due.Load()
	if !w.Sleeps.Load() || Phase(due&phaseMask) != PhaseIdle {
		return
	}
	w.expire(&w.Timer, due, CauseSleep)
	shard.move(w, asleep)
}
