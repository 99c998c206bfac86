// Package dialer opens TCP connections to a list of addresses, some of which may be unreachable ("Happy
// Eyeballs", RFC 8305). Packets to such an address are dropped, and the kernel takes two minutes to give up.
//
// Only the TCP handshake is raced, which costs each losing server a packet or two. Racing TLS handshakes would
// multiply the load on the remaining servers when one with a thousand clients fails.
package dialer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// AttemptDelay is the delay before the next address is tried in parallel. RFC 8305 recommends 250 ms.
	AttemptDelay = 250 * time.Millisecond
	// Timeout is the time limit for one address's DNS lookup and TCP handshake. It is long enough for the kernel
	// to send three SYNs.
	Timeout = 4 * time.Second
	// refusedGrace is the time allowed for the remaining attempts once a server has refused the connection.
	// That server may just be restarting, so the caller should retry soon.
	refusedGrace = time.Second
)

var errNoResponse = errors.New("dial tcp: no response")

// ErrSuperseded is the error for an address that lost the race.
var ErrSuperseded = errors.New("another address responded first")

// Func opens a connection to a host:port address. It is [Dial], except in tests.
type Func func(ctx context.Context, address string) (net.Conn, error)

// Connection is an open connection to one of several addresses. Pass its Dial method to gRPC as the dialer.
type Connection struct {
	// Address is the host:port that responded.
	Address string
	conn    atomic.Pointer[net.Conn] // nil once handed over or closed
}

// First connects to whichever host:port address responds first. Attempts start in order, each after
// [AttemptDelay] or as soon as an earlier one fails. errs holds each address's error, which is nil for the
// winner and for untried addresses. c is nil if no address responded; otherwise the caller must close it.
func First(ctx context.Context, addresses []string) (c *Connection, errs []error) {
	conn, winner, errs := race(ctx, len(addresses), func(ctx context.Context, i int) (net.Conn, error) {
		return Dial(ctx, addresses[i])
	})
	if conn == nil {
		return nil, errs
	}
	c = &Connection{Address: addresses[winner]}
	c.conn.Store(&conn)
	return c, errs
}

// Dial returns the open connection on the first call, and dials Address on later calls.
func (c *Connection) Dial(ctx context.Context, _ string) (net.Conn, error) {
	if conn := c.conn.Swap(nil); conn != nil {
		return *conn, nil
	}
	return Dial(ctx, c.Address)
}

// Close closes the connection if Dial has not returned it.
func (c *Connection) Close() {
	if conn := c.conn.Swap(nil); conn != nil {
		(*conn).Close()
	}
}

// CheckAddress returns an error, with a suggested correction, if a control node address is not host:port.
func CheckAddress(address string) error {
	_, host, isURL := strings.Cut(address, "://")
	if !isURL {
		if _, _, err := net.SplitHostPort(address); err == nil {
			return nil
		}
		host = address
	}
	host = strings.TrimRight(host, "/")
	if _, _, err := net.SplitHostPort(host); err != nil {
		host = net.JoinHostPort(strings.Trim(host, "[]"), "7400")
	}
	return fmt.Errorf("%q is not host:port; use an address such as %s", address, host)
}

// Dial connects to a host:port address, resolving the name on every call. Multiple addresses are raced in
// random order, which spreads clients across the servers.
func Dial(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	hosts := []string{host}
	if _, err := netip.ParseAddr(host); err != nil {
		found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err != nil {
			return nil, fmt.Errorf("dial tcp: %w", err)
		}
		hosts = interleave(found)
	}
	conn, _, errs := race(ctx, len(hosts), func(ctx context.Context, i int) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(hosts[i], port))
	})
	if conn == nil {
		return nil, errs[0]
	}
	return conn, nil
}

// interleave shuffles addresses and alternates between IPv4 and IPv6, since either may be broken. It starts
// with the family of the resolver's first address.
func interleave(found []netip.Addr) (hosts []string) {
	var families [2][]string
	for _, i := range rand.Perm(len(found)) {
		family := 0
		if found[i].Unmap().Is4() != found[0].Unmap().Is4() {
			family = 1
		}
		families[family] = append(families[family], found[i].Unmap().String())
	}
	for i := range found {
		for _, family := range families {
			if i < len(family) {
				hosts = append(hosts, family[i])
			}
		}
	}
	return hosts
}

// race runs up to n staggered dial attempts until one succeeds, and waits for all of them to finish. at is the
// index of the winning attempt, or -1, and errs holds each attempt's error.
func race(ctx context.Context, n int, attempt func(context.Context, int) (net.Conn, error)) (winner net.Conn, at int, errs []error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		conn net.Conn
		err  error
		at   int
	}
	results := make(chan result, n)
	timer := time.NewTimer(AttemptDelay)
	defer timer.Stop()
	var giveUp <-chan time.Time
	refused, gaveUp := false, false
	errs, at = make([]error, n), -1
	for started, ended := 0, 0; ended < started || started < n && winner == nil; {
		if started < n && winner == nil {
			i := started
			started++
			timer.Reset(AttemptDelay)
			go func() {
				conn, err := attempt(ctx, i)
				results <- result{conn, err, i}
			}()
		}
		if refused && started == n && giveUp == nil {
			giveUp = time.After(refusedGrace)
		}
		next := timer.C
		if started == n || winner != nil {
			next = nil
		}
		select {
		case <-next:
		case <-giveUp:
			gaveUp = true
			cancel()
		case r := <-results:
			ended++
			switch {
			case r.err == nil && winner == nil:
				winner, at = r.conn, r.at
				cancel()
			case r.err == nil:
				r.conn.Close()
				errs[r.at] = ErrSuperseded
			case winner != nil:
				errs[r.at] = ErrSuperseded
			case gaveUp:
				errs[r.at] = errNoResponse
			default:
				errs[r.at] = r.err
				refused = true
			}
		}
	}
	return winner, at, errs
}
