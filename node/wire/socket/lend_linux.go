package socket

// Lend transfers ownership of c's descriptor to the caller, so that it stays open after Close. This
// saves duplicating it. ok is false if c is closed, or if Go's poller owns the descriptor.
//
// The caller must not read from or write to c afterwards. It must either close c before it closes
// the descriptor, or call Reclaim.
func (c *Conn) Lend() (fd int, ok bool) {
	s := c.early
	if s == nil {
		return 0, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fd < 0 {
		return 0, false
	}
	s.leaveLoop()
	s.lent = true
	return s.fd, true
}

// Reclaim undoes Lend. It returns false if c has been closed meanwhile, or was not lent. The caller
// then still owns its descriptor.
func (c *Conn) Reclaim() bool {
	s := c.early
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	reclaimed := s.lent && !s.closed
	s.lent = false
	return reclaimed
}
