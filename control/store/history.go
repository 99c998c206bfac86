package store

import (
	"crypto/sha256"
	"fmt"
	"os"
	"slices"

	"github.com/pyserve/pyserve/config/bundle"
)

type version struct {
	Revision
	packed []byte // compressed config file

	// Set only for the active version.
	document []byte
	bundle   *bundle.Bundle

	// Set only for past versions.
	reverse bundle.Delta
	bytes   int // size of reverse and packed
	// file and seal are set only for archived versions, whose reverse and packed fields are read from file by
	// the content method.
	file *os.File
	seal *sealer
}

// body is a resource body, shared by all resources with identical content.
type body struct {
	data []byte
	refs int // references from the active bundle
}

func (v *version) computeSize() {
	v.bytes = len(v.packed)
	for _, r := range v.reverse.Upserted {
		v.bytes += len(r.Body)
	}
}

func (s *state) summarizeOldest() {
	oldest := s.past[0]
	s.pastBytes -= oldest.bytes
	s.past = slices.Clone(s.past[1:]) // a snapshot may still be reading the old slice
	s.summaries = append(s.summaries, oldest.summary())
	if len(s.summaries) > maxSummaries {
		s.summaries = s.summaries[1:]
	}
}

func (s *state) retainBody(data []byte) {
	h := sha256.Sum256(data)
	held, ok := s.bodies[h]
	if !ok {
		held = &body{data: data}
		s.bodies[h] = held
	}
	held.refs++
}

func (s *state) releaseBody(data []byte) {
	h := sha256.Sum256(data)
	held := s.bodies[h]
	if held.refs--; held.refs == 0 {
		delete(s.bodies, h)
	}
}

func (s *state) revisions() []Revision {
	if s.active == nil {
		return nil
	}
	out := make([]Revision, 0, 1+len(s.past)+len(s.summaries))
	out = append(out, s.active.Revision)
	out[0].Active = true
	for _, v := range slices.Backward(s.past) {
		out = append(out, v.Revision)
	}
	for _, r := range slices.Backward(s.summaries) {
		out = append(out, r)
	}
	return out
}

// find returns the version with the given number, and the past versions whose deltas reconstruct it from the
// active bundle, in order.
func (s *state) find(number uint64) (*version, []*version, error) {
	if number == 0 || number > s.activeNumber() {
		return nil, nil, fmt.Errorf("revision %d: %w", number, ErrNotFound)
	}
	if number == s.active.Number {
		return s.active, nil, nil
	}
	var steps []*version
	for _, v := range slices.Backward(s.past) {
		steps = append(steps, v)
		if v.Number == number {
			return v, steps, nil
		}
		if v.Number < number { // the number was skipped
			return nil, nil, fmt.Errorf("revision %d: %w", number, ErrNotFound)
		}
	}
	return nil, nil, fmt.Errorf("revision %d: %w", number, ErrNotKept)
}
