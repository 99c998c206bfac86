package acme

import (
	"hash/fnv"
	"time"
)

// Waiting times after failures. Let's Encrypt permits five failed validations of a name per hour: with two minutes that are doubled, an hour has
// no more. A person who corrects a DNS record waits for an hour at most.
const (
	firstRetry    = 2 * time.Minute
	lastRetry     = time.Hour
	firstPause    = 10 * time.Second // after the authority has not responded
	lastPause     = 15 * time.Minute
	maxRetryAfter = 7 * 24 * time.Hour // an authority that demands more is ignored
)

// retryIn returns when the next attempt for a name begins after a number of failures in a row. The names of a cluster spread over a quarter
// of that time, so that they do not return together.
func retryIn(name string, failures uint32) time.Duration {
	wait := doubled(firstRetry, lastRetry, failures)
	return wait + time.Duration(fraction(name)*float64(wait/4))
}

// pauseAfter returns how long an authority is left alone after a number of failures in a row.
func pauseAfter(failures int) time.Duration { return doubled(firstPause, lastPause, uint32(failures)) }

// doubled doubles first with each failure after the first one.
func doubled(first, last time.Duration, failures uint32) time.Duration {
	wait := first
	for ; failures > 1 && wait < last; failures-- {
		wait *= 2
	}
	return min(wait, last)
}

// fraction returns a number from 0 to 1 that is always the same for a text. All controls spread the same work in the same way, so a new
// leader changes no date.
func fraction(text string) float64 {
	h := fnv.New64a()
	h.Write([]byte(text))
	return float64(h.Sum64()>>11) / (1 << 53)
}

// bucket permits burst events at once and one more after each interval. The zero value of level and since is a full one.
type bucket struct {
	burst    float64
	interval time.Duration
	used     float64
	since    time.Time // when used was right
}

// take permits an event and returns 0, or returns how long to wait.
func (b *bucket) take(now time.Time) time.Duration {
	if passed := now.Sub(b.since); passed > 0 {
		b.used = max(0, b.used-float64(passed)/float64(b.interval))
		b.since = now
	}
	if over := b.used + 1 - b.burst; over > 0 {
		return time.Duration(over * float64(b.interval))
	}
	b.used++
	return 0
}

// pause permits no event for a while, then one per interval.
func (b *bucket) pause(now time.Time, wait time.Duration) {
	b.used = b.burst + float64(wait)/float64(b.interval)
	b.since = now
}
