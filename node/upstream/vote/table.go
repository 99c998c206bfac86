package vote

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

const (
	// maxOrigins limits the votes stored per health check. Only three votes are counted; the extra capacity
	// allows for membership changes.
	maxOrigins = 16
	// maxUnexpected limits the number of votes stored for unknown health checks, and keepUnexpected limits how
	// long they are kept. Other nodes may already serve the next revision, and their votes give this node a
	// verdict as soon as it catches up.
	maxUnexpected  = 4096
	keepUnexpected = time.Minute
	// keepStale is the minimum time for which a vote is retained, so that operators can see expired votes.
	keepStale = 10 * time.Minute
)

// Table holds each voting node's latest vote per health check. Merging is commutative, associative and
// idempotent, within the table's size limits.
type Table struct {
	votes      map[Key][]Vote // sorted by origin
	expected   map[Key]bool
	unexpected int // number of votes on unknown checks
}

// NewTable returns an empty table.
func NewTable() *Table {
	return &Table{votes: make(map[Key][]Vote), expected: make(map[Key]bool)}
}

// Expect registers a health check, keeping any votes that have already arrived.
func (t *Table) Expect(key Key) {
	if !t.expected[key] {
		t.expected[key] = true
		t.unexpected -= len(t.votes[key])
	}
}

// Forget undoes Expect and drops the votes on key.
func (t *Table) Forget(key Key) {
	if t.expected[key] {
		delete(t.expected, key)
		delete(t.votes, key)
	}
}

// Votes returns the votes on key, sorted by origin. The slice must not be modified and is valid until the
// next Merge.
func (t *Table) Votes(key Key) []Vote { return t.votes[key] }

// Len returns the number of votes.
func (t *Table) Len() int {
	n := 0
	for _, votes := range t.votes {
		n += len(votes)
	}
	return n
}

// Merge adds votes. It returns the sorted keys of the registered health checks whose votes changed or became
// fresh again, and the number of votes rejected because the table is full.
func (t *Table) Merge(votes []Vote, now time.Time) (changed []Key, refused int) {
	for _, v := range votes {
		switch accepted, differs := t.put(v, now); {
		case !accepted:
			refused++
		case differs && t.expected[v.Key]:
			changed = append(changed, v.Key)
		}
	}
	slices.SortFunc(changed, compareKeys)
	return slices.Compact(changed), refused
}

// put adds v. accepted is false if the table is full. changed reports whether the tally may have changed.
func (t *Table) put(v Vote, now time.Time) (accepted, changed bool) {
	known := t.votes[v.Key]
	at, found := find(known, v.Origin)
	if found {
		old := known[at]
		if !newer(v, old) {
			return true, false
		}
		known[at] = v
		return true, !sameContent(v, old) || !now.Before(old.FreshUntil())
	}
	if !t.expected[v.Key] {
		if t.unexpected >= maxUnexpected || now.Sub(v.CastAt) >= keepUnexpected {
			return false, false
		}
		t.unexpected++
	}
	known = slices.Insert(known, at, v)
	if len(known) > maxOrigins {
		known = t.dropOldest(v.Key, known)
	}
	t.votes[v.Key] = known
	return true, true
}

func find(votes []Vote, origin string) (at int, found bool) {
	return slices.BinarySearchFunc(votes, origin, func(v Vote, origin string) int { return cmp.Compare(v.Origin, origin) })
}

// dropOldest drops the oldest vote, which is probably from a departed member.
func (t *Table) dropOldest(key Key, votes []Vote) []Vote {
	oldest := 0
	for i, v := range votes {
		if v.CastAt.Before(votes[oldest].CastAt) {
			oldest = i
		}
	}
	if !t.expected[key] {
		t.unexpected--
	}
	return slices.Delete(votes, oldest, oldest+1)
}

// Sign attaches the signed message that carried votes to the matching votes in the table.
func (t *Table) Sign(votes []Vote, signed string) {
	for _, v := range votes {
		known := t.votes[v.Key]
		if at, found := find(known, v.Origin); found && known[at].Sequence == v.Sequence {
			known[at].Signed = signed
		}
	}
}

// Tidy drops old votes and discards the signed messages of expired votes. It should be called about once a
// minute.
func (t *Table) Tidy(now time.Time) {
	for key, votes := range t.votes {
		expected, before := t.expected[key], len(votes)
		votes = slices.DeleteFunc(votes, func(v Vote) bool {
			if !expected {
				return now.Sub(v.CastAt) >= keepUnexpected
			}
			return now.Sub(v.CastAt) >= keepStale && !now.Before(v.FreshUntil())
		})
		if !expected {
			t.unexpected -= before - len(votes)
		}
		if len(votes) == 0 {
			delete(t.votes, key)
			continue
		}
		for i := range votes {
			if !now.Before(votes[i].FreshUntil()) {
				votes[i].Signed = ""
			}
		}
		t.votes[key] = votes
	}
}

// SignedMessage is a signed gossip message that carried votes. CastAt is the latest time at which the message
// may have been sent.
type SignedMessage struct {
	Message string
	CastAt  time.Time
}

// Messages returns the messages that carry a fresh vote, for a full state sync. urgent holds those with an
// unsure or unhealthy vote, which take priority. Both slices are sorted by message content.
func (t *Table) Messages(now time.Time) (urgent, others []SignedMessage) {
	messages := make(map[string]messageInfo)
	for _, votes := range t.votes {
		for _, v := range votes {
			if v.Signed == "" || !now.Before(v.FreshUntil()) {
				continue
			}
			isUrgent := v.State != Healthy
			if known, found := messages[v.Signed]; !found || isUrgent && !known.urgent {
				messages[v.Signed] = messageInfo{v.CastAt, isUrgent}
			}
		}
	}
	for _, message := range slices.Sorted(maps.Keys(messages)) {
		if m := messages[message]; m.urgent {
			urgent = append(urgent, SignedMessage{message, m.castAt})
		} else {
			others = append(others, SignedMessage{message, m.castAt})
		}
	}
	return urgent, others
}

type messageInfo struct {
	castAt time.Time
	urgent bool
}
