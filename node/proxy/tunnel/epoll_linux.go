package tunnel

import (
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// direction is an index into epollTunnel.halves.
type direction uint8

const (
	toBackend direction = iota
	toClient
)

// from and to return the names of the source and destination.
func (d direction) from() string { return [...]string{"client", "backend"}[d] }
func (d direction) to() string   { return d.opposite().from() }

func (d direction) opposite() direction { return d ^ 1 }

// epollTunnel is a tunnel between two plain TCP sockets, served by a reactor. It has no goroutine or timer,
// and holds a buffer only under backpressure. The reactor's mu guards all fields except the traffic counters,
// and must be held when calling its methods unless noted otherwise.
//
// An epollTunnel is the event-driven equivalent of a goroutineTunnel. See copier.closeGracefully for the
// closing handshake.
type epollTunnel struct {
	tunnelInfo
	set             *Set
	reactor         *reactor
	backendSlot     io.Closer // if non-nil, keeps the backend connection counted
	halves          [2]half   // indexed by direction
	err             error     // valid once ended is set
	idle            time.Duration
	lastActive      time.Duration // time of the last transfer on the reactor's clock, at most one tick late
	closeStartedAt  time.Duration // start of the graceful close, on the reactor's clock
	slot            uint32
	activeSinceTick bool // data was transferred since the last tick
	batched         bool // a write is waiting in the reactor's batch
	closing         bool
	ended           bool
	endedMayBlock   bool // onEnded needs its own goroutine
	suspended       bool
	deferred        func() // close requested while suspended, or nil
}

// half is the state of one direction of a tunnel. It reads from fd and writes to the opposite half's fd.
type half struct {
	bytes, messages          atomic.Uint64 // may be read without the lock
	frames                   frameTracker
	pending                  *[]byte // unwritten data, or nil; reading pauses until it is flushed
	pendingStart, pendingEnd uint32  // bounds of the data in pending
	fd                       int32
	step                     step
	readable                 bool // fd may have data
	readToEnd                bool // read until EAGAIN: EOF, an error or urgent data may follow a short read
	queued                   bool // in the reactor's queue for another read
	watchesWrites            bool // fd is registered for EPOLLOUT
	hasError                 bool // the kernel reported an error; earlier data is still readable
	closeForwarded           bool // the source's Close frame was forwarded
	endedWithoutClose        bool // this direction finished, so the proxy will send no Close frame
}

// step is the current phase of one direction of a tunnel.
type step uint8

const (
	stepCopy        step = iota // forwards data
	stepFinishFrame             // forwards the rest of the current frame before the proxy's Close frame
	stepSendClose               // sends the rest of the Close frame from pending
	stepAwaitClose              // discards data until the source's Close frame
	stepDone
)

func (e *epollTunnel) info() *tunnelInfo { return &e.tunnelInfo }

// totals returns the traffic counters. It may be called without the lock.
func (e *epollTunnel) totals() Totals {
	return Totals{
		ToBackend: Traffic{Bytes: e.halves[toBackend].bytes.Load(), Messages: e.halves[toBackend].messages.Load()},
		ToClient:  Traffic{Bytes: e.halves[toClient].bytes.Load(), Messages: e.halves[toClient].messages.Load()},
	}
}

// abort closes the tunnel without a handshake. It must be called without the lock.
func (e *epollTunnel) abort(err error) {
	e.reactor.mu.Lock()
	defer e.reactor.unlock()
	e.unlessSuspended(func() { e.close(err) })
}

// closeGracefully starts the closing handshake. It must be called without the lock. It need not wake the
// reactor: reading can only resume when a side becomes writable, which raises an event.
func (e *epollTunnel) closeGracefully() {
	e.reactor.mu.Lock()
	defer e.reactor.unlock()
	e.unlessSuspended(e.startClosing)
}

// unlessSuspended calls end immediately or, if the tunnel is suspended, when the tunnel resumes.
func (e *epollTunnel) unlessSuspended(end func()) {
	if e.suspended {
		e.deferred = end
		return
	}
	end()
}

// event returns the epoll identifier of d's source socket.
func (e *epollTunnel) event(d direction) event {
	return event{int32(e.slot)<<1 | int32(d), e.reactor.slots[e.slot].generation}
}

// registration returns the epoll settings of d's source socket.
func (e *epollTunnel) registration(d direction) unix.EpollEvent {
	name := e.event(d)
	r := unix.EpollEvent{Events: watchedEvents, Fd: name.side, Pad: int32(name.generation)}
	if e.halves[d].watchesWrites {
		r.Events |= unix.EPOLLOUT
	}
	return r
}

// watchWrites makes epoll report when d's source socket is writable.
func (e *epollTunnel) watchWrites(d direction) {
	if h := &e.halves[d]; !h.watchesWrites {
		h.watchesWrites = true
		e.reactor.poll.Modify(int(h.fd), e.registration(d)) // cannot fail for a registered socket
	}
}

func (e *epollTunnel) handleEvent(d direction, events uint32) {
	h, o := &e.halves[d], &e.halves[d.opposite()]
	if events&readEvents != 0 {
		h.readable = true
		h.readToEnd = h.readToEnd || events&endEvents != 0
		h.hasError = h.hasError || events&unix.EPOLLERR != 0
	}
	if o.pending != nil && events&writeEvents != 0 {
		e.advance(d.opposite())
	}
	switch {
	case e.ended:
	case h.step == stepDone && events&unix.EPOLLERR != 0:
		e.handleWriteError(d) // reads no longer report it, and the next write may be an hour away
	case h.readable && !h.queued: // queued halves wait for their turn
		switch b := e.read(d); {
		case len(b) == 0:
		case events&(unix.EPOLLRDHUP|unix.EPOLLERR) == unix.EPOLLRDHUP && h.step == stepCopy:
			e.forwardBeforeEOF(d, b)
		case !e.reactor.batch.add(e, d, b):
			e.receive(d, b)
			e.queueNextRead(d)
		}
	}
}

// forwardBeforeEOF forwards b from a source that has sent FIN, so that b can share a packet with the forwarded FIN.
// The kernel holds b only until the next write or shutdown, and the source's next read cannot block.
func (e *epollTunnel) forwardBeforeEOF(d direction, b []byte) {
	n, errno := socket.WriteMore(uintptr(e.halves[d.opposite()].fd), b)
	if e.wrote(d, b, n, errno); e.halves[d].pending == nil {
		e.advance(d)
	}
}

// wrote handles the result of a single attempt to write b.
func (e *epollTunnel) wrote(d direction, b []byte, n int, errno syscall.Errno) {
	e.countForwarded(d, b[:n])
	if errno != 0 && errno != syscall.EAGAIN {
		e.failDirection(d, e.writeFailure(d, errno))
	} else if n < len(b) {
		e.receive(d, b[n:])
	}
}

// handleWriteError closes the tunnel after an error on a socket that has already sent EOF.
func (e *epollTunnel) handleWriteError(d direction) {
	if e.closing {
		return // the close timeouts apply
	}
	if sockErr := e.socketError(d); sockErr != 0 {
		e.close(fmt.Errorf("write to %s: %w", d.from(), sockErr))
	}
}

// socketError returns and clears the pending error on d's source socket, if any.
func (e *epollTunnel) socketError(d direction) syscall.Errno {
	n, err := unix.GetsockoptInt(int(e.halves[d].fd), unix.SOL_SOCKET, unix.SO_ERROR)
	if err != nil {
		return 0
	}
	return syscall.Errno(n)
}

// advance writes the pending data of a direction, and then reads and forwards once.
func (e *epollTunnel) advance(d direction) {
	if b := e.read(d); len(b) > 0 {
		e.receive(d, b)
		e.queueNextRead(d)
	}
}

// read flushes the pending data of direction d, then reads once into the reactor's buffer and returns the data
// read. It handles EOF and errors.
func (e *epollTunnel) read(d direction) []byte {
	h := &e.halves[d]
	if h.pending != nil && !e.flushPending(d) || e.ended || h.step == stepDone || !h.readable {
		return nil
	}
	free := e.reactor.buffer[e.reactor.batch.used:]
	n, errno := socket.Read(uintptr(h.fd), free)
	switch {
	case errno == syscall.EAGAIN:
		h.readable, h.readToEnd = false, false
	case errno != 0:
		e.failDirection(d, fmt.Errorf("read from %s: %w", d.from(), os.NewSyscallError("read", errno)))
	case n == 0:
		e.handleEOF(d)
	default:
		h.readable = h.readToEnd || n == len(free)
	}
	return free[:n]
}

// queueNextRead schedules another read if the source may have more data, since no event will announce it.
func (e *epollTunnel) queueNextRead(d direction) {
	if h := &e.halves[d]; h.readable && h.pending == nil && h.step != stepDone && !h.queued && !e.ended {
		h.queued = true
		e.reactor.queue = append(e.reactor.queue, e.event(d))
	}
}

// receive processes new data and buffers whatever cannot be written.
func (e *epollTunnel) receive(d direction, b []byte) {
	if rest := e.process(d, b); len(rest) > 0 {
		e.keepPending(d, rest)
	}
}

// keepPending buffers b until the destination is writable. Reading pauses meanwhile, which bounds the memory
// used for a slow peer.
func (e *epollTunnel) keepPending(d direction, b []byte) {
	h, set := &e.halves[d], e.set
	switch {
	case len(b) <= smallBufferSize:
		h.pending = set.smallBuffers.Get().(*[]byte)
	case len(b) <= largeBufferSize:
		h.pending = set.largeBuffers.Get().(*[]byte)
	default: // initial data can exceed the pooled buffers
		dup := make([]byte, len(b))
		h.pending = &dup
	}
	h.pendingStart, h.pendingEnd = 0, uint32(copy(*h.pending, b))
	e.watchWrites(d.opposite())
}

func (e *epollTunnel) putBuffer(held *[]byte) {
	switch len(*held) {
	case smallBufferSize:
		e.set.smallBuffers.Put(held)
	case largeBufferSize:
		e.set.largeBuffers.Put(held)
	}
}

// flushPending retries the pending data and reports whether all of it was written.
func (e *epollTunnel) flushPending(d direction) bool {
	h := &e.halves[d]
	held := h.pending
	h.pending = nil
	rest := e.process(d, (*held)[h.pendingStart:h.pendingEnd])
	if len(rest) == 0 {
		e.putBuffer(held)
		return h.pending == nil // the proxy's Close frame may now be pending
	}
	h.pending, h.pendingStart = held, h.pendingEnd-uint32(len(rest))
	return false
}

// process handles the data b read in direction d, according to that direction's current step (copying or
// closing), and returns the unwritten remainder.
func (e *epollTunnel) process(d direction, b []byte) (rest []byte) {
	h := &e.halves[d]
	switch h.step {
	case stepCopy:
		return e.forward(d, b)
	case stepFinishFrame:
		return e.finishFrame(d, b)
	case stepSendClose:
		return e.sendClose(d, b)
	case stepAwaitClose:
		if h.frames.scan(b); h.frames.done() {
			e.endDirection(d)
		}
	}
	return nil
}

func (e *epollTunnel) forward(d direction, b []byte) (rest []byte) {
	n, errno := e.write(d, b)
	e.countForwarded(d, b[:n])
	if errno != 0 {
		e.failDirection(d, e.writeFailure(d, errno))
		return nil
	}
	return b[n:]
}

func (e *epollTunnel) countForwarded(d direction, b []byte) {
	if len(b) == 0 {
		return
	}
	h := &e.halves[d]
	e.activeSinceTick = true
	h.bytes.Add(uint64(len(b)))
	if e.webSocket {
		h.trackFrames(b)
	}
}

func (h *half) trackFrames(b []byte) {
	h.frames.scan(b)
	if h.frames.messages != h.messages.Load() {
		h.messages.Store(h.frames.messages)
	}
	h.closeForwarded = h.frames.closed()
}

// write writes as much of b as possible. It must continue until EAGAIN, because edge-triggered epoll reports
// writability only after that.
func (e *epollTunnel) write(d direction, b []byte) (n int, errno syscall.Errno) {
	fd := uintptr(e.halves[d.opposite()].fd)
	for n < len(b) {
		m, errno := socket.Write(fd, b[n:])
		n += m
		if errno == syscall.EAGAIN {
			return n, 0
		}
		if errno != 0 {
			return n, errno
		}
	}
	return n, 0
}

func (e *epollTunnel) writeFailure(d direction, errno syscall.Errno) error {
	return fmt.Errorf("write to %s: %w", d.to(), os.NewSyscallError("write", errno))
}

// handleEOF propagates the source's EOF.
func (e *epollTunnel) handleEOF(d direction) {
	h := &e.halves[d]
	if h.step != stepCopy {
		e.failDirection(d, nil)
		return
	}
	h.endedWithoutClose = true
	if e.halves[d.opposite()].step == stepDone {
		e.endDirection(d) // closing the sockets sends the FIN
		return
	}
	if err := socket.Shutdown(uintptr(e.halves[d.opposite()].fd), unix.SHUT_WR); err != nil {
		e.close(fmt.Errorf("half-close connection to %s: %w", d.to(), err))
		return
	}
	e.endDirection(d)
}

// failDirection closes the tunnel after an error. During a graceful close it stops only this direction,
// because the other must still send its Close frame. A side that received no Close frame will not reply, so
// the opposite direction stops waiting for it.
func (e *epollTunnel) failDirection(d direction, err error) {
	if !e.closing {
		e.close(err)
		return
	}
	h, o := &e.halves[d], &e.halves[d.opposite()]
	if h.step != stepAwaitClose && !h.closeForwarded {
		h.endedWithoutClose = true
		if o.step == stepAwaitClose {
			o.step = stepDone
		}
	}
	e.endDirection(d)
}

// endDirection stops one direction, and closes the tunnel if both have stopped.
func (e *epollTunnel) endDirection(d direction) {
	e.halves[d].step = stepDone
	switch {
	case e.halves[d.opposite()].step != stepDone:
	case e.closing:
		e.close(ErrClosed)
	default:
		e.close(nil)
	}
}
