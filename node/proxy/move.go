package proxy

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/upstream"
)

// destination is where an upload writes. If a backend refuses a request while the client is still sending, the upload
// continues on the next attempt's connection. A gRPC client may not end its stream until it gets a response.
type destination struct {
	leaving bool // the upload waits for the next attempt; used only by the exchange's goroutine

	mu     sync.Mutex // guards the fields below and upload.kept, and is held during each write
	conn   *upstream.Conn
	unsent error // error in writing to conn
	ended  bool  // the upload goroutine has stopped writing
}

var errNotKept = errors.New("the body was too long to be kept for another attempt")

// write keeps a piece of the body and sends it. After a write error, it only keeps it.
func (u *upload) write(wire []byte, done bool) error {
	u.to.mu.Lock()
	defer u.to.mu.Unlock()
	u.kept.keep(wire, done)
	if len(wire) > 0 && u.to.unsent == nil {
		if _, err := u.to.conn.Write(wire); err != nil {
			u.to.unsent = fmt.Errorf("send the request's body: %w", err)
		}
	}
	u.to.ended = done || u.to.unsent != nil && !u.kept.on // see send
	return u.to.unsent
}

// end records that the upload has stopped writing, and returns its last connection.
func (d *destination) end() *upstream.Conn {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ended = true
	return d.conn
}

// canLeave reports whether the upload can continue on another connection, which requires that all of it was kept.
func (u *upload) canLeave() bool {
	if !u.running {
		return false
	}
	u.to.mu.Lock()
	defer u.to.mu.Unlock()
	return u.kept.on && !u.to.ended
}

// canMove reports whether the upload can continue on the next attempt's connection. f is the last attempt's failure,
// or nil. Its backend must have refused the request, or been unreachable while the upload was already waiting.
func (u *upload) canMove(f *Failure) bool {
	return f != nil && (f.refused || f.unsent && u.to.leaving) && u.canLeave()
}

// moveUpload continues the upload on the attempt's connection, after the request head.
func (fw *forwarder) moveUpload() *Failure {
	u := &fw.upload
	u.to.leaving = false
	if !fw.Arm(&fw.Timer, deadline.PhaseResponse, fw.attempt.end) {
		return fw.attemptFailure(context.Canceled, false)
	}
	if u.continueAt(fw.attempt.conn) {
		return nil
	}
	u.wait() // it has ended meanwhile
	if f := fw.upload.failure(); f != nil {
		return f
	}
	if !u.kept.whole.Load() {
		return fw.attemptFailure(errNotKept, false)
	}
	_, err := fw.attempt.conn.Write(u.kept.wire)
	u.outcome = uploadOutcome{complete: err == nil, backend: err}
	if !fw.Arm(&fw.Timer, deadline.PhaseResponse, fw.within(fw.responseHeaderTimeout())) {
		return fw.attemptFailure(context.Canceled, false)
	}
	return nil
}

// continueAt sends the kept bytes to conn, and makes it the destination. It reports false if the upload has ended.
func (u *upload) continueAt(conn *upstream.Conn) bool {
	u.to.mu.Lock()
	defer u.to.mu.Unlock()
	if u.to.ended || !u.kept.on {
		return false
	}
	u.to.conn, u.to.unsent = conn, nil
	if _, err := conn.Write(u.kept.wire); err != nil {
		u.to.unsent = fmt.Errorf("send the request's body: %w", err)
	}
	return true
}
