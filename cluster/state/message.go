package state

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/pyserve/pyserve/cluster/trust/voucher"
)

// Topic identifies a message's recipient component.
type Topic uint8

// MaxPayload is the maximum payload size in bytes. Two messages of this size fit in a packet.
const MaxPayload = 560

// Origin identifies the member that created a message. Other members may have relayed it.
type Origin struct {
	Role Role
	Name string
}

// Message is a small signed message that is relayed until every member has received it.
type Message struct {
	Origin Origin
	// Sequence increases with each message from an origin, even across restarts. It is derived from the time
	// in microseconds.
	Sequence uint64
	Topic    Topic
	// Payload is at most MaxPayload bytes.
	Payload []byte
	// Signature is the origin's signature; see SignedMessage.
	Signature []byte
}

// The layout of a message, big-endian:
//
//	0     layout version, 2
//	1     topic
//	2-9   sequence
//	10    length of the origin's wire name, which follows
//	      length of the payload in two bytes, and the payload
//	      signature, 64 bytes
const (
	messageVersion = 2
	messageHead    = 10
)

// Check returns an error if the message exceeds a limit.
func (m Message) Check() error {
	if len(m.Payload) > MaxPayload {
		return fmt.Errorf("message payload too large: %d bytes (limit %d)", len(m.Payload), MaxPayload)
	}
	return nil
}

// EncodeUnsigned encodes a message that passes Check. The caller appends the signature.
func (m Message) EncodeUnsigned() []byte {
	origin := WireName(m.Origin.Role, m.Origin.Name)
	b := make([]byte, 0, messageHead+3+len(origin)+len(m.Payload)+voucher.SignatureSize)
	b = append(b, messageVersion, byte(m.Topic))
	b = binary.BigEndian.AppendUint64(b, m.Sequence)
	b = append(append(b, byte(len(origin))), origin...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(m.Payload)))
	return append(b, m.Payload...)
}

// messageMagic is the domain separator for message signatures.
const messageMagic = "pyserve gossip message 2\n"

// SignedMessage returns the bytes that the origin signs.
func SignedMessage(cluster string, unsigned []byte) []byte {
	return append(appendContext(messageMagic, cluster), unsigned...)
}

// cutSignature splits off the trailing signature.
func cutSignature(b []byte) (unsigned, signature []byte, err error) {
	n := len(b) - voucher.SignatureSize
	if n < messageHead {
		return nil, nil, errTruncated
	}
	return b[:n:n], b[n:], nil
}

var errTruncated = errors.New("truncated")

// DecodeMessage decodes an untrusted message. unsigned is the part covered by the signature. unsigned, the
// payload and the signature alias b.
func DecodeMessage(b []byte) (m Message, unsigned []byte, err error) {
	unsigned, signature, err := cutSignature(b)
	if err != nil {
		return Message{}, nil, err
	}
	m, err = decodeUnsigned(unsigned)
	m.Signature = signature
	return m, unsigned, err
}

func decodeUnsigned(b []byte) (Message, error) {
	if b[0] != messageVersion {
		return Message{}, fmt.Errorf("unknown message layout version: %d", b[0])
	}
	m := Message{Topic: Topic(b[1]), Sequence: binary.BigEndian.Uint64(b[2:])}
	origin, rest, err := cutString(b[messageHead:])
	if err != nil {
		return Message{}, err
	}
	if m.Origin.Role, m.Origin.Name, err = ParseWireName(string(origin)); err != nil {
		return Message{}, fmt.Errorf("invalid message origin: %w", err)
	}
	if len(rest) < 2 || len(rest[2:]) != int(binary.BigEndian.Uint16(rest)) {
		return Message{}, errors.New("invalid message payload length")
	}
	m.Payload = rest[2:]
	return m, m.Check()
}

// cutString consumes a string with a one-byte length prefix.
func cutString(b []byte) (text, rest []byte, err error) {
	if len(b) == 0 || len(b)-1 < int(b[0]) {
		return nil, nil, errTruncated
	}
	n := 1 + int(b[0])
	return b[1:n], b[n:], nil
}
