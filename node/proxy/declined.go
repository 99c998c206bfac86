package proxy

import (
	"errors"
	"math/rand/v2"
	"time"

	"github.com/pyserve/pyserve/node/wire/http2"
)

// A request that an HTTP/2 backend has declined was not processed (RFC 9113 section 8.7). It is repeated until the
// response header timeout, whatever its method. These repeats count neither as attempts of the retry policy nor against
// its budget.

const (
	// immediateRepeats need no backoff. The later ones wait about minBackoff, which doubles up to maxBackoff.
	immediateRepeats       = 2
	minBackoff, maxBackoff = 5 * time.Millisecond, time.Second
	// connectionsPerAttempt is how many connections of one backend may send GOAWAY before another backend is tried.
	connectionsPerAttempt = 4
)

// declines tracks how often a request was declined.
type declines struct {
	count    int
	attempts int   // attempts that ended this way
	until    int64 // deadline for repeats, by the sweeper's clock
	failover bool  // the last attempt was declined, and the request is ready for the next backend
}

// repeatDeclined handles a failure of sendOnce. It returns nil if the request is to be sent to the same backend again, and
// otherwise the failure of the attempt.
func (fw *forwarder) repeatDeclined(f *Failure) *Failure {
	if !f.unsent || !errors.Is(f.Err, http2.ErrDeclined) || fw.route.retries.Forbids() || !fw.canRepeat(f) ||
		!fw.prepareRetry(f) {
		return f
	}
	d := &fw.attempt.declines
	if d.count++; d.count == 1 {
		d.until = fw.clock.After(fw.responseHeaderTimeout())
	}
	if d.count > immediateRepeats && !fw.pause(backoff(d.count-immediateRepeats), d.until) {
		return fw.dialFailure(f.Err)
	}
	fw.beginAttempt() // the per-try timeout applies to each repeat, not to the backoff
	// GOAWAY is routine and must not move a client to another backend. REFUSED_STREAM means overload.
	if errors.Is(f.Err, http2.ErrRetired) && d.count%connectionsPerAttempt != 0 {
		return nil
	}
	d.attempts++
	d.failover = true
	return f
}

// backoff returns the delay before the nth delayed repeat, with jitter.
func backoff(n int) time.Duration {
	d := min(minBackoff<<min(n-1, 16), maxBackoff)
	return d/2 + rand.N(d/2)
}
