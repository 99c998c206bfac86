package deadline

// IdleConn is a connection that was idle when IdleConns was called.
type IdleConn struct {
	Since int64 // start of the idle period, on the sweeper's clock
	watch *Watch
	seen  int64 // value of Timer when IdleConns was called
}

// IdleConns returns the connections that became idle no later than latest.
func (s *Sweeper) IdleConns(latest int64) (conns []IdleConn) {
	for i := range s.shards {
		shard := &s.shards[i]
		shard.mu.Lock()
		for _, list := range [][]*Watch{shard.lists[idle], shard.lists[asleep]} {
			for _, w := range list {
				due := w.Timer.due.Load()
				if p := Phase(due & phaseMask); due > 0 && w.idleSince <= latest && p == PhaseIdle {
					conns = append(conns, IdleConn{Since: w.idleSince, watch: w, seen: due})
				}
			}
		}
		shard.mu.Unlock()
	}
	return conns
}

// Close closes the connection. It reports false if the connection has since received a request or been
// closed.
func (c IdleConn) Close() bool {
	c.watch.shard.mu.Lock()
	defer c.watch.shard.mu.Unlock()
	if c.watch.list == none || c.watch.Timer.due.Load() != c.seen {
		return false
	}
	c.watch.expire(&c.watch.Timer, c.seen, CauseTimeout)
	return true
}

// Each calls do for each watch, holding the watch's lock. Each, SleepAll and ExpireAll are for tests that
// must trigger the sweeper at an exact moment.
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

// SleepAll makes all idle connections release their goroutines now.
func (s *Sweeper) SleepAll() {
	s.Each(func(w *Watch) {
		if w.list == hot {
			s.park(w.shard, w)
		}
		if w.list == idle {
			s.sleep(w.shard, w)
		}
	})
}

// ExpireAll expires the current phase of every watch.
func (s *Sweeper) ExpireAll() {
	s.Each(func(w *Watch) { w.expire(&w.Timer, w.Timer.due.Load(), CauseTimeout) })
}
