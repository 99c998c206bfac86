package tunnel

import "github.com/pyserve/pyserve/node/wire/batch"

// writeBatch holds the short messages read during one reactor round, to forward them with one system call. A
// tunnel's state must not change between add and flush.
type writeBatch struct {
	batcher *batch.Batcher // nil if writes are not batched
	n       int
	used    int // bytes at the start of the reactor's buffer that hold the messages
	entries [batch.MaxWrites]batchedWrite
	writes  [batch.MaxWrites]*batch.Transfer
}

type batchedWrite struct {
	batch.Transfer
	tunnel    *epollTunnel
	direction direction
}

// add queues b for the next flush. b must have been read into the reactor's buffer at offset w.used. add returns
// false if b must be forwarded directly.
func (w *writeBatch) add(e *epollTunnel, d direction, b []byte) bool {
	if w.batcher == nil || len(b) > batch.MaxSize || e.halves[d].step != stepCopy {
		return false
	}
	entry := &w.entries[w.n]
	*entry = batchedWrite{batch.Transfer{FD: int(e.halves[d.opposite()].fd), Data: b}, e, d}
	w.writes[w.n], e.batched = &entry.Transfer, true
	w.n++
	w.used += len(b)
	return true
}

// full reports whether the batch must be flushed before the next read. Flushing ensures that each read has at
// least half of the buffer available.
func (w *writeBatch) full() bool { return w.n == batch.MaxWrites || w.used > largeBufferSize/2 }

func (w *writeBatch) flush() {
	if w.n == 0 {
		return
	}
	w.batcher.Submit(w.writes[:w.n])
	for i := range w.entries[:w.n] {
		entry := &w.entries[i]
		e, d := entry.tunnel, entry.direction
		e.batched, entry.tunnel = false, nil
		e.wrote(d, entry.Data, entry.N, entry.Errno)
		e.queueNextRead(d)
	}
	w.n, w.used = 0, 0
}
