package gossip

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
)

// MaxMessage is the maximum message size in bytes. A message must fit in a packet with memberlist's own data;
// memberlist silently drops larger ones.
const MaxMessage = 1024

const (
	// maxOutbox limits the queued local and relayed messages to about 4 MiB. When 5,000 backends fail at once,
	// about 600 messages are queued.
	maxOutbox = 4096
	// totalSends is the number of times each member transmits a message. In a cluster of any size, a message
	// misses a given member with probability e^-12.
	totalSends = 12
	// repairSends is the number of retransmissions if the origin's first gossip round reaches all members. These
	// retransmissions only compensate for packet loss.
	repairSends = 6
)

// outbox queues outgoing messages. It replaces memberlist's queue, which can store two messages of the same
// length under one key and lose the first (hashicorp/memberlist#263, #322).
type outbox struct {
	// mu guards the fields below. No callbacks run while it is held.
	mu sync.Mutex
	// messages is sorted by rank: messages whose first gossip round is in progress, then messages not yet sent,
	// then the rest by ascending send count. Within a rank, the newest message is first.
	messages []*outgoing
	// overflowed counts messages dropped before their last transmission.
	overflowed uint64
}

// outgoing is a queued message. Its bytes are immutable.
type outgoing struct {
	bytes []byte
	// first counts the sends remaining in the first gossip round, and later counts those remaining after it.
	// memberlist sends to members in turn, so the first round's consecutive sends reach distinct members. With
	// random targets, some members would get five copies before the last member got any.
	first, later int
	started      bool
}

// rank returns the priority of a message; the lowest is sent first.
func (m *outgoing) rank() int {
	switch {
	case m.first > 0 && m.started:
		return -1
	case m.first > 0:
		return 0
	}
	return totalSends - m.later
}

func newOutbox() *outbox { return &outbox{} }

// broadcast queues a message that originates at this member. members is the cluster size.
func (o *outbox) broadcast(message []byte, members int) error {
	first := firstRound(members)
	later := totalSends - first
	if reachesAll(members) {
		later = min(later, repairSends)
	}
	return o.put(&outgoing{bytes: message, first: first, later: later})
}

// relay queues another member's message for retransmission. The origin's first gossip round reached gossipNodes
// members, so each relaying member sends its first round to an equal share of the remaining members.
func (o *outbox) relay(message []byte, members int) error {
	if reachesAll(members) {
		return o.put(&outgoing{bytes: message, later: repairSends})
	}
	first := firstRound(members)
	first = min(first, (members-1-1)/first) // an equal share of the remaining members, rounded up
	return o.put(&outgoing{bytes: message, first: first, later: totalSends - first})
}

// firstRound returns the number of members that a message reaches in its first gossip round.
func firstRound(members int) int { return min(max(0, members-1), gossipNodes) }

// reachesAll reports whether a message reaches all other members in its first gossip round.
func reachesAll(members int) bool { return firstRound(members) >= members-1 }

// put queues a message. If the queue is full, it drops the message that has been transmitted the most times.
func (o *outbox) put(m *outgoing) error {
	if len(m.bytes) > MaxMessage {
		return fmt.Errorf("message too large: %d bytes (limit %d)", len(m.bytes), MaxMessage)
	}
	m.bytes = slices.Clone(m.bytes)
	o.mu.Lock()
	defer o.mu.Unlock()
	at, _ := slices.BinarySearchFunc(o.messages, m.rank(), func(have *outgoing, rank int) int {
		return cmp.Compare(have.rank(), rank)
	})
	o.messages = slices.Insert(o.messages, at, m)
	if len(o.messages) > maxOutbox {
		o.messages[maxOutbox] = nil
		o.messages = o.messages[:maxOutbox]
		o.overflowed++
	}
	return nil
}

// take returns messages that fit in a packet of limit bytes, with overhead extra bytes per message.
func (o *outbox) take(overhead, limit int) (out [][]byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, m := range o.messages {
		if size := overhead + len(m.bytes); size <= limit {
			limit -= size
			out = append(out, m.bytes)
			m.countSend()
		}
	}
	if out == nil {
		return nil
	}
	o.messages = slices.DeleteFunc(o.messages, func(m *outgoing) bool { return m.first+m.later == 0 })
	slices.SortStableFunc(o.messages, func(a, b *outgoing) int { return cmp.Compare(a.rank(), b.rank()) })
	return out
}

func (m *outgoing) countSend() {
	m.started = true
	if m.first > 0 {
		m.first--
	} else {
		m.later--
	}
}

func (o *outbox) dropped() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.overflowed
}
