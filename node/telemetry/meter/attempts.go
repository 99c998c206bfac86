package meter

import (
	"sync/atomic"
	"time"
)

// Attempts counts the attempts at one backend, by result and duration. The zero value is ready for use, and has no counters until the first
// attempt. Its methods may be called concurrently.
type Attempts struct {
	shards atomic.Pointer[[]attemptCounters]
}

// The results of attempts. A response with 5xx and no response are the same: the backend has failed.
const (
	succeeded = iota
	refused   // with 4xx, or ended by the client
	failed
	results
)

// attemptCounters has one counter for each pair of result and duration, so that an attempt pays for one addition. Its size is a multiple of a
// cache line.
type attemptCounters [results][len(bounds) + 1]atomic.Uint64

// Ended counts an attempt with the status of its response, 0 for none, and its duration.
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
}

// create may be called concurrently; all callers get the same counters.
func (a *Attempts) create() *[]attemptCounters {
	shards := make([]attemptCounters, shardsFor(0))
	a.shards.CompareAndSwap(nil, &shards)
	return a.shards.Load()
}

// Used reports whether there was an attempt.
func (a *Attempts) Used() bool { return a.shards.Load() != nil }

// AddTo adds the attempts to c.
func (a *Attempts) AddTo(c *Counts) {
	shards := a.shards.Load()
	if shards == nil {
		return
	}
	for i := range *shards {
		for result := range (*shards)[i] {
			for duration := range (*shards)[i][result] {
				n := (*shards)[i][result][duration].Load()
				c.Requests += n
				c.Buckets[duration] += n
				switch result {
				case refused:
					c.ClientErrors += n
				case failed:
					c.Errors += n
				}
			}
		}
	}
}
