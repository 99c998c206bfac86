package store

import (
	"crypto/rand"
	"errors"
	"fmt"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// maxResults is how many results are kept: far more than there are writes within any client's retry period.
const maxResults = 4096

// RequestID identifies a write, so that retries apply it only once. The zero value is no id.
type RequestID [16]byte

// NewRequestID returns a random id.
func NewRequestID() (id RequestID) {
	rand.Read(id[:]) // never fails: crypto/rand ends the process instead
	return id
}

// ParseRequestID parses the 16 bytes of an id; no bytes give the zero value.
func ParseRequestID(raw []byte) (id RequestID, err error) {
	if len(raw) != 0 && len(raw) != len(id) {
		return id, fmt.Errorf("a request id has %d bytes, this one %d", len(id), len(raw))
	}
	copy(id[:], raw)
	return id, nil
}

// result is the outcome of a command: the revision that it committed, or 0.
type result struct {
	id       RequestID
	revision uint64
}

// results holds the last maxResults results. The slice is only appended to and resliced, so that a snapshot may share
// it.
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

// Result reports whether the write with this id was applied, and the revision that it committed, if any.
func (s *Store) Result(id RequestID) (revision uint64, done bool) {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	revision, done = s.machine.state.results.known[id]
	return revision, done
}

// ErrInvalid is returned for a request with an invalid argument.
var ErrInvalid = errors.New("not valid")
