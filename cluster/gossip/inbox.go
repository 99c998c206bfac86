package gossip

import (
	"context"
	"slices"
	"sync"
)

const (
	// maxInbox and maxStates limit the queued messages and states to about 1 MiB each.
	maxInbox  = 1024
	maxStates = 4
)

// MaxState is the maximum size in bytes of the application state in a full state exchange (push/pull), excluding
// the member list.
const MaxState = 256<<10 + 512

// Drops counts the messages, states and connections dropped since startup.
type Drops struct {
	// Oversize counts received messages and states that exceeded the size limit.
	Oversize uint64
	// Overflow counts messages and states dropped from a full queue.
	Overflow uint64
	// NoReceiver counts messages and states dropped because Receive or Merge is nil.
	NoReceiver uint64
	// Evicted counts outgoing messages dropped before their last transmission.
	Evicted uint64
	// Connections counts connections closed because too many were waiting for their first byte, or because there
	// is no TLS handler.
	Connections uint64
	// Unsent counts local states that were not sent because they exceeded MaxState.
	Unsent uint64
}

// inbox queues received messages for the delivery goroutine. It never blocks; a full queue drops its oldest
// entry.
type inbox struct {
	wake chan struct{}

	// mu guards the fields below. No callbacks run while it is held.
	mu       sync.Mutex
	messages [][]byte
	states   [][]byte
	drops    Drops
}

func newInbox() *inbox { return &inbox{wake: make(chan struct{}, 1)} }

// putMessage queues a copy of message, because memberlist reuses the buffer.
func (b *inbox) putMessage(message []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.messages = b.put(b.messages, message, MaxMessage, maxInbox)
}

func (b *inbox) putState(state []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.states = b.put(b.states, state, MaxState, maxStates)
}

// put appends a copy of bytes to the queue waiting and returns the updated queue. It drops an oversized entry,
// and evicts the oldest entry if the queue is full. The caller holds mu.
func (b *inbox) put(waiting [][]byte, bytes []byte, maxBytes, maxWaiting int) [][]byte {
	if len(bytes) > maxBytes {
		b.drops.Oversize++
		return waiting
	}
	if len(waiting) >= maxWaiting {
		b.drops.Overflow++
		waiting = waiting[1:]
	}
	select {
	case b.wake <- struct{}{}:
	default:
	}
	return append(waiting, slices.Clone(bytes))
}

// takeAll returns all entries and empties the inbox.
func (b *inbox) takeAll() (messages, states [][]byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	messages, states = b.messages, b.states
	b.messages, b.states = nil, nil
	return messages, states
}

// deliver calls receive or merge for each entry until ctx is done.
func (b *inbox) deliver(ctx context.Context, receive, merge func([]byte)) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-b.wake:
		}
		messages, states := b.takeAll()
		for _, s := range states {
			b.deliverOne(s, merge)
		}
		for _, m := range messages {
			if ctx.Err() != nil {
				return
			}
			b.deliverOne(m, receive)
		}
	}
}

func (b *inbox) deliverOne(bytes []byte, to func([]byte)) {
	if to == nil {
		b.count(func(d *Drops) { d.NoReceiver++ })
		return
	}
	to(bytes)
}

func (b *inbox) count(f func(*Drops)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f(&b.drops)
}

func (b *inbox) dropped() Drops {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.drops
}
