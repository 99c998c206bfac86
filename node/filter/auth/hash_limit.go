package auth

import (
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"
)

// hashLimit limits how many passwords are checked at once, so that clients with wrong ones cannot use all processors: half of them, at least one. Others
// wait for their turn. Clients take turns, so that one with many wrong passwords delays the login of another by one check, and not by all of its own.
type hashLimit struct {
	mu      sync.Mutex // guards what follows
	free    int        // 0 while requests wait
	waiting int        // requests of all clients
	clients []*waitingClient
}

// waitingClient is an address with requests that wait. The first one in the list is next.
type waitingClient struct {
	address  netip.Addr
	requests []chan bool // each gets one value: true for a turn, false if the request is refused
}

const (
	// maxWaiting is the number of requests that wait. Beyond it, the client with the most of them has one refused.
	maxWaiting = 200
	// maxWait is how long a request waits.
	maxWait = 5 * time.Second
)

func newHashLimit() *hashLimit { return &hashLimit{free: max(1, runtime.GOMAXPROCS(0)/2)} }

// acquire reports whether a request from address may check a password, and must call release then.
func (l *hashLimit) acquire(address netip.Addr) bool {
	if address = address.Unmap(); address.Is6() { // one site can have a whole /48 (RFC 6177)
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

// release gives the turn to the next client.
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

// enqueue adds a request. It returns nil if too many wait and no other client has more of them.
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

// leave removes a request that has waited for too long. It returns false if the request got its value meanwhile.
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

// client returns the client with an address, or nil if none of its requests waits.
func (l *hashLimit) client(address netip.Addr) *waitingClient {
	i := slices.IndexFunc(l.clients, func(c *waitingClient) bool { return c.address == address })
	if i < 0 {
		return nil
	}
	return l.clients[i]
}

// remove removes a request, and its client if that was the last one.
func (l *hashLimit) remove(c *waitingClient, i int) {
	l.waiting--
	if c.requests = slices.Delete(c.requests, i, i+1); len(c.requests) == 0 {
		l.clients = slices.DeleteFunc(l.clients, func(other *waitingClient) bool { return other == c })
	}
}
