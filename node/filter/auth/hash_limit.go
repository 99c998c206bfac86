package auth

import (
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"
)

// hashLimit limits concurrent password checks to half of the CPUs, so that wrong passwords cannot starve
// other requests. Waiting clients are served round-robin: a flood from one address delays another client's
// login by a single check.
type hashLimit struct {
	mu      sync.Mutex // guards the fields below
	free    int        // free slots; zero while requests are queued
	waiting int        // queued requests across all clients
	clients []*waitingClient
}

// waitingClient is the FIFO queue of requests from one client address.
type waitingClient struct {
	address  netip.Addr
	requests []chan bool // each receives true when admitted, or false when evicted
}

const (
	// maxWaiting is the maximum number of queued requests. At the limit, the newest request in the longest
	// queue is evicted.
	maxWaiting = 200
	// maxWait is the maximum time that a request waits in the queue for a password hashing slot.
	maxWait = 5 * time.Second
)

func newHashLimit() *hashLimit { return &hashLimit{free: max(1, runtime.GOMAXPROCS(0)/2)} }

// acquire waits for a slot. If it returns true, the caller must call release.
func (l *hashLimit) acquire(address netip.Addr) bool {
	if address = address.Unmap(); address.Is6() { // a single site can own a whole /48 (RFC 6177)
		address = netip.PrefixFrom(address, 48).Masked().Addr()
	}
	l.mu.Lock()
	if l.free > 0 {
		l.free--
		l.mu.Unlock()
		return true
	}
	turn := l.enqueue(address)
	l.mu.Unlock()
	if turn == nil {
		return false
	}
	timeout := time.NewTimer(maxWait)
	defer timeout.Stop()
	select {
	case ok := <-turn:
		return ok
	case <-timeout.C:
		return !l.leave(address, turn) && <-turn
	}
}

// release frees a password check slot, handing it to the next waiting client in round-robin order.
func (l *hashLimit) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.clients) == 0 {
		l.free++
		return
	}
	next := l.clients[0]
	l.clients = append(l.clients[1:], next)
	turn := next.requests[0]
	l.remove(next, 0)
	turn <- true
}

// enqueue queues a request and returns a channel that reports whether the request is admitted. At the queue
// limit, it evicts the newest request of the client with the longest queue, or returns nil if no other client
// has a sufficiently longer queue.
func (l *hashLimit) enqueue(address netip.Addr) chan bool {
	own := l.client(address)
	if l.waiting == maxWaiting {
		most := slices.MaxFunc(l.clients, func(a, b *waitingClient) int { return len(a.requests) - len(b.requests) })
		if own != nil && len(most.requests) <= len(own.requests)+1 || len(most.requests) == 1 {
			return nil
		}
		last := len(most.requests) - 1
		most.requests[last] <- false
		l.remove(most, last)
	}
	if own == nil {
		own = &waitingClient{address: address}
		l.clients = append(l.clients, own)
	}
	turn := make(chan bool, 1)
	own.requests = append(own.requests, turn)
	l.waiting++
	return turn
}

// leave removes a timed-out request from the queue. It returns false if the request was already admitted or
// evicted.
func (l *hashLimit) leave(address netip.Addr, turn chan bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.client(address)
	if c == nil {
		return false
	}
	i := slices.Index(c.requests, turn)
	if i >= 0 {
		l.remove(c, i)
	}
	return i >= 0
}

// client returns the queue for address, or nil.
func (l *hashLimit) client(address netip.Addr) *waitingClient {
	i := slices.IndexFunc(l.clients, func(c *waitingClient) bool { return c.address == address })
	if i < 0 {
		return nil
	}
	return l.clients[i]
}

// remove removes request i from c's queue, and removes c from the waiting clients if its queue becomes empty.
func (l *hashLimit) remove(c *waitingClient, i int) {
	l.waiting--
	if c.requests = slices.Delete(c.requests, i, i+1); len(c.requests) == 0 {
		l.clients = slices.DeleteFunc(l.clients, func(other *waitingClient) bool { return other == c })
	}
}
