package fleet

// candidate is a bundle that only some nodes serve, in a rollout in waves.
type candidate struct {
	*Target
	includes func(node string) bool
}

// SetCandidate sets what the nodes that includes accepts should serve instead of the target. A second call with the same release only
// changes the nodes. includes must not call the fleet. A node that already serves the candidate does not return to the target unless that
// has a newer release.
func (f *Fleet) SetCandidate(t *Target, includes func(node string) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.target != nil && Newer(f.target.Release, t.Release) {
		return // it was rolled back meanwhile
	}
	if f.candidate != nil && sameRelease(f.candidate.Release, t.Release) {
		t = f.candidate.Target // the value that offers refer to
	}
	f.candidate = &candidate{t, includes}
	f.addDeltaBase(t.Bundle)
	f.wakeAll()
}

// DropCandidate ends what SetCandidate began.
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

// isCandidate reports whether t is the current candidate. The caller holds mu.
func (f *Fleet) isCandidate(t *Target) bool { return f.candidate != nil && f.candidate.Target == t }
