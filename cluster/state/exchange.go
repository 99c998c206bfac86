package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

// AgedMessage is a message in a full state exchange, with its age.
type AgedMessage struct {
	// Message is the encoded, signed message; see DecodeMessage.
	Message []byte
	// Age is the age reported by the sender, in whole milliseconds. Unlike a timestamp, it needs no
	// synchronized clocks.
	Age time.Duration
}

// A full state exchange consists of the layout version, 2, followed by the messages, each prefixed with its age
// in milliseconds and its length as uvarints.
const (
	exchangeVersion     = 2
	maxExchangedMessage = 1 << 10             // in bytes
	maxAge              = 30 * 24 * time.Hour // ages are capped at this value
)

// AppendExchange appends a message to the encoded state exchange b. If b is empty, it starts a new exchange.
func AppendExchange(b []byte, t AgedMessage) []byte {
	if len(b) == 0 {
		b = append(b, exchangeVersion)
	}
	b = binary.AppendUvarint(b, uint64(min(max(0, t.Age), maxAge).Milliseconds()))
	b = binary.AppendUvarint(b, uint64(len(t.Message)))
	return append(b, t.Message...)
}

// DecodeExchange splits an untrusted exchange into undecoded messages, which alias b.
func DecodeExchange(b []byte) ([]AgedMessage, error) {
	if len(b) == 0 {
		return nil, errors.New("empty state exchange")
	}
	if b[0] != exchangeVersion {
		return nil, fmt.Errorf("unknown state exchange layout version: %d", b[0])
	}
	var messages []AgedMessage
	for b = b[1:]; len(b) > 0; {
		age, rest, err := cutUvarint(b, uint64(maxAge.Milliseconds()))
		if err != nil {
			return nil, fmt.Errorf("invalid message age: %w", err)
		}
		length, rest, err := cutUvarint(rest, maxExchangedMessage)
		if err != nil {
			return nil, fmt.Errorf("invalid message length: %w", err)
		}
		if length > uint64(len(rest)) {
			return nil, errTruncated
		}
		messages = append(messages, AgedMessage{Message: rest[:length:length], Age: time.Duration(age) * time.Millisecond})
		b = rest[length:]
	}
	return messages, nil
}

// cutUvarint consumes a uvarint of at most max.
func cutUvarint(b []byte, max uint64) (number uint64, rest []byte, err error) {
	number, size := binary.Uvarint(b)
	switch {
	case size == 0:
		return 0, nil, errTruncated
	case size < 0 || number > max:
		return 0, nil, fmt.Errorf("value exceeds %d", max)
	}
	return number, b[size:], nil
}
