package socket

import (
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/loop"
)

// roundTrip holds the arguments and results of RoundTrip. Only backend connections allocate one.
type roundTrip struct {
	// Method values, created once to avoid allocations.
	run       func(fd uintptr)
	callback  func(fd uintptr) (done bool)
	interrupt func()

	conn              *Conn
	request, response []byte
	probed            bool           // the connection was idle
	pending           *batch.Pending // the request, until its result is known
	sent, received    int
	errno             syscall.Errno // of the write if sent < len(request), and otherwise of the read
	err               error         // from waiting
}

// CanRoundTrip reports whether the system supports RoundTrip.
func (c *Conn) CanRoundTrip() bool { return true }

// RoundTrip writes a request to an idle connection and reads at least one byte of the response. It saves one
// system call over a separate liveness check, write and read.
//
// If the peer has already sent data or closed the connection, RoundTrip writes nothing and returns usable ==
// false. The caller must then close the connection, because that data may have been discarded.
//
// If wrote is less than len(request) without an error, the send buffer is full and nothing was read. The
// caller continues with Write and Read. If wrote is 0 with an error, the peer received nothing. After any
// incomplete write, the read deadline may have been cleared.
func (c *Conn) RoundTrip(request, response []byte) (usable bool, wrote, n int, err error) {
	if c.task().OnLoop() {
		if r := c.do(loop.Op{Out: request, In: response, IfIdle: true}); r.Done || r.Wrote > 0 {
			return c.finishOnLoop(r, len(request), response)
		}
	}
	if c.early != nil { // its Control would otherwise hold a lock
		if _, err := c.early.register(); err != nil {
			return true, 0, 0, c.waitError("raw-read", err)
		}
	}
	r := c.trip
	if r == nil {
		r = &roundTrip{conn: c}
		r.run, r.callback, r.interrupt = r.wait, r.onReadable, r.interruptWait
		c.trip = r
	}
	r.request, r.response, r.probed, r.sent, r.received, r.errno = request, response, false, 0, 0, 0
	// Control keeps the descriptor open, even if Close interrupts the wait while the request is still in a batch.
	if err = c.raw.Control(r.run); err == nil {
		err = r.err
	}
	r.request, r.response = nil, nil
	switch {
	case !r.probed && err != nil:
		return true, 0, 0, c.waitError("raw-read", err)
	case !r.probed:
		return false, 0, 0, nil
	case r.sent == len(request):
		n, err = c.readResult(r.received, r.errno, err)
		return true, r.sent, n, err
	case r.errno != 0 && r.errno != syscall.EAGAIN:
		return true, r.sent, 0, c.opError("write", r.errno)
	}
	return true, r.sent, 0, nil
}

// finishOnLoop returns the result of a RoundTrip that began on a loop. size is the length of the request.
func (c *Conn) finishOnLoop(r loop.Result, size int, response []byte) (usable bool, wrote, n int, err error) {
	switch {
	case r.NotIdle:
		return false, 0, 0, nil
	case !r.Done:
		n, err = c.Read(response)
	case r.Wrote == size:
		n, err = c.readResult(r.Read, r.Errno, nil)
	case r.Errno != 0 && r.Errno != syscall.EAGAIN:
		err = c.opError("write", r.Errno)
	}
	return true, r.Wrote, n, err
}

func (r *roundTrip) wait(uintptr) {
	r.err = r.conn.raw.Read(r.callback)
	r.finishWrite()
}

// onReadable first checks that the connection is idle and sends the request, and later reads the response. Package
// net resets the socket's readiness state only before the first call, so an early response is not missed.
func (r *roundTrip) onReadable(fd uintptr) (done bool) {
	if r.finishWrite(); r.probed && r.sent < len(r.request) {
		return true
	}
	if r.received, r.errno = Read(fd, r.response); r.errno != syscall.EAGAIN {
		return true
	}
	if r.probed {
		return false
	}
	r.probed = true
	if r.pending = r.conn.startBatched(fd, r.request, r.interrupt); r.pending != nil {
		return false
	}
	for r.sent < len(r.request) {
		n, errno := Write(fd, r.request[r.sent:])
		r.sent += n
		if r.errno = errno; errno != 0 {
			return true
		}
	}
	return false
}

// interruptWait ends the wait for a response after a batched write was incomplete.
func (r *roundTrip) interruptWait() { r.conn.SetReadDeadline(time.Unix(1, 0)) }

// finishWrite collects the result of a batched write, if there is one.
func (r *roundTrip) finishWrite() {
	if r.pending == nil {
		return
	}
	r.sent, r.errno = r.conn.batcher.Wait(r.pending)
	if r.pending = nil; r.sent < len(r.request) {
		r.conn.SetReadDeadline(time.Time{}) // undoes interruptWait
	}
}
