package sites

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/control/store"
)

// maxHistoryEntries limits the total manifest entries in past revisions, because each garbage collection
// reads them all.
const maxHistoryEntries = 2_000_000

// history lists the sites of the stored revisions.
type history struct {
	store *store.Store

	mu       sync.Mutex // guards the fields below
	byDigest map[bundle.Digest][]site.ID
	evicted  map[site.ID]bool // sites of past revisions that did not fit
}

// sites returns the sites of all possible rollback targets, newest first.
func (h *history) sites() (ids []site.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	known, seen := map[bundle.Digest][]site.ID{}, map[site.ID]bool{}
	for _, r := range h.store.Revisions() {
		if r.Release == nil {
			break
		}
		own, ok := h.byDigest[r.Digest]
		if !ok {
			found, err := h.store.Get(r.Number)
			if err != nil { // pruned concurrently
				continue
			}
			own = found.Bundle.Sites()
		}
		known[r.Digest] = own
		for _, id := range own {
			if !seen[id] {
				ids, seen[id] = append(ids, id), true
			}
		}
	}
	h.byDigest = known
	return ids
}

func (h *history) wasEvicted(id site.ID) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.evicted[id]
}

func (h *history) setEvicted(ids []site.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.evicted = map[site.ID]bool{}
	for _, id := range ids {
		h.evicted[id] = true
	}
}

// required returns the sites of the active revision and of the running wave rollout.
func (m *Manager) required() (ids []site.ID) {
	if staged := m.options.Staged(); staged != nil { // read first, in case the rollout completes concurrently
		ids = staged.Sites()
	}
	if active := m.options.Store.Active(); active != nil {
		ids = append(ids, active.Bundle.Sites()...)
	}
	return ids
}

// pinned returns the sites that must not be evicted, and their disk usage.
func (m *Manager) pinned() (ids []site.ID, usage sitestore.Usage) {
	m.mu.Lock()
	now := m.options.Now()
	maps.DeleteFunc(m.leases, func(_ site.ID, l lease) bool { return l.manifest == nil && now.After(l.until) })
	leases := maps.Clone(m.leases)
	m.mu.Unlock()
	ids = slices.AppendSeq(m.required(), maps.Keys(leases))
	slices.Sort(ids)
	ids = slices.Compact(ids)
	for _, id := range ids {
		if list := leases[id].manifest; list != nil {
			usage.Add(list)
		} else if list, err := m.files.Manifest(id); err == nil {
			usage.Add(list)
		}
	}
	return ids, usage
}

// extend appends the sites of past revisions to ids, newest first, while usage stays within limit. rest holds
// the sites that did not fit.
func (m *Manager) extend(ids []site.ID, usage sitestore.Usage, limit int64) (all, rest []site.ID) {
	past, entries := m.history.sites(), 0
	for i, id := range past {
		if slices.Contains(ids, id) {
			continue
		}
		if list, err := m.files.Manifest(id); err == nil {
			usage.Add(list)
			entries += len(list.Files)
		} else if m.history.wasEvicted(id) {
			rest = append(rest, id)
			continue
		}
		if usage.Bytes > limit || entries > maxHistoryEntries {
			return ids, append(rest, past[i:]...)
		}
		ids = append(ids, id)
	}
	return ids, rest
}

// collect deletes the sites that are unused or do not fit within the storage limit.
func (m *Manager) collect() error {
	// A lagging store may be missing revisions.
	if !m.options.Store.Replica.CaughtUp() {
		return nil
	}
	m.history.sites() // fills the cache before transfers are blocked
	return m.files.Collect(func() []site.ID {
		ids, usage := m.pinned()
		ids, rest := m.extend(ids, usage, m.options.MaxBytes)
		m.history.setEvicted(rest)
		return ids
	})
}

// makeRoom evicts past revisions' sites to free space for uploads in progress.
func (m *Manager) makeRoom() error {
	if _, usage := m.pinned(); usage.Bytes > m.options.MaxBytes {
		return fmt.Errorf("%w: the active sites and the uploads of the last %.0f minutes need %d MiB, "+
			"but the control node's --max-site-storage is %d MiB", ErrFull, leaseTime.Minutes(),
			usage.Bytes>>20+1, m.options.MaxBytes>>20)
	}
	return m.collect()
}
