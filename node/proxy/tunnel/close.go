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
	l.abort(ErrClosed)
}

// Close closes all tunnels gradually until ctx's deadline, so that clients do not all reconnect at once. It
// waits for the tunnels to finish and returns the number it closed.
//
// WebSockets are closed gracefully, spread evenly over the first tenth of the time until the deadline. If the
// deadline is more than 20 s away, Close first waits for half of the time beyond 20 s, then closes the
// WebSockets over the other half plus two seconds.
//
// Other tunnels cannot be closed gracefully. They have the first half of the time until the deadline to finish,
// and are aborted at an even rate during the second half.
//
// Remaining tunnels are aborted when ctx is done. Without a deadline, Close waits until ctx is canceled.
func (s *Set) Close(ctx context.Context) int { return s.CloseAfter(ctx, nil) }

// CloseAfter is like Close, but for a proxy that is still completing upgrades. Until the channel last is closed,
// new tunnels are accepted and closed gracefully instead of being rejected. CloseAfter does not return before
// last is closed.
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

// webSocketDrainTime is the longest drain timeout for which Close starts closing WebSockets immediately.
// Supervisors often kill a process 10 s after SIGTERM, and the closing handshake should complete by then. With a
// longer timeout, Close first gives WebSockets time to finish on their own.
const webSocketDrainTime = 20 * time.Second

// closeByDeadline closes tunnels gradually until deadline, WebSockets first. It returns early if none remain
// or ctx is done.
func (s *Set) closeByDeadline(ctx context.Context, deadline time.Time) int {
	left := time.Until(deadline)
	extra := max(0, left-webSocketDrainTime)
	ended := s.closeEvenly(ctx, extra/2, extra/2+min(left, webSocketDrainTime)/10, true)
	half := left / 2
	return ended + s.closeEvenly(ctx, time.Until(deadline)-half, half, false)
}

// closeEvenly waits for delay and then closes the tunnels at an even rate over window. If webSockets is set, it
// closes only WebSocket tunnels. It returns the number of tunnels closed.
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

// wait blocks until the timer channel at fires, no tunnels remain, or ctx is done. It reports whether the timer
// fired.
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

// remaining returns the tunnels that are not yet marked as ending. If webSockets is set, it returns only
// WebSocket tunnels.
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

// closeSome closes the given tunnels, skipping any that are finished or already ending, and returns the
// number closed.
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

// abortAll aborts all tunnels and returns the number that were not already closing.
func (s *Set) abortAll() int {
	all, fresh := s.markAll()
	for _, l := range all {
		l.abort(ErrClosed)
	}
	return fresh
}

// markAll marks all tunnels as ending. fresh is the number newly marked.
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
