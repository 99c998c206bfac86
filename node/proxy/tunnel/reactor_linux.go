package tunnel

import (
	"errors"
	"os"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// maxReactors caps the number of reactors on machines with many cores. Each reactor transfers several
	// hundred thousand messages per second.
	maxReactors = 8
	// maxEvents limits both the events and the queued reads per round. The reactor yields to other goroutines
	// after maxRounds rounds.
	maxEvents, maxRounds = 64, 8
	// tickInterval is the interval between timeout checks. Activity is recorded per tick, so a timeout can be
	// up to two ticks late.
	tickInterval = 500 * time.Millisecond
	// checkBatch is the number of tunnels that the reactor checks for timeouts between two rounds of event
	// processing.
	checkBatch = 4096

	// watchedEvents are registered once, edge-triggered, for the life of the tunnel. EPOLLOUT is added
	// only after a write has blocked, since it would wake the reactor for each new socket.
	watchedEvents = unix.EPOLLIN | unix.EPOLLPRI | unix.EPOLLRDHUP | unix.EPOLLET
	// readEvents indicate that a read will not block. endEvents indicate that EOF, an error or urgent data
	// may follow the data; without them, a short read means that the socket is drained.
	readEvents  = unix.EPOLLIN | endEvents
	endEvents   = unix.EPOLLPRI | unix.EPOLLRDHUP | unix.EPOLLHUP | unix.EPOLLERR
	writeEvents = unix.EPOLLOUT | unix.EPOLLHUP | unix.EPOLLERR
)

// reactors holds a Set's reactors. They are created on demand and assigned tunnels round-robin.
type reactors struct {
	// mu guards the fields below.
	mu      sync.Mutex
	all     []*reactor
	limit   int // if zero, all tunnels use goroutines
	next    int
	batcher *batch.Batcher
}

func (rs *reactors) enable(b *batch.Batcher) {
	rs.limit, rs.batcher = min(runtime.GOMAXPROCS(0), maxReactors), b
}

// forNewTunnel returns a reactor, or nil if file descriptors are exhausted or stop was called.
func (rs *reactors) forNewTunnel() *reactor {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.limit == 0 {
		return nil
	}
	turn := rs.next % rs.limit
	if turn == len(rs.all) {
		r, err := newReactor(rs.batcher)
		if err != nil {
			return nil
		}
		rs.all = append(rs.all, r)
	}
	rs.next = turn + 1
	return rs.all[turn]
}

// stop stops all reactors and waits for them. They must have no tunnels.
func (rs *reactors) stop() {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.limit = 0
	for _, r := range rs.all {
		r.stop()
	}
	rs.all = nil
}

// reactor serves many tunnels with one goroutine, one epoll descriptor and one buffer. See [socket.Poller]
// for how it waits.
type reactor struct {
	poll  *socket.Poller
	began time.Time
	done  chan struct{}

	// mu guards the fields below, the tunnels, their descriptors and their registration with the kernel. It
	// is held for one round, which does not block. Lock order: reactor.mu before Set.mu.
	mu      sync.Mutex
	slots   []slot
	free    []uint32
	queue   []event        // sockets with more data to read, each at most once
	current []event        // the previous queue, which is being served
	served  int            // number of elements of current already served
	ended   []*epollTunnel // tunnels to clean up after unlocking
	buffer  []byte
	batch   writeBatch // empty between rounds
	events  [maxEvents]unix.EpollEvent
}

// slot maps events to a tunnel. Events carry the slot's number and generation, so stale events for a previous
// occupant can be ignored.
type slot struct {
	tunnel     *epollTunnel // nil if free
	generation uint32
}

// event identifies one of a tunnel's sockets.
type event struct {
	side       int32 // slot*2 + direction
	generation uint32
}

func newReactor(b *batch.Batcher) (*reactor, error) {
	r, err := openReactor()
	if err != nil {
		return nil, err
	}
	r.batch.batcher = b
	go r.run()
	return r, nil
}

// openReactor creates a reactor without starting its goroutine.
func openReactor() (*reactor, error) {
	poll, err := socket.NewPoller("tunnels")
	if err != nil {
		return nil, err
	}
	if err := poll.SetDeadline(time.Now().Add(tickInterval)); err != nil {
		poll.Close()
		return nil, err
	}
	r := &reactor{poll: poll, began: time.Now(), done: make(chan struct{}), buffer: make([]byte, largeBufferSize)}
	return r, nil
}

// stop stops the reactor and waits for its goroutine. Registering a tunnel fails afterwards.
func (r *reactor) stop() {
	r.poll.Close()
	<-r.done
}

func (r *reactor) run() {
	defer close(r.done)
	turn := r.onWakeup
	for {
		err := r.poll.Wait(turn)
		switch {
		case err == nil:
			runtime.Gosched()
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return
		default:
			if r.poll.SetDeadline(time.Now().Add(tickInterval)) != nil {
				return
			}
			r.onWakeup(0) // after a pause of the process, tunnels with unread data look idle
			r.checkTimeouts(time.Since(r.began))
		}
	}
}

// onWakeup processes up to maxRounds rounds of events. It returns true to be called again immediately, and false
// to wait for the next event.
func (r *reactor) onWakeup(uintptr) bool {
	for range maxRounds {
		if !r.round() {
			return false
		}
	}
	return true
}

// round processes a batch of events and queued reads, and reports whether there may be more. The batch is
// bounded so that busy tunnels cannot starve new events or other users of the lock.
func (r *reactor) round() bool {
	r.mu.Lock()
	n := r.poll.Poll(r.events[:])
	for i := range n {
		e := &r.events[i]
		t, d := r.lookup(event{e.Fd, uint32(e.Pad)})
		if t != nil && t.batched || r.batch.full() {
			r.batch.flush()
		}
		if t != nil && !t.ended {
			t.handleEvent(d, e.Events)
		}
	}
	r.batch.flush()
	r.serveQueue()
	more := n == maxEvents || r.served < len(r.current) || len(r.queue) > 0
	r.unlock()
	return more
}

// serveQueue reads once from each of up to maxEvents queued sockets.
func (r *reactor) serveQueue() {
	if r.served == len(r.current) {
		r.current, r.queue, r.served = r.queue, r.current[:0], 0
	}
	from := r.served
	r.served = min(from+maxEvents, len(r.current))
	for _, e := range r.current[from:r.served] {
		if t, d := r.lookup(e); t != nil {
			t.halves[d].queued = false
			t.advance(d)
		}
	}
}

// unlock releases mu and cleans up the tunnels that have ended.
func (r *reactor) unlock() {
	over := r.ended
	r.ended = nil
	r.mu.Unlock()
	for _, t := range over {
		t.cleanUp()
	}
}

// checkTimeouts enforces the timeouts of all the reactor's tunnels. now is the time since the reactor started.
func (r *reactor) checkTimeouts(now time.Duration) {
	for from, more := 0, true; more; from += checkBatch {
		r.mu.Lock()
		end := min(from+checkBatch, len(r.slots))
		for i := from; i < end; i++ {
			if t := r.slots[i].tunnel; t != nil {
				t.checkTimeouts(now)
			}
		}
		more = end < len(r.slots)
		r.unlock()
		if more {
			r.round()
		}
	}
}

// lookup returns the tunnel for e, or nil if it has closed, usually earlier in the same round.
func (r *reactor) lookup(e event) (*epollTunnel, direction) {
	s := &r.slots[e.side>>1]
	if s.generation != e.generation {
		return nil, 0
	}
	return s.tunnel, direction(e.side & 1)
}

// register assigns t a reactor slot and registers both of its sockets with epoll.
func (r *reactor) register(t *epollTunnel) error {
	if n := len(r.free); n > 0 {
		t.slot, r.free = r.free[n-1], r.free[:n-1]
	} else {
		t.slot = uint32(len(r.slots))
		r.slots = append(r.slots, slot{})
	}
	r.slots[t.slot].tunnel = t
	for d := range t.halves {
		if err := r.poll.Add(int(t.halves[d].fd), t.registration(direction(d))); err != nil {
			r.unregister(t, direction(d))
			return err
		}
	}
	return nil
}

// unregister undoes a partially completed call to register; end is the first direction that was not registered.
// It leaves the descriptors open.
func (r *reactor) unregister(t *epollTunnel, end direction) {
	for d := range end {
		r.poll.Remove(int(t.halves[d].fd)) // cannot fail for a registered socket
	}
	r.freeSlot(t)
}

// remove closes the tunnel's descriptors, which also removes them from epoll, and frees its slot. A child
// process being forked may briefly hold copies of the descriptors, so events can still arrive, but with a stale
// generation.
func (r *reactor) remove(t *epollTunnel) {
	t.closeSockets()
	r.freeSlot(t)
}

func (r *reactor) freeSlot(t *epollTunnel) {
	s := &r.slots[t.slot]
	s.tunnel = nil
	s.generation++
	r.free = append(r.free, t.slot)
}
