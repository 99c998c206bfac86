package deadline

import (
	"sync/atomic"
	"syscall"
	"time"
)

// The deadline for a body starts anew with each read and write that completes. Bytes also move without one: a write blocks until megabytes
// have left the kernel's buffer, a read until a whole TLS record has come. The sweeper therefore reads the kernel's counters before a
// deadline is reached, and extends it while bytes move.

// movement is the progress of a watch's bodies. Guarded by shard.mu.
type movement struct {
	main, upload progress
	lastLook     int64
	compared     int64 // when the counters were read; 0: not since a read or write completed
	client       Traffic
	backend      Traffic
	mark         uint64 // client.Sent once the client has all that a stream had sent
	reads        uint32 // of the carrier
}

// progress is a deadline as the sweeper saw it last.
type progress struct {
	due  int64
	span int64 // the time that it grants, in nanoseconds, or one sweep more
}

// Traffic is what the kernel counts of a TCP connection, in bytes.
type Traffic struct {
	Sent     uint64 // and acknowledged
	Received uint64
	Queued   uint64 // not sent or not acknowledged yet; 0 unless asked for
}

// Carrier is a connection that carries the bodies of several streams.
type Carrier struct {
	Reads   atomic.Uint32 // completed
	Writing atomic.Int64  // when the current Write began, in Unix nanoseconds; 0: there is none
}

// Blocked reports whether a write has taken longer than d.
func (c *Carrier) Blocked(d time.Duration) bool {
	since := c.Writing.Load()
	return since != 0 && time.Since(time.Unix(0, since)) > d
}

// renewed reports whether t was armed since the last check, and whether it is the deadline of a body at all.
func (p *progress) renewed(t *Timer, lastLook int64) (renewed, active bool) {
	due := t.due.Load()
	switch Phase(due & phaseMask) {
	case PhaseBody, PhaseUpload, PhaseAccepted:
		active = due > 0 && due>>phaseBits < Never
	}
	if !active || due == p.due {
		return false, active
	}
	p.due, p.span = due, due>>phaseBits-lastLook
	return true, true
}

// extend grants the span again from now, unless the timer has changed.
func (p *progress) extend(t *Timer, now int64) {
	due := (now+p.span)<<phaseBits | p.due&phaseMask
	if due > p.due && t.due.CompareAndSwap(p.due, due) {
		p.due = due
	}
}

// followBodies extends the deadlines of both bodies while bytes move in either direction.
func (s *Sweeper) followBodies(w *Watch) {
	m, now := &w.movement, s.now.Load()
	main, response := m.main.renewed(&w.Timer, m.lastLook)
	upload, request := m.upload.renewed(&w.UploadTimer, m.lastLook)
	m.lastLook = now
	if !response && !request {
		return
	}
	moved := main || upload
	if w.Moved.Load() {
		w.Moved.Store(false)
		moved = true
	}
	if moved {
		m.compared = 0
	} else if moved = s.socketsMoved(w, response, request); !moved {
		return
	}
	if response && !main {
		m.main.extend(&w.Timer, now)
	}
	if request && !upload {
		m.upload.extend(&w.UploadTimer, now)
	}
}

// samples is how often the counters are compared within the time that a deadline grants.
const samples = 8

// socketsMoved reports whether bytes have moved since the last call. The first call has nothing to compare with, and returns true.
func (s *Sweeper) socketsMoved(w *Watch, response, request bool) bool {
	m, now := &w.movement, s.now.Load()
	wait, due := Never, Never
	if response {
		wait, due = m.main.span/samples, m.main.due>>phaseBits
	}
	if request {
		wait, due = min(wait, m.upload.span/samples), min(due, m.upload.due>>phaseBits)
	}
	if m.compared != 0 && now-m.compared < wait && now < due {
		return false
	}
	var raw syscall.RawConn
	if b := w.BackendConn.Load(); b != nil {
		raw = b.Raw()
	}
	if raw == nil && w.Counters == nil {
		return false
	}
	first, client, backend := m.compared == 0, ReadTraffic(w.Counters, false), ReadTraffic(raw, false)
	moved := first || backend != m.backend
	if Phase(m.main.due&phaseMask) != PhaseAccepted { // the client's bytes say nothing about the backend's response
		moved = moved || w.clientMoved(client)
	}
	if first && w.Carrier != nil {
		all := ReadTraffic(w.Counters, true)
		m.mark, m.reads = all.Sent+all.Queued, w.Carrier.Reads.Load()
	}
	m.compared, m.client, m.backend = now, client, backend
	return moved
}

// clientMoved compares the counters of the client's connection. If that carries several streams, bytes count only while some of this
// stream's may be among them.
func (w *Watch) clientMoved(client Traffic) bool {
	m, carrier := &w.movement, w.Carrier
	if carrier == nil {
		return client != m.client
	}
	reads := carrier.Reads.Load()
	partial := client.Received != m.client.Received && reads == m.reads // of a TLS record
	m.reads = reads
	return partial || client.Sent != m.client.Sent && (m.client.Sent < m.mark || carrier.Blocked(Interval))
}
