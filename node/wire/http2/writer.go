package http2

import (
	"runtime"
	"slices"
	"time"

	"github.com/pyserve/pyserve/node/budget"
)

// writer collects frames, so that those of several streams leave in one write. endpoint.mu guards it.
type writer struct {
	out, spare []byte
	flushing   bool
	waiting    []*Stream    // they wait for the connection's window, or for room in out
	turns      int          // calls of wakeUrgent
	memory     budget.Claim // of a server whose queue has been full
}

const (
	// maxQueued is how many bytes may wait for a write before streams stop adding data.
	maxQueued = 128 << 10
	// queueMemory is the size of both buffers after the queue has been full.
	queueMemory = 3 * maxQueued
	// maxSpare is the maximum size of a buffer that a connection without streams keeps.
	maxSpare = 64 << 10
)

// trim returns the memory of large buffers. There must be no write.
func (w *writer) trim() {
	w.memory.Release()
	if cap(w.out) > maxSpare {
		w.out = nil
	}
	if cap(w.spare) > maxSpare {
		w.spare = nil
	}
}

// await registers a stream for the next wakeAll.
func (w *writer) await(s *Stream) {
	if !s.awaitsWriter {
		s.awaitsWriter = true
		w.waiting = append(w.waiting, s)
	}
}

// wakeAll wakes the streams that wait to write.
func (w *writer) wakeAll() { w.wake(leastUrgent) }

// fairTurn: one of so many writes is for a less urgent stream. Otherwise a long download, which browsers call urgent, would stop all others.
const fairTurn = 4

// wakeUrgent wakes only the most urgent of them, or at a fair turn only the one that has waited longest. The others are woken after a later write.
func (w *writer) wakeUrgent() {
	most := uint8(leastUrgent)
	for _, s := range w.waiting {
		most = min(most, s.urgency)
	}
	if w.turns++; w.turns%fairTurn == 0 && len(w.waiting) > 0 && w.waiting[0].urgency > most {
		first := w.waiting[0]
		w.waiting = slices.Delete(w.waiting, 0, 1)
		first.awaitsWriter = false
		wake(first.writable)
		return
	}
	w.wake(most)
}

// wake wakes those that are as urgent as this or more.
func (w *writer) wake(urgency uint8) {
	rest := w.waiting[:0]
	for _, s := range w.waiting {
		if s.urgency > urgency {
			rest = append(rest, s)
			continue
		}
		s.awaitsWriter = false
		wake(s.writable)
	}
	clear(w.waiting[len(rest):])
	w.waiting = rest
}

const (
	// writeSize is the maximum size of a write, and writeTimeout how long it may take. A server that reads slowly keeps its connection.
	writeSize    = 64 << 10
	writeTimeout = 30 * time.Second
)

// flush makes a goroutine write what is in out, and what is added meanwhile. No request waits for it: otherwise one would write the data of others,
// and could not be interrupted. Nor does the reader, since the server may be waiting for it. The caller holds mu.
func (c *endpoint) flush() {
	if c.writer.flushing || len(c.writer.out) == 0 || c.err != nil {
		return
	}
	c.writer.flushing = true
	c.writes.Add(1)
	if c.server != nil {
		c.server.workers.Go(c.write)
		return
	}
	go c.write() // a field, since a method would need memory for each goroutine
}

func (c *endpoint) writeQueued() {
	defer c.writes.Done()
	runtime.Gosched() // the requests that can run first add their frames to the same write
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &c.writer
	for len(w.out) > 0 && c.err == nil {
		out := w.out
		w.out = w.spare[:0]
		c.mu.Unlock()
		err := c.writeAll(out)
		c.mu.Lock()
		w.spare = out[:0]
		if err != nil {
			c.fail(err)
		}
		if c.sendWindow > 0 {
			w.wakeUrgent()
		}
		if c.server != nil {
			c.server.runWaiting()
		}
	}
	w.flushing = false
	if len(c.streams) == 0 {
		w.trim()
	}
	if c.sendWindow > 0 {
		w.wakeAll()
	}
}

func (c *endpoint) writeAll(out []byte) error {
	for len(out) > 0 {
		n := min(len(out), writeSize)
		if c.writeTimeout > 0 {
			if err := c.conn.SetWriteDeadline(time.Now().Add(c.writeTimeout)); err != nil {
				return err
			}
		}
		if _, err := c.conn.Write(out[:n]); err != nil {
			return err
		}
		out = out[n:]
	}
	return nil
}
