package proxy

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/upstream"
)

var errUploadTimeout = errors.New("the request's body stood still for too long")

const (
	// arrivalTimeout limits an early response's wait for the first bytes of the request body.
	arrivalTimeout = 200 * time.Millisecond
	// RestInterval is the polling interval for an upload that continues after the response.
	RestInterval = 200 * time.Millisecond
)

// uploadOutcome is the result of sending a request body.
type uploadOutcome struct {
	complete bool  // the whole body was sent
	client   error // error in reading from the client
	backend  error // error in writing to the backend
}

// upload owns the request body. It buffers the body, keeps it for retries, and sends the part that did not arrive
// with the head. Sending has its own goroutine, because the backend may respond before the body ends.
type upload struct {
	req     *request // not for the goroutine, which uses source
	source  uploadSource
	running bool // the goroutine runs, or its outcome was not received yet
	started bool // the goroutine has read some of the body
	outcome uploadOutcome
	done    chan uploadOutcome // capacity 1
	kept    replayBody
	to      destination

	received int64         // body bytes read, with the backend's framing
	read     atomic.Bool   // the goroutine has read all of the body, and may still write the last of it
	arrived  atomic.Bool   // the client has sent some of the body
	arrival  chan struct{} // signals arrived, unless the bytes came with the head; capacity 1

	rejected atomic.Bool // see request.rejected

	// responded is set both when the goroutine ends and when deliverRest starts reading from the backend. The later
	// of the two finds it set.
	responded   atomic.Bool
	restTimeout time.Duration // for each piece of the body after the response; set before responded
}

// uploadSource is the client side of an upload, with its timeouts.
type uploadSource struct {
	watch  *deadline.Watch
	clock  *deadline.Sweeper
	client RequestBody

	timeout         time.Duration // for each piece of the body
	responseTimeout time.Duration // for the response head, after the whole body
	attemptEnd      int64         // deadline of the attempt
}

// reset clears everything but the channels and a small buffer.
func (u *upload) reset() {
	u.kept.reset()
	*u = upload{req: u.req, done: u.done, arrival: u.arrival, kept: replayBody{wire: u.kept.wire}}
}

// wait receives the outcome of the goroutine.
func (u *upload) wait() { u.outcome, u.running = <-u.done, false }

// poll receives the outcome if it is there, and reports whether it was.
func (u *upload) poll() bool {
	if len(u.done) == 0 {
		return false
	}
	u.wait()
	return true
}

// newSource returns the source of the request's body.
func (u *upload) newSource(attemptEnd int64) uploadSource {
	t, client := &u.req.route.timeouts, RequestBody(u.req.downstream)
	if u.kept.whole.Load() {
		client = &heldBody{client, u.kept.wire}
	}
	return uploadSource{
		watch: u.req.Watch, clock: u.req.clock, client: client,
		timeout: t.Idle, responseTimeout: u.req.responseHeaderTimeout(), attemptEnd: attemptEnd,
	}
}

// startUpload starts the goroutine that sends the rest of the body. upload.end ends it.
func (fw *forwarder) startUpload() *Failure {
	fw.upload.outcome = uploadOutcome{}
	if !fw.Arm(&fw.Timer, deadline.PhaseResponse, fw.attempt.end) {
		return fw.attemptFailure(context.Canceled, false)
	}
	fw.upload.start(fw.upload.newSource(fw.attempt.end), fw.attempt.conn)
	return nil
}

func (u *upload) start(from uploadSource, to *upstream.Conn) {
	u.source, u.running, u.started = from, true, true
	u.to.conn, u.to.unsent, u.to.ended = to, nil, false
	u.read.Store(false)
	u.arrived.Store(u.received > 0)
	select {
	case <-u.arrival: // of an earlier upload
	default:
	}
	u.responded.Store(false)
	u.rejected.Store(false)
	go u.run(to)
}

// run is the upload goroutine. A read error ends the exchange's wait, since no useful response will come. After a
// write error, or if the client stops because of an error response, a response may still come.
func (u *upload) run(to *upstream.Conn) {
	out := u.sendRecovered(to)
	to = u.to.end()
	if out.complete {
		u.startResponseTimeout()
	}
	wake := u.responded.Swap(true) || out.client != nil && !u.rejected.Load() // deliverRest waits for the backend
	u.done <- out                                                             // from here on, u may serve another request
	if wake {
		to.SetDeadline(deadline.Past)
	}
}

// arm starts the timeout for the next piece of the body.
func (u *upload) arm() bool {
	w := u.source.watch
	for {
		met, timeout := u.responded.Load(), u.source.timeout
		if met {
			timeout = u.restTimeout
		}
		if !w.Arm(&w.UploadTimer, deadline.PhaseUpload, u.source.clock.After(timeout)) {
			return false
		}
		if met == u.responded.Load() {
			return true
		}
	}
}

// disarm stops the timeout. It reports false if the timeout has expired.
func (u *upload) disarm() bool {
	w := u.source.watch
	return w.Arm(&w.UploadTimer, deadline.PhaseNone, 0)
}

// waitForArrival reports whether the client is sending its body. Most clients send it right after the head, but a
// response may be faster.
func (fw *forwarder) waitForArrival() bool {
	if fw.upload.arrived.Load() || !fw.response.KeepAlive || fw.Request.ExpectContinue && fw.attempt.interims == 0 {
		return fw.upload.arrived.Load()
	}
	if !fw.Arm(&fw.Timer, deadline.PhaseUpload, deadline.Never) {
		return false
	}
	timer := time.NewTimer(arrivalTimeout)
	defer timer.Stop()
	select {
	case <-fw.upload.arrival:
		return true
	case <-timer.C:
		return false
	}
}

// deliverRest continues the upload after a complete response, while the backend keeps its connection open. After a
// success, the client relies on that. After an error response, the rest is dropped.
func (fw *forwarder) deliverRest() {
	if fw.attempt.conn == nil || fw.response.Status >= 400 || !fw.in.Empty() {
		return
	}
	timeout, ok := fw.downstream.ContinueUpload()
	if !ok || fw.upload.read.Load() && fw.upload.endsSoon() || !fw.Arm(&fw.Timer, deadline.PhaseUpload, deadline.Never) {
		return
	}
	fw.response.KeepAlive = false // a backend that ignores the body would read it as the next request
	fw.upload.restTimeout = timeout
	if !fw.upload.responded.Swap(true) {
		fw.UploadTimer.Change(deadline.PhaseUpload, deadline.PhaseUpload, fw.clock.After(timeout))
		for len(fw.upload.done) == 0 && fw.Interrupted() == deadline.CauseNone {
			fw.attempt.conn.SetReadDeadline(time.Now().Add(RestInterval)) // fails only on a closed connection
			if _, err := fw.attempt.conn.Read(fw.out[:1]); !isTimeout(err) {
				fw.downstream.FlushHeld(true)
				return // the backend has closed the connection, or sent more than its response
			}
			fw.downstream.FlushHeld(false)
		}
	}
	fw.upload.wait()
}

// endsSoon reports whether the last write completes within RestInterval. Usually it has by the time the backend
// responds.
func (u *upload) endsSoon() bool {
	if u.poll() {
		return true
	}
	timer := time.NewTimer(RestInterval)
	defer timer.Stop()
	select {
	case u.outcome = <-u.done:
		u.running = false
		return true
	case <-timer.C:
		return false
	}
}

// sendRecovered turns a panic into a failure of the request, as serveRecovered does in the other goroutine.
func (u *upload) sendRecovered(to *upstream.Conn) (out uploadOutcome) {
	defer func() {
		if p := recover(); p != nil {
			u.disarm()
			out = uploadOutcome{client: &clientError{panicked(p)}}
		}
	}()
	return u.send(to)
}

// startResponseTimeout starts the response header timeout, unless the head was already read.
func (u *upload) startResponseTimeout() {
	s, p := &u.source, deadline.PhaseAccepted
	if s.attemptEnd != deadline.Never { // nothing may extend the deadline of an attempt
		p = deadline.PhaseResponse
	}
	s.watch.Timer.Change(deadline.PhaseResponse, p, min(s.clock.After(s.responseTimeout), s.attemptEnd))
}

func (u *upload) send(to *upstream.Conn) uploadOutcome {
	for {
		if out, ended := u.splice(to); ended {
			return out
		}
		if !u.arm() {
			return uploadOutcome{client: &clientError{errUploadTimeout}}
		}
		wire, done, err := u.source.client.ReadMore()
		if err != nil {
			u.disarm()
			return uploadOutcome{client: &clientError{err}}
		}
		if len(wire) == 0 && !done {
			continue
		}
		if !u.arm() { // the write gets a fresh timeout
			return uploadOutcome{client: &clientError{errUploadTimeout}}
		}
		u.noteProgress(int64(len(wire)), done)
		unsent := u.write(wire, done)
		if unsent != nil && (done || !u.kept.on) { // otherwise keep reading, since a retry may need the rest
			u.disarm()
			return uploadOutcome{backend: unsent}
		}
		if done {
			return uploadOutcome{complete: u.disarm()}
		}
	}
}

// noteProgress is called with each piece of the body.
func (u *upload) noteProgress(n int64, done bool) {
	u.read.Store(done)
	u.received += n
	if !u.arrived.Load() {
		u.arrived.Store(true)
		u.arrival <- struct{}{}
	}
}

// end waits for the goroutine, and interrupts it if it is still sending. to is the backend connection, or nil if that
// is closed. It can be reused only if the whole body was sent.
func (u *upload) end(to *upstream.Conn) {
	if !u.running || u.poll() {
		return
	}
	u.source.watch.ClientConn.SetReadDeadline(deadline.Past)
	if to != nil {
		to.SetWriteDeadline(deadline.Past)
	}
	u.wait()
	u.source.watch.ClientConn.SetReadDeadline(time.Time{})
	u.outcome.client = nil // caused by the interruption above
	if u.outcome.complete && to != nil {
		to.SetWriteDeadline(time.Time{}) // the upload was complete at that moment, and the connection may be reused
	}
}
