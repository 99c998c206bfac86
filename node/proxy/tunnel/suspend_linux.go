package tunnel

import (
	"bytes"
	"iter"
	"maps"
	"slices"
	"time"
)

// Suspend iterates over the plain TCP tunnels, pausing each as it is yielded, possibly mid-frame. The caller
// must then call Resume or Release. Closing tunnels are skipped. If the Set closes a suspended tunnel, the
// close takes effect after Resume.
func (s *Set) Suspend() iter.Seq[Suspended] {
	return func(yield func(Suspended) bool) {
		s.mu.Lock()
		all := slices.Collect(maps.Keys(s.live))
		s.mu.Unlock()
		for _, l := range all {
			if e, ok := l.(*epollTunnel); ok && e.suspend() && !yield(e.record()) {
				return
			}
		}
	}
}

// suspend pauses the tunnel and reports whether it did. Like all methods in this file except record and
// restore, it must be called without the lock.
func (e *epollTunnel) suspend() bool {
	r := e.reactor
	r.mu.Lock()
	defer r.unlock()
	if e.ended || e.closing || e.suspended {
		return false
	}
	for d := range e.halves {
		r.poll.Remove(int(e.halves[d].fd)) // cannot fail for a registered socket
	}
	r.freeSlot(e)
	e.suspended = true
	return true
}

// record returns a snapshot of a paused tunnel.
func (e *epollTunnel) record() Suspended {
	quiet := time.Since(e.reactor.began) - e.lastActive
	if e.activeSinceTick {
		quiet = 0
	}
	return Suspended{
		Owner: e.owner, WebSocket: e.webSocket, Totals: e.totals(), live: e,
		Client: int(e.halves[toBackend].fd), Backend: int(e.halves[toClient].fd),
		State: State{Idle: e.idle, Quiet: quiet, ToBackend: e.halves[toBackend].state(), ToClient: e.halves[toClient].state()},
	}
}

func (h *half) state() DirectionState {
	s := DirectionState{Ended: h.step == stepDone, Frame: h.frames.state()}
	if h.pending != nil {
		s.Pending = bytes.Clone((*h.pending)[h.pendingStart:h.pendingEnd])
	}
	return s
}

// restore applies s before the tunnel starts. Pending data is passed separately, in Tunnel.
func (e *epollTunnel) restore(s *State) {
	e.lastActive -= s.Quiet
	for d, from := range [...]DirectionState{s.ToBackend, s.ToClient} {
		h := &e.halves[d]
		h.frames.restore(from.Frame)
		h.closeForwarded = h.frames.closed()
		if from.Ended {
			h.step, h.endedWithoutClose = stepDone, true
		}
	}
}

func (e *epollTunnel) resume() {
	r := e.reactor
	r.mu.Lock()
	defer r.unlock()
	e.suspended = false
	for d := range e.halves {
		h := &e.halves[d]
		h.readable, h.readToEnd, h.queued = false, false, false // registering causes new events
	}
	if err := r.register(e); err != nil {
		e.closeSockets()
		e.finish(err)
		return
	}
	if e.deferred != nil {
		e.deferred()
	}
}

func (e *epollTunnel) release() {
	e.reactor.mu.Lock()
	defer e.reactor.unlock()
	e.closeSockets()
	e.finish(ErrPassedOn)
}

// passOn hands an unstarted tunnel to the successor. e owns descriptors of the sockets.
func passOn(successor func(Suspended) bool, e *epollTunnel, t Tunnel) bool {
	record := e.record()
	record.live = nil
	record.State.ToBackend.Pending, record.State.ToClient.Pending = t.FromClient, t.FromBackend
	if !successor(record) {
		return false
	}
	t.Client.Close()
	t.Backend.Close()
	e.closeSockets()
	if t.Ended != nil {
		t.Ended(Summary{Err: ErrPassedOn})
	}
	return true
}
