package agent

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cluster/dialer"
)

// maxControls limits how many controls a node remembers.
const maxControls = 32

// controlRound tries all known controls once, then starts again. The order is random, so that the nodes of a lost control spread over the
// others. The zero value is ready for use.
type controlRound struct {
	tried map[string]bool // in this round
	last  string
	// silent are the addresses that did not respond to the last attempt. They come last, because each may take until a timeout.
	silent map[string]bool
	// several means that there is more than one control.
	several bool
}

// next returns the addresses that remain in this round, in the order in which to try them. A new round does not start with the last
// address if there is another.
func (c *controlRound) next(known ...[]string) []string {
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(known...))))
	c.several = len(all) > 1
	remaining := slices.DeleteFunc(slices.Clone(all), func(address string) bool { return c.tried[address] })
	if len(remaining) == 0 {
		remaining, c.tried = all, nil
	}
	rand.Shuffle(len(remaining), func(i, j int) { remaining[i], remaining[j] = remaining[j], remaining[i] })
	rank := func(address string) int {
		switch {
		case c.silent[address]:
			return 2
		case address == c.last:
			return 1
		}
		return 0
	}
	slices.SortStableFunc(remaining, func(a, b string) int { return rank(a) - rank(b) })
	return remaining
}

// record notes whether an address has responded.
func (c *controlRound) record(address string, responded bool) {
	if c.tried == nil {
		c.tried = map[string]bool{}
	}
	if c.silent == nil {
		c.silent = map[string]bool{}
	}
	c.tried[address] = true
	delete(c.silent, address)
	if responded {
		c.last = address
	} else {
		c.silent[address] = true
	}
}

// established is an open connection to a control.
type established struct {
	*dialer.Connection
	foreign atomic.Bool // the last handshake showed an authority that the node does not trust
}

// connect opens a connection to the first control of the round that responds. failed gets the errors of the others.
func (c *controlRound) connect(ctx context.Context, failed func(address string, err error), known ...[]string) (*established, error) {
	addresses := c.next(known...)
	conn, errs := dialer.First(ctx, addresses)
	for i, err := range errs {
		if err != nil {
			c.record(addresses[i], false)
			if !errors.Is(err, dialer.ErrOutrun) && ctx.Err() == nil {
				failed(addresses[i], err)
			}
		}
	}
	if conn == nil {
		return nil, errors.New("no control responds")
	}
	c.record(conn.Address, true)
	return &established{Connection: conn}, nil
}

// handshakeTimeout limits the connection to a control, including TLS. A thousand nodes that arrive at once wait for seconds.
const handshakeTimeout = 10 * time.Second

// validAddresses returns the endpoints that are valid addresses.
func validAddresses(endpoints []string) []string {
	var out []string
	for _, endpoint := range endpoints[:min(len(endpoints), maxControls)] {
		if _, port, err := net.SplitHostPort(endpoint); err == nil && port != "" && len(endpoint) <= 300 {
			out = append(out, endpoint)
		}
	}
	return out
}

// sameSet reports whether two lists have the same elements in any order.
func sameSet(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}
