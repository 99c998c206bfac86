package tunnel

import (
	"bytes"
	"iter"
	"maps"
	"slices"
	"time"
)

// Suspend iterates over the tunnels between plain TCP connections. It stops the transfer of each one when its turn comes, at any
// position of its data. The caller must then call Resume or Release. Tunnels that are being closed are left out. If the Set decides
// to end a suspended tunnel, it ends after Resume.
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

// suspend must be called without the lock, as all methods of this file except record and restore.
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

// record describes a tunnel that transfers nothing.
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

// restore is called before the tunnel starts. The pending data is that of Tunnel.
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

// passOn passes a tunnel that has not started to the successor. e owns duplicates of the sockets.
func passOn(successor func(Suspended) bool, e *epollTunnel, t Tunnel) bool {
	record := e.record()
	record.live = nil
	record.State.ToBackend.Pending, record.State.ToClient.Pending = t.FromClient, t.FromBackend
	if !successor(record) {
		return false
	}
	e.closeSockets()
	t.Client.Close()
	t.Backend.Close()
	if t.Ended != nil {
		t.Ended(Summary{Err: ErrPassedOn})
	}
	return true
}
