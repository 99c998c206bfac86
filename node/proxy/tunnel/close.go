package tunnel

import (
	"context"
	"time"
)

func (s *Set) closeTunnel(l liveTunnel) {
	if l.info().webSocket {
		l.closeGracefully()
		return
	}
	l.abort(ErrEnded)
}

// Close ends all tunnels, spread over the time until the deadline of ctx, so that the clients do not all reconnect at once. It
// returns the number of tunnels that it ended, after all have ended.
//
// WebSockets are closed gracefully, at equal intervals over the first tenth of the time. If there are more than 20 s, half of the
// time beyond 20 s passes first, and the WebSockets are closed over the other half plus two seconds.
//
// Other tunnels cannot be closed gracefully. They may end by themselves during the first half of the time, and are aborted at
// equal intervals during the second half.
//
// When ctx ends, the remaining tunnels are aborted. Without a deadline, Close waits until ctx is cancelled.
func (s *Set) Close(ctx context.Context) int { return s.CloseAfter(ctx, nil) }

// CloseAfter is Close for a proxy that still completes upgrades: until last is closed, new tunnels are accepted and closed
// gracefully. Close would reject them. CloseAfter does not return before last is closed.
func (s *Set) CloseAfter(ctx context.Context, last <-chan struct{}) int {
	if !s.startClose() {
		<-s.empty
		s.reactors.stop()
		return 0
	}
	s.sweeps.Wait()
	if last == nil {
		s.stopAccepting()
	} else {
		s.sealing.Go(func() {
			<-last
			s.stopAccepting()
		})
	}
	ended := 0
	if deadline, ok := ctx.Deadline(); ok {
		ended = s.closeByDeadline(ctx, deadline)
	}
	s.wait(ctx, nil)
	ended += s.abortAll()
	<-s.empty
	s.sealing.Wait()
	s.aborts.Wait()
	s.reactors.stop()
	return ended
}

// startClose marks the Set as closed and reports whether this was the first call.
func (s *Set) startClose() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.closed = true
	close(s.closeStarted)
	return true
}

// stopAccepting makes Start fail from now on.
func (s *Set) stopAccepting() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sealed = true
	if len(s.live) == 0 {
		close(s.empty)
	}
}

// webSocketDrainTime is the longest drain in which Close begins to close WebSockets immediately. Supervisors often kill a process
// 10 s after SIGTERM, and clients should receive their Close frame and respond before that. In a longer drain, WebSockets get
// additional time to end by themselves.
const webSocketDrainTime = 20 * time.Second

// closeByDeadline ends the tunnels gradually until deadline, WebSockets first. It returns early if none is left or ctx ends.
func (s *Set) closeByDeadline(ctx context.Context, deadline time.Time) int {
	left := time.Until(deadline)
	extra := max(0, left-webSocketDrainTime)
	ended := s.closeEvenly(ctx, extra/2, extra/2+min(left, webSocketDrainTime)/10, true)
	half := left / 2
	return ended + s.closeEvenly(ctx, time.Until(deadline)-half, half, false)
}

// closeEvenly waits for delay and then ends the tunnels, or only the WebSockets, at equal intervals over window. It returns how
// many it ended.
func (s *Set) closeEvenly(ctx context.Context, delay, window time.Duration, webSockets bool) (ended int) {
	if webSockets && len(s.remaining(true)) == 0 {
		return 0
	}
	timer := time.NewTimer(delay)
	defer timer.Stop()
	if !s.wait(ctx, timer.C) {
		return 0
	}
	all := s.remaining(webSockets)
	if len(all) == 0 {
		return 0
	}
	steps := stepCount(len(all), window)
	ticker := time.NewTicker(max(window/time.Duration(steps+1), time.Microsecond))
	defer ticker.Stop()
	done := 0
	for step := range steps {
		if !s.wait(ctx, ticker.C) {
			break
		}
		next := len(all) * (step + 1) / steps
		ended += s.closeSome(all[done:next])
		done = next
	}
	return ended
}

// wait waits until at fires, all tunnels have ended, or ctx ends. It reports whether at fired.
func (s *Set) wait(ctx context.Context, at <-chan time.Time) bool {
	select {
	case <-s.empty:
		return false
	case <-ctx.Done():
		return false
	case <-at:
		return true
	}
}

// remaining returns the tunnels, or only the WebSockets, that the Set has not decided to end yet.
func (s *Set) remaining(webSockets bool) (all []liveTunnel) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.live {
		if info := l.info(); !info.ending && (info.webSocket || !webSockets) {
			all = append(all, l)
		}
	}
	return all
}

// closeSome ends those of the given tunnels that are live and not ending yet, and returns their number.
func (s *Set) closeSome(all []liveTunnel) int {
	s.mu.Lock()
	chosen := make([]liveTunnel, 0, len(all))
	for _, l := range all {
		if _, lives := s.live[l]; lives && !l.info().ending {
			l.info().ending = true
			chosen = append(chosen, l)
		}
	}
	s.mu.Unlock()
	for _, l := range chosen {
		s.closeTunnel(l)
	}
	return len(chosen)
}

// abortAll aborts all tunnels. It returns the number of those that were not being closed already.
func (s *Set) abortAll() int {
	all, fresh := s.markAll()
	for _, l := range all {
		l.abort(ErrEnded)
	}
	return fresh
}

// markAll marks all tunnels as ending. fresh is the number of those that were not marked before.
func (s *Set) markAll() (all []liveTunnel, fresh int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all = make([]liveTunnel, 0, len(s.live))
	for l := range s.live {
		if info := l.info(); !info.ending {
			info.ending = true
			fresh++
		}
		all = append(all, l)
	}
	return all, fresh
}
