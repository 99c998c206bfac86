package deadline

// IdleConn is a connection that was idle when it was found.
type IdleConn struct {
	Since int64 // by the sweeper's clock
	watch *Watch
	seen  int64 // the value of Timer then
}

// IdleConns returns the connections that have been idle since latest or longer.
func (s *Sweeper) IdleConns(latest int64) (conns []IdleConn) {
	for i := range s.shards {
		shard := &s.shards[i]
		shard.mu.Lock()
		for _, list := range [][]*Watch{shard.lists[idle], shard.lists[asleep]} {
			for _, w := range list {
				due := w.Timer.due.Load()
				if p := Phase(due & phaseMask); due > 0 && w.idleSince <= latest && (p == PhaseIdle || p == PhaseAsleep) {
					conns = append(conns, IdleConn{Since: w.idleSince, watch: w, seen: due})
				}
			}
		}
		shard.mu.Unlock()
	}
	return conns
}

// Close ends the connection. It reports false if that had a request meanwhile or was closed.
func (c IdleConn) Close() bool {
	c.watch.shard.mu.Lock()
	defer c.watch.shard.mu.Unlock()
	if c.watch.list == none || c.watch.Timer.due.Load() != c.seen {
		return false
	}
	c.watch.expire(&c.watch.Timer, c.seen, CauseTimeout)
	return true
}

// Each calls do for each watch, with the lock that guards it. Tests of connections use it, as LullAll and ExpireAll.
func (s *Sweeper) Each(do func(*Watch)) {
	for i := range s.shards {
		shard := &s.shards[i]
		shard.mu.Lock()
		for _, list := range shard.lists {
			for _, w := range append([]*Watch(nil), list...) {
				do(w)
			}
		}
		shard.mu.Unlock()
	}
}

// LullAll asks the goroutines of all idle connections to end, as the sweeper does after a while.
func (s *Sweeper) LullAll() {
	s.Each(func(w *Watch) {
		if w.list == hot {
			s.park(w.shard, w)
		}
		if w.list == idle {
			s.sleep(w.shard, w)
		}
	})
}

// ExpireAll ends the phase of each watch, as if its deadline were reached.
func (s *Sweeper) ExpireAll() {
	s.Each(func(w *Watch) { w.expire(&w.Timer, w.Timer.due.Load(), CauseTimeout) })
}
