package acme

import (
	"crypto/sha256"
	"encoding/hex"
	"net/url"
	"sync"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"
)

// authority is an authority in use.
type authority struct {
	Authority
	client *rfc8555.Client
	close  func() // its idle connections

	accountMu sync.Mutex // held while the account is created or replaced, so that there is only one

	mu          sync.Mutex // guards the fields below
	failures    int        // requests in a row that the authority did not respond to as one does
	problem     string     // why, for the last of them
	pausedUntil time.Time
	orders      bucket
	limited     int // names in a row that it refused an order for because of a rate limit
}

// Limits of new orders. Let's Encrypt accepts 300 in three hours and does not count renewals that name the certificate which they
// replace. Another program may use a part of them.
const (
	orderBurst    = 250
	orderInterval = 45 * time.Second
)

// awayAfter is after how many failures in a row the next authority is used.
const awayAfter = 3

func (e *Engine) newAuthority(a Authority) *authority {
	client := newHTTPClient(a, &e.clock, e.options.transport)
	return &authority{
		Authority: a, close: client.CloseIdleConnections, orders: bucket{burst: orderBurst, interval: orderInterval},
		client: &rfc8555.Client{Directory: a.Directory, HTTPClient: client, UserAgent: e.options.UserAgent, PollInterval: e.pollInterval, PollTimeout: validationTimeout},
	}
}

// accountKey is the key of the entry with the account.
func (a *authority) accountKey() string {
	h := sha256.Sum256([]byte(a.Directory + "\n" + a.KeyID))
	return accountPrefix + hex.EncodeToString(h[:16])
}

// ready returns when the authority can be asked again, and why not now.
func (a *authority) ready(now time.Time) (at time.Time, problem string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.pausedUntil.After(now) {
		return a.pausedUntil, a.problem
	}
	return now, ""
}

// report records how a request ended. It returns true for the first failure and for the first success after one.
func (a *authority) report(now time.Time, problem string, retryAfter time.Duration) (news bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if problem == "" {
		news = a.failures > 0
		a.failures, a.problem, a.pausedUntil = 0, "", time.Time{}
		return news
	}
	if a.pausedUntil.After(now) {
		return false // another name has reported the same failure
	}
	a.failures++
	a.pausedUntil = now.Add(max(retryAfter, pauseAfter(a.failures)))
	news, a.problem = a.problem != problem && a.failures == 1, problem
	return news
}

// takeOrder permits a new order, or returns how long to wait for the rate limit.
func (a *authority) takeOrder(now time.Time) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.orders.take(now)
}

// reportLimit records whether the authority refused an order because of a rate limit. If it refuses one name after another, the limit is
// that of the account, and the other names need not try.
func (a *authority) reportLimit(now time.Time, refused bool, retryAfter time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !refused {
		a.limited = 0
		return
	}
	if a.limited++; a.limited >= awayAfter {
		a.orders.pause(now, retryAfter)
	}
}

// isAway reports whether the authority has failed so often that another one is better.
func (a *authority) isAway(now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.failures >= awayAfter && a.pausedUntil.After(now)
}

// host returns the name of the authority for people.
func (a *authority) host() string {
	if u, err := url.Parse(a.Directory); err == nil && u.Host != "" {
		return u.Host
	}
	return a.Directory
}
