package upstream

import (
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// The sweep interval is at most 1/sweepParts of the idle timeout and at most maxSweep. Connections close
	// up to one interval early.
	sweepParts = 4
	maxSweep   = time.Second
	// minSweep is the minimum sweep interval. It limits CPU use.
	minSweep = time.Millisecond
)

// sweeper closes idle connections of all backends, starting with the first Acquire. Its ticks also serve as
// the registry's coarse clock, since reading the time would dominate the cost of Keep.
//
// It ticks even without idle connections: one wake-up a second is cheap, and it can never miss work.
type sweeper struct {
	timeout, interval time.Duration
	begin             time.Time
	now               atomic.Int64 // nanoseconds from begin to the last tick
	starting, ending  sync.Once
	stopping          chan struct{}
	done              chan struct{} // closed when the goroutine exits
}

func newSweeper(timeout time.Duration) *sweeper {
	// Make the timeout a multiple of the sweep interval, so that no connection stays idle longer than the
	// timeout.
	parts := max(sweepParts, (timeout+maxSweep-1)/maxSweep)
	return &sweeper{
		begin: time.Now(), timeout: timeout, interval: max(timeout/parts, minSweep),
		stopping: make(chan struct{}), done: make(chan struct{}),
	}
}

// start starts the sweeper goroutine, unless it was already started or stopped. The backends callback appends
// all backends to its argument.
func (s *sweeper) start(backends func(to []*Backend) []*Backend) {
	s.starting.Do(func() {
		s.now.Store(int64(time.Since(s.begin)))
		go s.run(backends)
	})
}

// stop stops the goroutine and waits for it.
func (s *sweeper) stop() {
	s.starting.Do(func() { close(s.done) })
	s.ending.Do(func() { close(s.stopping) })
	<-s.done
}

func (s *sweeper) run(backends func(to []*Backend) []*Backend) {
	defer close(s.done)
	ticker := time.NewTicker(s.interval)
	defer ticker.Stop()
	var all []*Backend
	var aborted time.Duration // when abortUnresponsive last ran
	for {
		select {
		case <-s.stopping:
			return
		case <-ticker.C:
		}
		now := time.Since(s.begin)
		s.now.Store(int64(now))
		all = backends(all[:0])
		var pace bundle.Pace
		for _, b := range all {
			pace.Step()
			b.conns.expire(int64(s.idleLimit(now)), int64(now))
			b.expireShared(int64(s.idleLimit(now)))
			b.allowTrial(now)
		}
		if now-aborted >= abortInterval {
			aborted = now
			abortUnresponsive(all)
		}
		clear(all) // do not retain released backends
	}
}

// abortInterval is the interval between calls of abortUnresponsive.
const abortInterval = 5 * time.Second

// abortUnresponsive ends the connections to unhealthy backends whose machine is gone. Connections that are
// still acknowledged stay open, because a backend may fail its check on purpose while it finishes its work.
func abortUnresponsive(backends []*Backend) {
	peers := map[netip.AddrPort]bool{}
	var logger *slog.Logger
	for _, b := range backends {
		if b.Verdict().State != Unhealthy || b.ownCounters().Open == 0 {
			continue
		}
		if address, err := netip.ParseAddrPort(b.Endpoint()); err == nil {
			peers[netip.AddrPortFrom(address.Addr().Unmap().WithZone(""), address.Port())] = true
			logger = b.registry.options.Logger
		}
	}
	if len(peers) == 0 {
		return
	}

	if n, err := socket.AbortUnresponsive(peers); err != nil {
		logger.Warn("cannot check the connections to unhealthy backends", "error", err)
	} else if n > 0 {
		logger.Warn("closed connections to unhealthy backends that no longer respond", "connections", n)
	}
}

// current returns the exact time, for limits that need more precision than ticks.
func (s *sweeper) current() int64 { return int64(time.Since(s.begin)) }

// idleLimit returns the cutoff tick for idle connections. The extra half interval absorbs tick jitter.
func (s *sweeper) idleLimit(now time.Duration) time.Duration { return now - s.timeout + s.interval/2 }
