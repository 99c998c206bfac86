package state

import (
	"slices"
	"time"
)

// maxSeenPerOrigin is the number of messages remembered per origin. It exceeds the number of messages that
// can be valid at the same time.
const maxSeenPerOrigin = 2048

// SeenMessages tracks each origin's messages, to detect duplicates and estimate ages. It is not safe for
// concurrent use.
type SeenMessages struct {
	origins map[Origin]*originMessages
}

type originMessages struct {
	sequences []uint64  // sorted
	floor     uint64    // highest evicted sequence number
	at        time.Time // arrival time of the latest message
}

// NewSeenMessages returns an empty SeenMessages.
func NewSeenMessages() *SeenMessages { return &SeenMessages{origins: make(map[Origin]*originMessages)} }

// IsNew reports whether the message with the given origin and sequence number has not been seen. It reports
// false for messages older than the deduplication window.
func (s *SeenMessages) IsNew(o Origin, sequence uint64) bool {
	m := s.origins[o]
	if m == nil {
		return true
	}
	_, known := slices.BinarySearch(m.sequences, sequence)
	return !known && sequence > m.floor
}

// Add records a verified message, evicting the origin's oldest message if necessary.
func (s *SeenMessages) Add(o Origin, sequence uint64, now time.Time) {
	m := s.origins[o]
	if m == nil {
		m = &originMessages{}
		s.origins[o] = m
	}
	at, known := slices.BinarySearch(m.sequences, sequence)
	if known {
		return
	}
	m.sequences = slices.Insert(m.sequences, at, sequence)
	if at == len(m.sequences)-1 {
		m.at = now
	}
	if len(m.sequences) > maxSeenPerOrigin {
		m.floor = m.sequences[0]
		m.sequences = slices.Delete(m.sequences, 0, 1)
	}
}

// Age returns a lower bound on a message's age, derived from the latest message of the same origin, so that a
// relaying member cannot make the message look newer. It returns zero if the message is newer than all recorded
// messages from that origin.
func (s *SeenMessages) Age(o Origin, sequence uint64, now time.Time) time.Duration {
	m := s.origins[o]
	if m == nil {
		return 0
	}
	latest := m.sequences[len(m.sequences)-1]
	if sequence > latest {
		return 0
	}
	between := time.Duration(min(latest-sequence, uint64(maxAge.Microseconds()))) * time.Microsecond
	return min(between+now.Sub(m.at), maxAge)
}

// Forget removes an origin.
func (s *SeenMessages) Forget(o Origin) { delete(s.origins, o) }

// Len returns the number of remembered messages.
func (s *SeenMessages) Len() (n int) {
	for _, m := range s.origins {
		n += len(m.sequences)
	}
	return n
}
