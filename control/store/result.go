package store

import (
	"crypto/rand"
	"errors"
	"fmt"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// maxResults is the number of results retained. It far exceeds the number of writes within any client's retry
// period.
const maxResults = 4096

// RequestID identifies a write, which makes retries idempotent. The zero value means no ID.
type RequestID [16]byte

// NewRequestID returns a random ID.
func NewRequestID() (id RequestID) {
	rand.Read(id[:]) // never returns an error
	return id
}

// ParseRequestID parses a 16-byte ID. Empty input yields the zero value.
func ParseRequestID(raw []byte) (id RequestID, err error) {
	if len(raw) != 0 && len(raw) != len(id) {
		return id, fmt.Errorf("request ID must be %d bytes, got %d", len(id), len(raw))
	}
	copy(id[:], raw)
	return id, nil
}

// result records an applied command and the revision that it committed, or zero.
type result struct {
	id       RequestID
	revision uint64
}

// results holds the last maxResults results. The slice is append-only, so snapshots can share it.
type results struct {
	order []result // oldest first
	known map[RequestID]uint64
}

func (r *results) add(next result) {
	if _, again := r.known[next.id]; again || next.id == (RequestID{}) {
		return
	}
	if r.known == nil {
		r.known = map[RequestID]uint64{}
	}
	r.known[next.id] = next.revision
	r.order = append(r.order, next)
	if len(r.order) > maxResults {
		delete(r.known, r.order[0].id)
		r.order = r.order[1:]
	}
}

func (r result) toProto() *storev1.Result {
	return &storev1.Result{RequestId: r.id[:], Revision: r.revision}
}

func resultFrom(m *storev1.Result) (result, error) {
	id, err := ParseRequestID(m.GetRequestId())
	return result{id, m.GetRevision()}, err
}

// Result reports whether the write with the given ID was applied, and returns the revision it committed, if
// any.
func (s *Store) Result(id RequestID) (revision uint64, done bool) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	revision, done = s.machine.state.results.known[id]
	return revision, done
}

// ErrInvalid is returned for a request with an invalid argument.
var ErrInvalid = errors.New("invalid argument")
