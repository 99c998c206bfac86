package fleet

// candidate is a bundle served by a subset of the nodes during a wave rollout.
type candidate struct {
	*Target
	includes func(node string) bool
}

// SetCandidate makes the nodes selected by includes serve t instead of the target. Calling it again with the
// same release changes only the selection. includes must not call into the fleet. A node serving the
// candidate returns to the target only if the target's release is newer.
func (f *Fleet) SetCandidate(t *Target, includes func(node string) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.target != nil && Newer(f.target.Release, t.Release) {
		return // already rolled back
	}
	if f.candidate != nil && sameRelease(f.candidate.Release, t.Release) {
		t = f.candidate.Target // keep the pointer that offers refer to
	}
	f.candidate = &candidate{t, includes}
	f.addDeltaBase(t.Bundle)
	f.wakeAll()
}

// DropCandidate clears the candidate.
func (f *Fleet) DropCandidate() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.candidate == nil {
		return
	}
	f.candidate = nil
	f.dropUnusedDeltas()
	f.wakeAll()
}

// isCandidate reports whether t is the current candidate. The caller must hold mu.
func (f *Fleet) isCandidate(t *Target) bool { return f.candidate != nil && f.candidate.Target == t }
