package tunnel

import "time"

// Retain ends the tunnels for whose owner keep returns false, spread over Options.Spread. Later tunnels of such owners end
// immediately. The next call of Retain replaces keep: tunnels that have not ended yet continue if the new keep returns true. keep
// is called with a lock held, so it must return quickly and must not call the Set. Retain does not wait. A Drain continues.
func (s *Set) Retain(keep func(owner any) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	s.keep = keep
	var unowned []liveTunnel
	for l := range s.live {
		if info := l.info(); !info.ending && !info.unowned && !keep(info.owner) {
			info.unowned = true
			unowned = append(unowned, l)
		}
	}
	if len(unowned) > 0 {
		s.sweeps.Go(func() { s.closeGradually(unowned, s.spread, capacityLimiter{}, nil) })
	}
}

// Drain ends all tunnels at equal intervals over the given time. Drain is for a node that continues to run; Close is for one that
// stops. Drain does not wait. A second call sets a new time for the remaining tunnels. Undrain cancels the Drain.
//
// Tunnels that start meanwhile end in the last tenth of the time, and each second for settleSeconds after it: a load balancer notices the
// drain only after a while. Those that start later continue: their clients probably have no other node, and many reconnect without a pause.
//
// capacity returns how many tunnels the other nodes can accept at the moment; nil means any number. Drain ends no more tunnels
// than that within five seconds. The others wait for more capacity, or until the last tenth of the time, when the remaining
// tunnels end regardless of capacity. capacity is called repeatedly from another goroutine, and must return quickly.
func (s *Set) Drain(over time.Duration, capacity func() int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancelDrain()
	if s.closed {
		return
	}
	drain := make(chan struct{})
	s.stopDrain = drain
	if all := s.queueForDrain(); len(all) > 0 {
		s.sweeps.Go(func() { s.closeGradually(all, over, capacityLimiter{available: capacity}, drain) })
	}
	s.sweeps.Go(func() { s.closeLate(over, drain) })
}

// Undrain cancels a Drain; the remaining tunnels continue.
func (s *Set) Undrain() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancelDrain()
}

// settleSeconds is how long after a Drain tunnels end that have started meanwhile. Control waits a little longer for the end of the last one.
const settleSeconds = 4

// closeLate ends the tunnels that start during a Drain.
func (s *Set) closeLate(over time.Duration, drain chan struct{}) {
	window := over / 10
	timer := time.NewTimer(over - window)
	defer timer.Stop()
	for range 1 + settleSeconds {
		select {
		case <-timer.C:
		case <-drain:
			return
		case <-s.closeStarted:
			return
		}
		timer.Reset(window + time.Second)
		if late := s.queueLate(drain); len(late) > 0 {
			s.closeGradually(late, window, capacityLimiter{}, drain)
		}
		window = 0
	}
}

// queueLate is queueForDrain for a Drain that may have been cancelled.
func (s *Set) queueLate(drain chan struct{}) []liveTunnel {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopDrain != drain {
		return nil // the tunnels belong to a later Drain
	}
	return s.queueForDrain()
}

// queueForDrain returns the tunnels that the active Drain has to end and does not know yet. The caller holds mu.
func (s *Set) queueForDrain() (added []liveTunnel) {
	for l := range s.live {
		if info := l.info(); !info.ending && !info.draining {
			info.draining = true
			added = append(added, l)
		}
	}
	return added
}

// cancelDrain is Undrain with mu held.
func (s *Set) cancelDrain() {
	if s.stopDrain == nil {
		return
	}
	close(s.stopDrain)
	s.stopDrain = nil
	for l := range s.live {
		l.info().draining = false
	}
}

// closeGradually ends the tunnels over the given time. drain is the stopDrain of a Drain; nil: the tunnels end because Retain rejects their
// owners. It returns early if drain is closed or Close begins, which then ends the rest.
func (s *Set) closeGradually(queue []liveTunnel, over time.Duration, limiter capacityLimiter, drain chan struct{}) {
	steps := stepCount(len(queue), over)
	ticker := time.NewTicker(max(over/time.Duration(steps), time.Microsecond))
	defer ticker.Stop()
	for left := steps; ; left-- {
		n := len(queue) / left
		if left > max(1, steps/10) {
			n = limiter.take(n, time.Now())
		}
		for _, l := range queue[:n] {
			if s.claim(l, drain) {
				s.closeTunnel(l)
			}
		}
		if queue = queue[n:]; left == 1 {
			return
		}
		select {
		case <-ticker.C:
		case <-drain:
			return
		case <-s.closeStarted:
			return
		}
	}
}

// capacityDelay is the maximum time until the reported capacity includes a client that was disconnected: it must reconnect, and
// its new node must report the change.
const capacityDelay = 5 * time.Second

// capacityLimiter limits how many tunnels end within capacityDelay.
type capacityLimiter struct {
	available func() int // capacity of the other nodes; nil: unlimited
	since     time.Time
	taken     int // tunnels ended since then
}

// take returns how many of n tunnels may end now.
func (p *capacityLimiter) take(n int, now time.Time) int {
	if p.available == nil {
		return n
	}
	if now.Sub(p.since) >= capacityDelay {
		p.since, p.taken = now, 0
	}
	n = max(0, min(n, p.available()-p.taken))
	p.taken += n
	return n
}

// claim reports whether closeGradually must end l, whose turn it is: its owner may be back, and the Drain cancelled.
func (s *Set) claim(l liveTunnel, drain chan struct{}) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	info := l.info()
	due := drain == s.stopDrain
	if drain == nil {
		info.unowned = false
		due = !s.keep(info.owner)
	}
	if _, lives := s.live[l]; !lives || info.ending || !due {
		return false
	}
	info.ending = true
	return true
}

// stepCount returns in how many steps n tunnels end. Steps are at least one millisecond apart, so a step may end several.
func stepCount(n int, window time.Duration) int {
	return min(n, max(1, int(window/time.Millisecond)))
}
