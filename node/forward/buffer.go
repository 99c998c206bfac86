package forward

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"

	"github.com/pyserve/pyserve/node/deadline"
	"github.com/pyserve/pyserve/node/http1"
	"github.com/pyserve/pyserve/node/socket"
)

const (
	// maxBuffered is how many bytes of request bodies a node buffers at the same time. Further requests get 503.
	maxBuffered = 256 << 20
	// leastBuffer is the memory that a buffered body takes at first, in bytes.
	leastBuffer = 4 << 10
	// heldPiece is how much of a buffered body is written at once.
	heldPiece = 64 << 10
)

var errNoMemory = errors.New("the node buffers 256 MiB of request bodies")

// errTooLong means that a body is longer than what is to be buffered. The caller decides about the response.
var errTooLong = &Failure{Class: ClassClient, Err: errors.New("the body is too long to be buffered")}

// bodyMemory is the memory of the bodies that a node buffers.
type bodyMemory struct{ used atomic.Int64 }

func (m *bodyMemory) take(n int) bool {
	if m.used.Add(int64(n)) <= maxBuffered {
		return true
	}
	m.release(n)
	return false
}

func (m *bodyMemory) release(n int) { m.used.Add(int64(-n)) }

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
	if size > cap(wire) {
		grown := max(size, min(max(2*cap(wire), leastBuffer), int(most)))
		if !x.bodies.take(grown - x.upload.taken) {
			return &Failure{Class: ClassOurs, Status: http.StatusServiceUnavailable, Message: "Too many requests are in progress.", Err: errNoMemory}
		}
		x.upload.taken = grown
		wire = append(make([]byte, 0, grown), wire...)
	}
	x.upload.kept.wire = append(wire, data...)
	return nil
}

// releaseBody frees the memory of a buffered body.
func (x *Exchange) releaseBody() {
	if x.upload.taken > 0 {
		x.bodies.release(x.upload.taken)
		x.upload.taken, x.upload.kept.wire = 0, nil
	}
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
