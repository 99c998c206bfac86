package proxy

import (
	"context"
	"errors"
	"time"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// maxBuffered is the longest body that is buffered, whatever the route allows.
	maxBuffered = 256 << 20
	// memoryTimeout is how long a buffered body waits for memory, and memoryInterval how often it tries to claim it.
	memoryTimeout, memoryInterval = 10 * time.Second, 50 * time.Millisecond
	// heldPiece is how much of a buffered body is written at once.
	heldPiece = 64 << 10
)

// errTooLong means that a body is longer than what is to be buffered. The caller decides about the response.
var errTooLong = &Failure{Class: ClassClient, Err: errors.New("the body is too long to be buffered")}

// bufferBody reads the whole body of the request, up to most bytes, before a backend is selected. Trailers are dropped.
func (x *Exchange) bufferBody(most int64) *Failure {
	switch {
	case x.Request.Framing == http1.None:
		return nil
	case !x.Arm(&x.Timer, deadline.PhaseUpload, deadline.Never):
		return x.AttemptFailure(context.Canceled, false)
	}
	if f := x.sendContinue(); f != nil {
		return f
	}
	f := x.readWholeBody(most)
	if f == errTooLong {
		return x.bodyTooLong()
	}
	if f == nil {
		x.Request.Framing, x.Request.ContentLength = http1.Length, int64(len(x.upload.kept.wire))
	}
	return f
}

// readWholeBody reads the data of the whole body into upload.kept. The failure is errTooLong if there are more than most bytes.
func (x *Exchange) readWholeBody(most int64) *Failure {
	x.downstream.Rewind(true)
	x.upload.source = x.uploadFrom()
	x.upload.started = true // a partial body cannot be read again from its beginning
	x.upload.read.Store(false)
	x.upload.responded.Store(false)
	x.upload.kept.wire = x.upload.kept.wire[:0]
	for done := false; !done; {
		if !x.upload.arm() {
			return x.AttemptFailure(context.Canceled, false)
		}
		data, last, err := x.downstream.ReadMore()
		if err != nil {
			x.upload.outcome = uploadOutcome{client: &clientError{err}}
			return x.AttemptFailure(err, false)
		}
		if f := x.hold(data, most); f != nil {
			x.upload.disarm()
			return f
		}
		done = last
	}
	x.upload.kept.whole.Store(true)
	x.upload.started = false
	if !x.upload.disarm() {
		return x.AttemptFailure(context.Canceled, false)
	}
	return nil
}

// hold appends data to the buffered body.
func (x *Exchange) hold(data []byte, most int64) *Failure {
	wire := x.upload.kept.wire
	size := len(wire) + len(data)
	if int64(size) > most {
		return errTooLong
	}
	if size > max(cap(wire), shortBody) {
		next := max(size, min(2*max(cap(wire), shortBody), int(most)))
		// The whole length is claimed early, so that partial bodies do not wait for each other, but not before the client
		// has sent a part of it.
		if n := x.Request.ContentLength; n > 0 && n <= most && 8*int64(size) >= n {
			next = int(n)
		}
		if f := x.growBody(next); f != nil {
			return f
		}
	}
	x.upload.kept.wire = append(x.upload.kept.wire, data...)
	return nil
}

// growBody enlarges the buffer of the body to size bytes. While it waits for memory nothing is read, so the client is slowed down.
func (x *Exchange) growBody(size int) *Failure {
	for due := x.clock.After(memoryTimeout); !x.claims.body.Grow(x.owner(), budget.Bodies, size); time.Sleep(memoryInterval) {
		if !x.upload.disarm() || x.Interrupted() != deadline.CauseNone { // the wait is not the client's fault
			return x.AttemptFailure(context.Canceled, false)
		}
		if x.clock.Now() >= due || size > x.memory.MaxBody() {
			return x.noMemory()
		}
	}
	x.upload.kept.wire = append(make([]byte, 0, size), x.upload.kept.wire...)
	return nil
}

// heldBody sends a buffered body.
type heldBody struct {
	RequestBody
	rest []byte
}

func (h *heldBody) ReadMore() (wire []byte, done bool, err error) {
	n := min(heldPiece, len(h.rest))
	wire, h.rest = h.rest[:n], h.rest[n:]
	return wire, len(h.rest) == 0, nil
}

func (h *heldBody) Unbuffered() (*socket.Conn, *http1.Body) { return nil, nil }
