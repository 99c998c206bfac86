package apply

// HasCachedActive reports whether the active revision is available without decoding it.
func (r *Revisions) HasCachedActive() bool {
	cached := r.decoded.Load()
	return cached != nil && cached.revision == r.store.Active()
}
