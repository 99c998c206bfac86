package tunnel

import (
	"crypto/rand"
	"errors"
	"fmt"
	"time"
)

const (
	// frameTimeout limits the wait for a frame boundary, where a Close frame can be sent.
	frameTimeout = 2 * time.Second
	// closeTimeout limits the wait for the peers' Close frames, once a frame boundary has been reached.
	closeTimeout = 3 * time.Second
	// goingAway is the close status "going away" (RFC 6455 section 7.4.1).
	goingAway = 1001
)

// pastDeadline is a deadline that interrupts a blocked read.
var pastDeadline = time.Unix(1, 0)

// closeDeadlines holds the deadlines of a graceful close, for the current frame and for the peers' Close
// frames.
type closeDeadlines struct {
	frame, response time.Time
}

// closeGracefully forwards the rest of the current frame and sends a Close frame to dst. Since no data may
// follow a Close frame, it then discards input until src replies with its own Close frame (RFC 6455 section
// 7.1.2).
//
// If a peer has already sent a Close frame, the peers complete the handshake themselves. An error stops only
// this direction, because the opposite direction must still send its Close frame, under the same deadlines.
func (c *copier) closeGracefully() {
	if !c.tunnel.webSocket {
		return
	}
	defer c.putBuffer()
	rest, ok := c.finishFrame()
	if ok {
		_, err := c.dst.Write(closeFrame(c.toClient))
		ok = err == nil
	}
	switch {
	case ok:
		c.awaitClose(rest)
	case !c.frames.closed():
		// dst received no Close frame, so it will not reply.
		c.endedWithoutClose.Store(true)
		if c.opposite.awaitingClose.Load() {
			c.dst.SetReadDeadline(pastDeadline) // fails only if dst is closed, which also interrupts the read
		}
	}
}

// finishFrame forwards data up to the next frame boundary and returns any data read beyond it. ok is false if
// no Close frame can be sent. If the opposite peer has sent a Close frame, finishFrame continues until src
// replies.
func (c *copier) finishFrame() (rest []byte, ok bool) {
	at := c.tunnel.closing.Load()
	for {
		theirs := c.opposite.closeForwarded.Load()
		switch {
		case c.frames.done():
			return nil, false
		case c.frames.atBoundary() && !theirs:
			return rest, true
		}
		if len(rest) == 0 {
			c.putBuffer()
			deadline := at.frame
			if theirs {
				deadline = at.response
			}
			var err error
			if c.src.SetReadDeadline(deadline) != nil {
				return nil, false
			}
			rest, err = c.read()
			switch {
			case errors.Is(err, errCloseGracefully) && !theirs && c.opposite.closeForwarded.Load():
				continue // the opposite peer has sent a Close frame, so the longer deadline applies
			case err != nil:
				return nil, false
			}
		}
		n := c.frames.next(rest)
		written, err := c.dst.Write(rest[:n])
		c.bytes.Add(uint64(written))
		c.publishCounts()
		if err != nil {
			return nil, false
		}
		rest = rest[n:]
	}
}

// awaitClose discards data until src sends a Close frame. rest holds data that was already read from src.
func (c *copier) awaitClose(rest []byte) {
	c.frames.scan(rest)
	// Set awaitingClose before reading endedWithoutClose. The opposite copier does the reverse, so at least
	// one of them notices the other.
	c.awaitingClose.Store(true)
	if c.src.SetReadDeadline(c.tunnel.closing.Load().response) != nil || c.opposite.endedWithoutClose.Load() {
		return
	}
	for !c.frames.done() {
		c.putBuffer()
		b, err := c.read()
		if err != nil {
			return
		}
		c.frames.scan(b)
	}
}

// closeFrame returns a Close frame. Frames to a backend must be masked, frames to a client must not be.
func closeFrame(toClient bool) []byte {
	const head, status = finBit | opClose, 2
	if toClient {
		return []byte{head, status, goingAway >> 8, goingAway & 0xff}
	}
	var key [maskBytes]byte
	rand.Read(key[:]) // never fails; masking keys must be unpredictable (section 5.3)
	return []byte{
		head, maskBit | status, key[0], key[1], key[2], key[3], goingAway>>8 ^ key[0], goingAway&0xff ^ key[1],
	}
}

// closeGracefully signals both copiers to close gracefully. It does not wait.
func (g *goroutineTunnel) closeGracefully() {
	if g.ended.Load() {
		return // mu may be held for seconds while a TLS connection closes
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.ended.Load() || g.closing.Load() != nil {
		return
	}
	now := time.Now()
	at := &closeDeadlines{frame: now.Add(frameTimeout), response: now.Add(frameTimeout + closeTimeout)}
	g.closing.Store(at)
	for _, c := range []interface {
		SetReadDeadline(time.Time) error
		SetWriteDeadline(time.Time) error
	}{g.toBackend.src, g.toClient.src} {
		// The read deadline interrupts a waiting copier. The write deadline limits a write to a peer that
		// does not read.
		err := c.SetWriteDeadline(at.response)
		if err == nil {
			err = c.SetReadDeadline(pastDeadline)
		}
		if err != nil {
			g.closeLocked(fmt.Errorf("set deadline for graceful close: %w", err))
			return
		}
	}
}
