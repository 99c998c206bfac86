package meter

import (
	"net/http"
	"sync/atomic"
	"time"
)

// Attempts counts a backend's attempts by result and duration. The zero value is ready to use and allocates
// lazily. It is safe for concurrent use.
type Attempts struct {
	shards atomic.Pointer[[]attemptCounters]
	// Rare subsets of the attempts that succeeded.
	redirects, silent atomic.Uint64
}

// Attempt results. An attempt counts as failed if it gets a 5xx response or no response.
const (
	succeeded = iota
	refused   // 4xx, or canceled by the client
	failed
	results
)

// attemptCounters has a counter per result and duration bucket, so that an attempt costs one atomic add. Its
// size is a multiple of a cache line.
type attemptCounters [results][len(bounds) + 1]atomic.Uint64

// Ended counts an attempt. status is 0 if there was no response.
func (a *Attempts) Ended(shard uint32, status int, took time.Duration) {
	shards := a.shards.Load()
	if shards == nil {
		shards = a.create()
	}
	result := failed
	switch codeClass(status) {
	case 1, 2, 3:
		result = succeeded
	case 4:
		result = refused
	}
	(*shards)[shard&uint32(len(*shards)-1)][result][bucket(took)].Add(1)
	if IsRedirect(status) {
		a.redirects.Add(1)
	}
}

// IsRedirect reports whether a status sends the client elsewhere.
func IsRedirect(status int) bool { return status/100 == 3 && status != http.StatusNotModified }

// EndedSilently counts an established TCP connection that has ended without a reply.
func (a *Attempts) EndedSilently() { a.silent.Add(1) }

// create allocates the counters. Concurrent callers all get the same counters.
func (a *Attempts) create() *[]attemptCounters {
	shards := make([]attemptCounters, shardsFor(0))
	a.shards.CompareAndSwap(nil, &shards)
	return a.shards.Load()
}

// Used reports whether any attempt has been counted.
func (a *Attempts) Used() bool { return a.shards.Load() != nil }

// AddTo adds the attempts to c.
func (a *Attempts) AddTo(c *Counts) {
	shards := a.shards.Load()
	if shards == nil {
		return
	}
	redirects := a.redirects.Load() // first, so that it cannot exceed the attempts
	c.Outcomes.Silent += a.silent.Load()
	for i := range *shards {
		for result := range (*shards)[i] {
			for duration := range (*shards)[i][result] {
				n := (*shards)[i][result][duration].Load()
				c.Requests += n
				c.Buckets[duration] += n
				switch result {
				case succeeded:
					c.Outcomes.Count[Success] += n
					c.Outcomes.Buckets[duration] += n
				case refused:
					c.ClientErrors += n
					c.Outcomes.Count[Rejected] += n
				case failed:
					c.Errors += n
				}
			}
		}
	}
	c.Outcomes.Count[Success] -= redirects
	c.Outcomes.Count[Redirected] += redirects
}
