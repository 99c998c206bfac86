// Package dialer opens TCP connections when some of the known addresses may no longer exist ("happy eyeballs", RFC 8305). A
// packet to such an address is lost, and the kernel reports that only after two minutes.
//
// It owns the order and the timing of the attempts. It races only the TCP handshake, which costs the losing server one or two
// packets: racing TLS handshakes would multiply the load on the other servers when one with a thousand clients is lost.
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
	// AttemptDelay is how long an attempt is the only one before the next address is tried too. RFC 8305 recommends 250 ms.
	AttemptDelay = 250 * time.Millisecond
	// Timeout limits the lookup and the TCP handshake of one address. Within it, the kernel sends the first packet three times.
	Timeout = 4 * time.Second
	// patience is how long the remaining attempts may take after another server has refused: that one may only be restarting, and the
	// caller should try it again soon.
	patience = time.Second
)

var errNoResponse = errors.New("dial tcp: no response")

// ErrSuperseded is the error of an address that did not respond before another one.
var ErrSuperseded = errors.New("another address responded first")

// Connection is an open connection to one of several addresses. gRPC takes it over: its dialer is Dial.
type Connection struct {
	// Address is the host:port that responded.
	Address string
	conn    atomic.Pointer[net.Conn] // nil: taken over
}

// First connects to the first of several host:port addresses that responds. It tries them in their order: the next one after
// Stagger, or as soon as an attempt fails. errs has the error of each address; nil: not tried, or connected. The caller closes the
// connection, which is nil if no address responded.
func First(ctx context.Context, addresses []string) (c *Connection, errs []error) {
	conn, winner, errs := race(ctx, len(addresses), func(ctx context.Context, i int) (net.Conn, error) { return Dial(ctx, addresses[i]) })
	if conn == nil {
		return nil, errs
	}
	c = &Connection{Address: addresses[winner]}
	c.conn.Store(&conn)
	return c, errs
}

// Dial returns the connection at the first call, and later opens new ones to Address.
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

// CheckAddress returns an error with a correction if the address of a control is not host:port.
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
	return fmt.Errorf("%q is not host:port: write one such as %s", address, host)
}

// Dial connects to a host:port address. The name is looked up at each call. If it has several addresses, they are raced in random
// order, so that the clients of a name with several servers spread over them.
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

// interleave returns addresses in random order, but IPv4 and IPv6 in turn: one of the two may not work at all. The resolver's first
// address decides which of them comes first.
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

// race makes n staggered attempts until one succeeds. It returns when all of them have ended.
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
			giveUp = time.After(patience)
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
