// Package budget accounts for the memory used by a node's traffic and grants or denies further claims. It
// allocates nothing: callers claim memory before allocating it, and degrade if a claim is denied.
//
// Every claim takes a shared lock, so short requests on open connections make no claims. docs/concepts/limits.md
// describes the policy.
package budget

import (
	"net/netip"
	"sync"
	"sync/atomic"
)

// Use is the purpose of a memory budget claim. As the budget fills, claims are denied in the order in which the
// Use constants are declared.
type Use uint8

const (
	Windows  Use = iota // HTTP/2 and HTTP/3 flow control windows, and frames queued for slow clients
	Encoders            // compression
	Copies              // request bodies for mirrors and retries
	Bodies              // buffered request bodies
	Requests            // per-request buffers
	NumUses
)

// String returns the metric label value for u.
func (u Use) String() string {
	return [NumUses]string{"windows", "encoders", "copies", "bodies", "requests"}[u]
}

// ceilings holds, for each Use, the budget utilization in percent above which its claims are denied.
var ceilings = [NumUses]int64{Windows: 50, Encoders: 60, Copies: 70, Bodies: 85, Requests: 100 - reservePercent}

const (
	// DefaultCap is the default limit in bytes for each memory use category except Requests.
	DefaultCap = 256 << 20
	// reservePercent is the percentage of the memory budget reserved for requests on low-usage routes, meaning
	// routes that hold at most a quarter of the reserve. The reserve remains available even when forced claims
	// have pushed other routes beyond their shares.
	reservePercent = 4
	// A route may hold routeFactor times the remaining free memory, and each of its clients may hold
	// clientFactor times that memory. Without contention, this amounts to 7/8 and 3/4 of a Use's limit,
	// respectively. Unlike a fixed share, this rule always leaves memory for a new route or client.
	routeFactor, clientFactor = 7, 3
)

// Budget tracks a node's traffic memory. It is safe for concurrent use.
type Budget struct {
	limit, useCap int64
	cacheTooLarge chan struct{} // capacity 1

	_                     [128]byte // each request that stores a response writes cached, and reads claimed
	cached, cachedOffHeap atomic.Int64
	_                     [128]byte
	claimed               atomic.Int64 // used.Total(), for reading without mu

	mu       sync.Mutex // guards the fields below
	used     Amounts
	reserved int64 // the part of used taken from the reserve
	denied   [NumUses]uint64
	routes   map[string]Amounts
	clients  map[client]Amounts
}

// Amounts holds a byte count for each [Use].
type Amounts [NumUses]int64

// Total returns the byte count summed over all uses.
func (a Amounts) Total() (sum int64) {
	for _, n := range a {
		sum += n
	}
	return sum
}

// client identifies a client by route and address. The route is included because users behind NAT or an
// untrusted load balancer share one address.
type client struct {
	route   string
	address netip.Addr
}

// New returns a budget of limit bytes. Each Use except Requests is capped at useCap bytes; Bodies may exceed
// that cap by 25%.
func New(limit, useCap int64) *Budget {
	return &Budget{
		limit: limit, useCap: useCap, routes: map[string]Amounts{}, clients: map[client]Amounts{},
		cacheTooLarge: make(chan struct{}, 1),
	}
}

// Limit returns the size of the budget in bytes.
func (b *Budget) Limit() int64 { return b.limit }

// MaxBody returns the size of the largest body that can be buffered, in bytes.
func (b *Budget) MaxBody() int { return int(b.limit / 5 * 4) }

// Usage returns the claimed bytes and the number of denied claims.
func (b *Budget) Usage() (used Amounts, denied [NumUses]uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used, b.denied
}

// Owner identifies the route and client to which memory budget claims are charged. The zero Owner has no budget,
// and all its claims succeed.
type Owner struct {
	budget *Budget
	client
}

// Owner returns the owner of a request's claims. It takes no lock. b may be nil.
func (b *Budget) Owner(route string, address netip.Addr) Owner {
	return Owner{b, client{route, address}}
}

// network returns the key under which the client's claims are tracked. IPv6 addresses are grouped by /64, since
// a client usually controls the whole prefix.
func (c client) network() client {
	if c.address.Is6() {
		c.address = netip.PrefixFrom(c.address, 64).Masked().Addr()
	}
	return c
}

// allows reports whether c may claim n more bytes of the memory budget. The caller holds mu.
func (b *Budget) allows(c client, use Use, n int64) bool {
	total := b.used.Total() + n
	free := b.limit/100*ceilings[use] - total
	route, own := b.routes[c.route], b.clients[c]
	fair := func(free, route, own int64) bool { return route+n <= routeFactor*free && own+n <= clientFactor*free }
	switch use {
	case Requests:
		return fair(free, route.Total(), own.Total())
	case Bodies:
		if b.used[use] == own[use] && own[use]+n <= min(int64(b.MaxBody()), b.useCap) && total <= b.limit {
			return true // sole buffering client; a body that is large relative to the budget would otherwise wait forever
		}
		// PyServe 0.2.0 and earlier let one client buffer up to the full cap. To preserve that, the other
		// clients' share is added on top of the cap.
		left := b.useCap - b.used[use] - n
		return fair(free, route[use], own[use]) && (left >= 0 || fair(left+b.useCap/4, route[use], own[use]))
	}
	// Memory claims for the Windows, Encoders and Copies uses are optional but cannot be revoked once granted,
	// so each use is limited to a quarter of the budget to leave room for requests.
	return fair(min(free, min(b.useCap, b.limit/4)-b.used[use]-n), route[use], own[use])
}

// reserveAllows reports whether c may claim n bytes from the reserve. The caller holds mu.
func (b *Budget) reserveAllows(c client, use Use, n int64) bool {
	reserve := b.limit / 100 * reservePercent
	return use == Requests && b.reserved+n <= reserve && b.routes[c.route].Total()+n <= reserve/4
}

// add adjusts the memory charged to client c and its route by n bytes. n may be negative. The caller holds mu.
func (b *Budget) add(c client, use Use, n int64) {
	b.used[use] += n
	b.claimed.Store(b.used.Total())
	addTo(b.routes, c.route, use, n)
	addTo(b.clients, c, use, n)
	b.checkCache()
}

func addTo[K comparable](holders map[K]Amounts, key K, use Use, n int64) {
	held := holders[key]
	if held[use] += n; held == (Amounts{}) {
		delete(holders, key)
	} else {
		holders[key] = held
	}
}

// Claim is memory held by an owner for one use. The zero value is empty. A claim keeps the owner and use of
// its first grant until it is released. It is not safe for concurrent use.
type Claim struct {
	owner    Owner
	size     int64
	reserved int64 // the part of size taken from the reserve
	use      Use
	denied   bool // repeated attempts count as one denial
}

// Size returns the claimed bytes.
func (c *Claim) Size() int { return int(c.size) }

// Grow raises the claim to size bytes if the budget allows it, and reports whether the claim has at least that size.
func (c *Claim) Grow(o Owner, use Use, size int) bool {
	return int64(size) <= c.size || c.resize(o, use, int64(size), false)
}

// Set resizes the claim even if that exceeds the budget. It is for allocations that cannot be declined.
func (c *Claim) Set(o Owner, use Use, size int) {
	if int64(size) != c.size {
		c.resize(o, use, int64(size), true)
	}
}

// Release returns the claimed memory to the budget. It takes no lock if the claim is empty.
func (c *Claim) Release() {
	if c.size > 0 || c.denied {
		c.Set(c.owner, c.use, 0)
		*c = Claim{}
	}
}

func (c *Claim) resize(o Owner, use Use, size int64, force bool) bool {
	if c.size == 0 {
		c.owner, c.use = Owner{o.budget, o.network()}, use
	}
	b := c.owner.budget
	if b == nil {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch n := size - c.size; {
	case force:
		kept := min(c.reserved, size)
		b.reserved, c.reserved = b.reserved-c.reserved+kept, kept
	case b.allows(c.owner.client, c.use, n):
	case b.reserveAllows(c.owner.client, c.use, n):
		b.reserved, c.reserved = b.reserved+n, c.reserved+n
	default:
		if !c.denied {
			c.denied = true
			b.denied[c.use]++
		}
		return false
	}
	b.add(c.owner.client, c.use, size-c.size)
	c.size = size
	return true
}
