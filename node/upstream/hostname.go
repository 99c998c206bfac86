package upstream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

const (
	// resolveInterval is the interval between lookups, ±10%. The resolver does not expose TTLs; 30 seconds is
	// common for services with changing addresses.
	resolveInterval = 30 * time.Second
	// resolveBackoff is the maximum delay after the first failed lookup. It doubles with each failure, up to
	// resolveInterval.
	resolveBackoff = time.Second
	// lookupTimeout allows for one retransmission, which the resolver sends after five seconds.
	lookupTimeout = 10 * time.Second
	// keepGone is the grace period for the last known addresses after NXDOMAIN or an empty answer. Records
	// are sometimes deleted by mistake, but a released address may be reassigned. After other lookup
	// failures, addresses are kept indefinitely.
	keepGone = 10 * time.Minute
	// maxLookups limits the concurrent lookups of a registry. Each needs two sockets, and a generation may
	// add a thousand names.
	maxLookups = 64
)

// Resolver resolves names like net.Resolver; network is always "ip". If there are no addresses, it returns an
// empty result or a *net.DNSError with IsNotFound. Addresses together with an error mean that only one
// address family failed. It must respect ctx and be safe for concurrent use.
type Resolver interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// ResolveError means that a backend's host name has no known addresses.
type ResolveError struct {
	Host string
	Err  error
}

// Error omits the name server and query, to keep the message short and stable.
func (e *ResolveError) Error() string { return fmt.Sprintf("cannot resolve %s: %s", e.Host, e.cause()) }

func (e *ResolveError) cause() string {
	var dns *net.DNSError
	var timeout net.Error
	switch {
	case notFound(e.Err):
		return "no such host"
	case errors.As(e.Err, &timeout) && timeout.Timeout():
		return "lookup timed out"
	case errors.As(e.Err, &dns):
		return dns.Err
	default:
		return e.Err.Error()
	}
}

// Unwrap returns the resolver or context error.
func (e *ResolveError) Unwrap() error { return e.Err }

var (
	errNoAddress = errors.New("DNS response contains no address")
	errReleased  = errors.New("backend was released before its name was resolved")
)

// hostname resolves a backend's host name in the background, between start and stop. Requests use the last
// result and wait only for the first.
type hostname struct {
	host, port string
	resolver   Resolver
	lenient    Resolver      // optional fallback if resolver keeps failing
	slots      chan struct{} // registry-wide semaphore of size maxLookups
	random     func(n int64) int64
	logger     *slog.Logger
	changed    func() // called from the goroutine when the addresses change

	current  atomic.Pointer[addressList] // nil until the first lookup finishes
	resolved chan struct{}               // closed when current is set for the first time
	turn     atomic.Uint64               // dial counter
	retry    chan struct{}               // signals that a dial found no address; capacity 1

	cancel context.CancelFunc
	done   chan struct{} // closed when the goroutine exits

	// Used only by the goroutine.
	found     []netip.Addr // the addresses in current
	failures  int          // consecutive lookups that failed completely or for one family
	goneSince time.Time    // time of the first NXDOMAIN, or zero if the name exists
}

// addressList is an immutable lookup result.
type addressList struct {
	dial []string // host:port, families alternating, in a stable order
	err  error    // a *ResolveError if dial is empty
}

// start starts the lookups.
func (n *hostname) start() {
	n.turn.Store(uint64(n.random(1 << 30))) // spread nodes over different starting addresses
	n.resolved, n.done, n.retry = make(chan struct{}), make(chan struct{}), make(chan struct{}, 1)
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel = cancel
	go n.run(ctx)
}

// stop stops the lookups and waits for the goroutine. Known addresses remain usable; requests waiting for the
// first lookup fail.
func (n *hostname) stop() {
	n.cancel()
	<-n.done
}

// run is the lookup goroutine.
func (n *hostname) run(ctx context.Context) {
	defer close(n.done)
	pause := time.NewTimer(0)
	defer pause.Stop()
	var looked time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-pause.C:
		case <-n.retry:
			if wait := time.Until(looked.Add(resolveBackoff)); wait > 0 {
				pause.Reset(wait)
				continue
			}
		}
		found, err := n.lookup(ctx)
		looked = time.Now()
		if ctx.Err() != nil {
			return // the backend was released
		}
		if n.update(found, err, time.Now()) {
			n.changed()
		}
		pause.Reset(n.pause())
	}
}

// lenientAfter is the number of consecutive failures, about a minute's worth, before a name with known
// addresses falls back to the lenient resolver. Some systems have a search domain that never responds.
const lenientAfter = 6

// lookup runs one lookup. Without an error it returns at least one address. With an error, it may return the
// addresses of one family.
func (n *hostname) lookup(ctx context.Context) ([]netip.Addr, error) {
	select {
	case n.slots <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	defer func() { <-n.slots }()
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	found, err := n.resolver.LookupNetIP(ctx, "ip", n.host)
	if err != nil && len(found) == 0 && !notFound(err) && n.lenient != nil && (n.found == nil || n.failures >= lenientAfter) {
		found, err = n.lenient.LookupNetIP(ctx, "ip", n.host)
	}
	if err == nil && len(found) == 0 {
		err = errNoAddress
	}
	return found, err
}

// update stores the result of a lookup and reports whether it replaced addresses. Only the first failure and
// the next success are logged.
func (n *hostname) update(found []netip.Addr, err error, now time.Time) (replaced bool) {
	before := n.current.Load()
	had := before != nil && before.err == nil
	if err != nil && len(found) == 0 {
		return n.recordFailure(&ResolveError{Host: n.host, Err: err}, had, now)
	}
	kept := n.missing(found)
	if err == nil && n.failures > 0 {
		kept = nil // two lookups agree
	}
	found = append(found, kept...)
	dial := sortAddresses(found, n.port)
	switch {
	case err != nil || len(kept) > 0:
		if n.failures++; n.failures == 1 {
			n.logger.Warn("backend's host name resolved for only one address family", "error", err, "kept", kept, "addresses", dial)
		}
	default:
		if n.failures > 0 {
			n.logger.Info("backend's host name resolves again", "addresses", dial)
		}
		n.failures = 0
	}
	n.found, n.goneSince = found, time.Time{}
	if had && slices.Equal(before.dial, dial) {
		return false
	}
	n.set(&addressList{dial: dial})
	if had {
		n.logger.Info("backend's addresses have changed", "before", before.dial, "addresses", dial)
	}
	return had
}

// missing returns the current addresses whose family is not in found.
func (n *hostname) missing(found []netip.Addr) (missing []netip.Addr) {
	for _, a := range n.found {
		if !slices.ContainsFunc(found, func(f netip.Addr) bool { return f.Unmap().Is4() == a.Unmap().Is4() }) {
			missing = append(missing, a)
		}
	}
	return missing
}

// recordFailure handles a failed lookup. It keeps the current addresses until keepGone expires.
func (n *hostname) recordFailure(err *ResolveError, had bool, now time.Time) (replaced bool) {
	n.failures++
	if notFound(err) && n.goneSince.IsZero() {
		n.goneSince = now
	}
	gone := had && notFound(err) && now.Sub(n.goneSince) >= keepGone
	switch {
	case gone:
		n.logger.Warn("backend's host name no longer exists; dropping its last addresses",
			"error", err, "since", n.goneSince)
	case n.failures > 1:
	case had:
		n.logger.Warn("cannot resolve backend's host name; its last addresses stay in use",
			"error", err, "addresses", n.current.Load().dial)
	default:
		n.logger.Warn("cannot resolve backend's host name", "error", err)
	}
	if !had || gone {
		n.found = nil
		n.set(&addressList{err: err})
	}
	return gone
}

func (n *hostname) set(a *addressList) {
	if n.current.Swap(a) == nil {
		close(n.resolved)
	}
}

// pause returns the time to the next lookup.
func (n *hostname) pause() time.Duration {
	random := func(below time.Duration) time.Duration { return time.Duration(n.random(int64(below))) }
	if n.failures == 0 {
		return resolveInterval - resolveInterval/10 + random(resolveInterval/5+1)
	}
	// Cap the shift to avoid overflow.
	most := min(resolveBackoff<<min(n.failures-1, 5), resolveInterval)
	return most/2 + random(most/2+1)
}

// addresses returns at least one address or a *ResolveError. It blocks only for the first lookup. If there
// are no addresses, it triggers a new lookup, at most once per resolveBackoff.
func (n *hostname) addresses(ctx context.Context) ([]string, error) {
	a := n.current.Load()
	if a == nil {
		select {
		case <-n.resolved:
			a = n.current.Load()
		case <-n.done:
			return nil, &ResolveError{Host: n.host, Err: errReleased}
		case <-ctx.Done():
			return nil, &ResolveError{Host: n.host, Err: ctx.Err()}
		}
	}
	if a.err != nil { // retry early in case the backend has just started
		select {
		case n.retry <- struct{}{}:
		default:
		}
	}
	return a.dial, a.err
}

// sortAddresses sorts addresses, which name servers shuffle, and interleaves the families (RFC 8305 section
// 4), so that an unroutable family does not delay consecutive attempts.
func sortAddresses(found []netip.Addr, port string) []string {
	var v4, v6 []netip.Addr
	for _, a := range found {
		if a = a.Unmap(); a.Is4() { // net.Resolver returns IPv4 addresses in IPv6 form
			v4 = append(v4, a)
		} else {
			v6 = append(v6, a)
		}
	}
	families := [2][]netip.Addr{v6, v4}
	for i, f := range families {
		slices.SortFunc(f, netip.Addr.Compare)
		families[i] = slices.Compact(f)
	}
	var dial []string
	for i := range max(len(families[0]), len(families[1])) {
		for _, f := range families {
			if i < len(f) {
				dial = append(dial, net.JoinHostPort(f[i].String(), port))
			}
		}
	}
	return dial
}
