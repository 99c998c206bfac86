package cluster

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/gossip"
	"github.com/pyserve/pyserve/cluster/state"
	"github.com/pyserve/pyserve/cluster/trust/voucher"
)

// Types re-exported from package state.
type (
	Topic  = state.Topic
	Origin = state.Origin
)

// Message topics. Never reuse a number.
const (
	// TopicHealth carries health check results.
	TopicHealth Topic = 1
)

// Size limits in bytes. MaxPayload limits a payload passed to Publish, and MaxState limits the messages sent
// from Options.State.
const (
	MaxPayload = state.MaxPayload
	MaxState   = 256 << 10
)

// ErrNotStarted means that gossip has not started yet.
var ErrNotStarted = errors.New("cluster: not started")

// Message is a message from another member, or from this member before its last restart.
type Message struct {
	From  Origin
	Topic Topic
	// Payload may be retained and modified.
	Payload []byte
	// Age is a lower bound on the message's age. It is usually zero, unless the message arrived in a full state
	// exchange.
	Age time.Duration
	// Signed is the encoded message with its origin's signature, for Options.State.
	Signed string
}

// messageLog numbers outgoing messages and detects duplicates.
type messageLog struct {
	// mu guards the fields below. Never call package gossip while holding it.
	mu       sync.Mutex
	sequence uint64
	dropped  map[string]uint64
	seen     *state.SeenMessages
}

func newMessageLog() *messageLog {
	return &messageLog{dropped: make(map[string]uint64), seen: state.NewSeenMessages()}
}

// nextSequence returns an increasing sequence number. It also increases across restarts, unless the clock was
// set back.
func (m *messageLog) nextSequence(now time.Time) uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sequence = max(m.sequence+1, uint64(max(now.UnixMicro(), 0)))
	return m.sequence
}

func (m *messageLog) countDrop(reason string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dropped[reason]++
}

// raiseSequence skips past a sequence number that this member used before restarting.
func (m *messageLog) raiseSequence(sequence uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sequence = max(m.sequence, sequence)
}

func (m *messageLog) isNew(message state.Message) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.seen.IsNew(message.Origin, message.Sequence)
}

// add records a message and returns a lower bound on its age. claimed is the age reported by the sender.
func (m *messageLog) add(message state.Message, claimed time.Duration) time.Duration {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	age := m.seen.Age(message.Origin, message.Sequence, now)
	m.seen.Add(message.Origin, message.Sequence, now)
	return max(age, claimed)
}

func (m *messageLog) forget(o Origin) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.seen.Forget(o)
}

// Publish broadcasts a message without blocking or confirming delivery. Members receive it through
// Options.Receive, usually within a second. Members that miss it or join later receive it only through
// Options.State; signed is the encoded message to supply there. Publish returns ErrNotStarted before gossip
// has started, and also fails if payload exceeds MaxPayload.
//
// Each member transmits each message about twelve times, within a budget of 120 KB/s, so keep messages few
// and small.
func (c *Cluster) Publish(topic Topic, payload []byte) (signed string, err error) {
	g := c.started()
	if g == nil {
		return "", ErrNotStarted
	}
	m := state.Message{Origin: c.self(), Topic: topic, Payload: payload}
	if err := m.Check(); err != nil {
		return "", fmt.Errorf("cluster: %w", err)
	}
	m.Sequence = c.messages.nextSequence(time.Now())
	unsigned := m.EncodeUnsigned()
	signature, err := voucher.Sign(c.options.Key, state.SignedMessage(c.options.ClusterID, unsigned))
	if err != nil {
		return "", err
	}
	c.messages.add(m, 0)
	raw := append(unsigned, signature...)
	return string(raw), g.Broadcast(raw)
}

func (c *Cluster) self() Origin { return Origin{Role: c.options.Role, Name: c.options.Name} }

// receive handles a message from gossip and relays it if it is new. It runs on the same goroutine as merge.
func (c *Cluster) receive(raw []byte) {
	relay, err := c.process(state.AgedMessage{Message: raw})
	if err != nil {
		c.messages.countDrop(reasonOf(err))
	}
	g := c.started()
	if !relay || g == nil { // nil while Start is running
		return
	}
	if err := g.Relay(raw); err != nil {
		c.options.Logger.Error("cannot relay a message", "error", err)
	}
}

// process verifies and delivers a new message, and reports whether to relay it.
func (c *Cluster) process(t state.AgedMessage) (relay bool, err error) {
	m, unsigned, err := state.DecodeMessage(t.Message)
	if err != nil {
		return false, &rejection{malformed, err}
	}
	if !c.messages.isNew(m) {
		return false, nil
	}
	if err := c.verifyMessage(m, unsigned); err != nil {
		return false, err
	}
	age := c.messages.add(m, t.Age)
	if c.options.Receive != nil {
		c.options.Receive(Message{From: m.Origin, Topic: m.Topic, Payload: m.Payload, Age: age, Signed: string(t.Message)})
	}
	return m.Origin != c.self(), nil
}

func (c *Cluster) verifyMessage(m state.Message, unsigned []byte) error {
	signed := state.SignedMessage(c.options.ClusterID, unsigned)
	if m.Origin != c.self() {
		return c.verifier.verifySignature(m.Origin, signed, m.Signature, time.Now())
	}
	// This member sent the message before restarting, possibly while its clock was ahead.
	if !voucher.VerifySignature(c.options.Key.Public(), signed, m.Signature) {
		return reject(forged, "message not signed by this member")
	}
	c.messages.raiseSequence(m.Sequence)
	return nil
}

// encodeState encodes as many messages from Options.State as fit in a full state exchange.
func (c *Cluster) encodeState() []byte {
	if c.options.State == nil {
		return nil
	}
	var exchange []byte
	for signed, age := range c.options.State() {
		longer := state.AppendExchange(exchange, state.AgedMessage{Message: []byte(signed), Age: age})
		if len(longer) > MaxState {
			break
		}
		exchange = longer
	}
	return exchange
}

// merge handles the messages of a full state exchange. Honest members send only verified messages, so merge
// stops at the first forgery, which limits the cost of an attack to one failed signature check.
func (c *Cluster) merge(raw []byte) {
	received, err := state.DecodeExchange(raw)
	if err != nil {
		c.messages.countDrop(malformed)
		return
	}
	for _, t := range received {
		if _, err := c.process(t); err != nil {
			c.messages.countDrop(reasonOf(err))
			if reasonOf(err) != unvouched {
				return
			}
		}
	}
}

// Dropped returns the number of messages and metadata rejected or lost since startup, by reason:
//   - "malformed": could not be decoded
//   - "unvouched": the origin has no valid voucher
//   - "forged": not signed by the origin
//   - "replayed": metadata older than the known version
//   - "oversize": exceeded a size limit
//   - "overflow": dropped from a full receive queue
//   - "untold": dropped from a full send queue
//   - "connection": connections closed because too many were idle, or because there is no TLS handler
func (c *Cluster) Dropped() map[string]uint64 {
	counts := map[string]uint64{malformed: 0, unvouched: 0, forged: 0, replayed: 0}
	c.messages.mu.Lock()
	for reason, n := range c.messages.dropped {
		counts[reason] = n
	}
	c.messages.mu.Unlock()
	var drops gossip.Drops
	if g := c.started(); g != nil {
		drops = g.Dropped()
	}
	counts["oversize"], counts["overflow"], counts["untold"] = drops.Oversize, drops.Overflow, drops.Evicted
	counts["connection"] = drops.Connections
	return counts
}
