package tunnel

import (
	"fmt"
	"time"
)

// startClosing begins a graceful close in both directions.
func (e *epollTunnel) startClosing() {
	if e.ended || e.closing {
		return
	}
	e.closing, e.closeStartedAt = true, time.Since(e.reactor.began)
	for d := range e.halves {
		if h := &e.halves[d]; h.step == stepCopy {
			h.step = stepFinishFrame
		}
	}
	for d := range e.halves {
		d, h := direction(d), &e.halves[d]
		if h.step == stepFinishFrame && h.pending == nil {
			e.finishFrame(d, nil)
		}
		if !e.ended {
			e.advance(d)
		}
	}
}

// finishFrame forwards data up to the next frame boundary and sends a Close frame. If the opposite peer has
// already sent a Close frame, finishFrame instead keeps forwarding until the source replies to it.
func (e *epollTunnel) finishFrame(d direction, b []byte) (rest []byte) {
	h, o := &e.halves[d], &e.halves[d.opposite()]
	for {
		switch {
		case h.frames.done():
			e.failDirection(d, nil)
			return nil
		case h.frames.atBoundary() && !o.closeForwarded:
			h.frames.scan(b)
			h.step = stepSendClose
			if rest := e.sendClose(d, closeFrame(d == toClient)); len(rest) > 0 {
				e.keepPending(d, rest)
			}
			return nil
		case len(b) == 0:
			return nil
		}
		ahead := h.frames
		n := ahead.next(b)
		rest := e.forward(d, b[:n])
		if e.ended || h.step == stepDone {
			return nil
		}
		if len(rest) > 0 {
			return b[n-len(rest):]
		}
		b = b[n:]
	}
}

// sendClose writes b, the unsent part of the proxy's Close frame, and returns the bytes that still remain to be
// written.
func (e *epollTunnel) sendClose(d direction, b []byte) (rest []byte) {
	h := &e.halves[d]
	n, errno := e.write(d, b)
	switch {
	case errno != 0:
		e.failDirection(d, e.writeFailure(d, errno))
		return nil
	case n < len(b):
		return b[n:]
	}
	h.step = stepAwaitClose
	if h.frames.done() || e.halves[d.opposite()].endedWithoutClose {
		e.endDirection(d)
	}
	return nil
}

// checkTimeouts enforces the tunnel's idle and close timeouts. It is called on each reactor tick. now is the
// current time on the reactor's clock.
func (e *epollTunnel) checkTimeouts(now time.Duration) {
	switch {
	case e.closing:
		e.checkCloseTimeouts(now - e.closeStartedAt)
	case e.activeSinceTick:
		e.activeSinceTick, e.lastActive = false, now
	case e.closeIfReset():
	case e.idle > 0 && now-e.lastActive >= e.idle:
		e.close(ErrIdle)
	}
}

// closeIfReset closes the tunnel if a side was reset while its pending data has been stalled for a tick. The
// source is not read while data is pending, so no read would report the reset.
func (e *epollTunnel) closeIfReset() bool {
	for d := range e.halves {
		h, d := &e.halves[d], direction(d)
		if !h.hasError || h.pending == nil {
			continue
		}
		if sockErr := e.socketError(d); sockErr != 0 {
			e.close(fmt.Errorf("read from %s: %w", d.from(), sockErr))
			return true
		}
	}
	return false
}

func (e *epollTunnel) checkCloseTimeouts(since time.Duration) {
	if since >= frameTimeout+closeTimeout {
		e.close(ErrClosed)
		return
	}
	for d := range e.halves {
		if since >= frameTimeout && e.halves[d].step == stepFinishFrame && !e.halves[direction(d).opposite()].closeForwarded && !e.ended {
			e.failDirection(direction(d), nil)
		}
	}
}

// close closes the tunnel. The first call's err becomes its result.
func (e *epollTunnel) close(err error) {
	if e.ended {
		return
	}
	e.reactor.remove(e)
	e.finish(err)
}

// finish marks the tunnel as ended. Its sockets must already be closed.
func (e *epollTunnel) finish(err error) {
	e.ended, e.err = true, err
	for d := range e.halves {
		h := &e.halves[d]
		h.step = stepDone
		if h.pending != nil {
			e.putBuffer(h.pending)
			h.pending = nil
		}
	}
	e.reactor.ended = append(e.reactor.ended, e)
}

// cleanUp releases the tunnel's backend slot and calls the Ended callback. It is called once, without the lock
// held. A callback that may block runs in a new goroutine.
func (e *epollTunnel) cleanUp() {
	if e.endedMayBlock {
		go e.report()
		return
	}
	e.report()
}

func (e *epollTunnel) report() {
	if e.backendSlot != nil {
		e.backendSlot.Close()
	}
	if e.onEnded != nil {
		e.onEnded(Summary{Totals: e.totals(), Err: e.err})
	}
	e.set.remove(e)
}
