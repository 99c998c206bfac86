package failurelog

import (
	"sync"
	"time"
)

// Request describes a failed request to operators. It has no header values, no query and no body.
type Request struct {
	ID                        string
	Begun                     time.Time
	Took                      time.Duration
	Route, Method, Host, Path string
	Client                    string
	Status                    int // 0: there was no response
	Class, Sentence, Error    string
	Setting                   string // the key of the configuration that would change it; empty: none
	Attempts                  []Attempt
}

// Attempt is an attempt of a request that failed, or whose response was not used.
type Attempt struct {
	Backend string
	Took    time.Duration
	Status  int // 0: there was no response
	Error   string
}

// recentSize is how many failures are kept of each kind, in at most a few MB.
const recentSize = 1000

// Recent keeps the latest failed requests. Those that clients cause have a place of their own, so that a scan for paths that do not exist does not
// displace the others. The zero value is ready. Its methods may be called concurrently.
type Recent struct {
	mu             sync.Mutex
	clients, other ring
}

type ring struct {
	all  []*Request
	next int
}

func (r *ring) add(one *Request) {
	if len(r.all) < recentSize {
		r.all = append(r.all, one)
		return
	}
	r.all[r.next] = one
	r.next = (r.next + 1) % recentSize
}

func (r *ring) find(id string) (found *Request) {
	for _, one := range r.all {
		if one.ID == id && (found == nil || one.Begun.After(found.Begun)) {
			found = one
		}
	}
	return found
}

// latest returns the newest requests, at most n.
func (r *ring) latest(n int) []*Request {
	out := make([]*Request, 0, min(n, len(r.all)))
	for i := 1; i <= cap(out); i++ {
		out = append(out, r.all[(r.next-i+len(r.all))%len(r.all)])
	}
	return out
}

// Add keeps a request, which must not change afterwards. ofClient is whether the client caused the failure.
func (r *Recent) Add(one *Request, ofClient bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if ofClient {
		r.clients.add(one)
	} else {
		r.other.add(one)
	}
}

// Find returns the latest request with an ID, or nil.
func (r *Recent) Find(id string) *Request {
	r.mu.Lock()
	defer r.mu.Unlock()
	if found := r.other.find(id); found != nil {
		return found
	}
	return r.clients.find(id)
}

// Latest returns the newest requests, at most n that clients caused to fail and n others.
func (r *Recent) Latest(n int) (ofClients, others []*Request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.clients.latest(n), r.other.latest(n)
}
