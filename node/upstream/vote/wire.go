package vote

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"
	"unicode"
	"unicode/utf8"
)

// A message consists of a version byte, the sequence shared by all its votes, and groups. A group has a state
// byte, the repeat interval in milliseconds, a length-prefixed reason, a count byte, and for each vote its
// key and the age of its state in milliseconds, relative to the sequence. Numbers are unsigned varints. The
// transport supplies the message's origin and age.
const wireVersion = 2

// Limits for received votes.
const (
	// MaxReason is the maximum length of a reason in bytes.
	MaxReason = 200

	maxSequence = 1 << 62
	maxRepeat   = 24 * time.Hour
	maxGroup    = 255
)

var errShort = errors.New("truncated vote")

// Encode encodes votes in order until the message reaches limit bytes or a vote has a different Sequence. It
// returns the number of votes encoded; message is nil if no vote fits. Consecutive votes with equal content
// encode most compactly.
func Encode(votes []Vote, limit int) (message []byte, n int) {
	if len(votes) == 0 {
		return nil, 0
	}
	sequence := votes[0].Sequence
	message = binary.AppendUvarint([]byte{wireVersion}, sequence)
	counter := 0 // offset of the last group's count byte
	for n < len(votes) && votes[n].Sequence == sequence {
		v := votes[n]
		longer, at := message, counter
		if n == 0 || !sameGroup(v, votes[n-1]) || message[counter] == maxGroup {
			longer, at = v.appendGroup(message)
		}
		longer = binary.AppendUvarint(append(longer, v.Key[:]...), v.ageAtCast())
		if len(longer) > limit {
			break
		}
		message, counter = longer, at
		message[counter]++
		n++
	}
	if n == 0 {
		return nil, 0
	}
	return message, n
}

func sameGroup(a, b Vote) bool { return sameContent(a, b) && a.Repeat == b.Repeat }

// appendGroup appends the header of a new vote group to b. It returns the extended buffer and the offset of the
// group's count byte.
func (v Vote) appendGroup(b []byte) (longer []byte, counter int) {
	b = append(b, byte(v.State))
	b = binary.AppendUvarint(b, uint64(v.Repeat.Milliseconds()))
	b = binary.AppendUvarint(b, uint64(len(v.Reason)))
	b = append(b, v.Reason...)
	return append(b, 0), len(b)
}

// ageAtCast returns the age of the vote's state when it was cast, in milliseconds.
func (v Vote) ageAtCast() uint64 {
	cast := int64(v.Sequence / 1000)
	return uint64(min(max(0, cast-v.Since.UnixMilli()), cast))
}

// Decode decodes an untrusted message that origin sent no later than castAt. It returns all votes or an
// error, and does not retain b.
func Decode(origin string, b []byte, castAt time.Time) ([]Vote, error) {
	if len(b) == 0 {
		return nil, errors.New("cannot decode votes: empty message")
	}
	if b[0] != wireVersion {
		return nil, fmt.Errorf("cannot decode votes: unsupported version %d, want %d", b[0], wireVersion)
	}
	r := reader{rest: b[1:]}
	common := Vote{Origin: origin, Sequence: r.number("sequence", maxSequence), CastAt: castAt}
	var votes []Vote
	for len(r.rest) > 0 && r.err == nil {
		votes = r.group(votes, common)
	}
	if r.err != nil {
		return nil, fmt.Errorf("cannot decode votes: error after %d votes: %w", len(votes), r.err)
	}
	return votes, nil
}

// reader parses a message. After an error, all its methods return zero values.
type reader struct {
	rest []byte
	err  error
}

// group decodes one group and appends its votes. common holds the message-wide fields.
func (r *reader) group(votes []Vote, common Vote) []Vote {
	v := common
	if state := r.bytes(1); len(state) == 1 {
		v.State = State(state[0])
	}
	v.Repeat = time.Duration(r.number("repeat time", uint64(maxRepeat.Milliseconds()))) * time.Millisecond
	v.Reason = string(r.text("reason", MaxReason))
	n := r.bytes(1)
	if r.err == nil {
		r.err = v.validate()
	}
	if r.err == nil && n[0] == 0 {
		r.err = errors.New("empty vote group")
	}
	cast := common.Sequence / 1000
	for i := 0; r.err == nil && i < int(n[0]); i++ {
		copy(v.Key[:], r.bytes(uint64(len(v.Key))))
		v.Since = time.UnixMilli(int64(cast - r.number("state age", cast)))
		if r.err == nil {
			votes = append(votes, v)
		}
	}
	return votes
}

func (v Vote) validate() error {
	switch {
	case v.State != Healthy && v.State != Unhealthy && v.State != Unsure:
		return fmt.Errorf("unknown state %d", v.State)
	case v.Repeat == 0:
		return errors.New("zero repeat interval")
	}
	return nil
}

func (r *reader) bytes(n uint64) []byte {
	if r.err == nil && n > uint64(len(r.rest)) {
		r.err = errShort
	}
	if r.err != nil {
		return nil
	}
	b := r.rest[:n]
	r.rest = r.rest[n:]
	return b
}

func (r *reader) number(what string, limit uint64) uint64 {
	n, size := binary.Uvarint(r.rest)
	switch {
	case r.err != nil:
	case size == 0:
		r.err = errShort
	case size < 0 || n > limit:
		r.err = fmt.Errorf("%s exceeds %d", what, limit)
	default:
		r.rest = r.rest[size:]
		return n
	}
	return 0
}

// text reads a string and rejects control characters, since it is untrusted and shown on terminals.
func (r *reader) text(what string, limit uint64) []byte {
	n := r.number("length of "+what, limit)
	b := r.bytes(n)
	if !utf8.Valid(b) {
		r.err = fmt.Errorf("%s is not UTF-8", what)
		return nil
	}
	for _, c := range string(b) {
		if unicode.IsControl(c) {
			r.err = fmt.Errorf("%s contains control characters", what)
			return nil
		}
	}
	return b
}
