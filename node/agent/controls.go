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

// maxControls limits the number of remembered control node addresses.
const maxControls = 32

// controlRound tries each known control node once per round. The order is random, so that the clients of a
// failed control node spread over the others. The zero value is ready to use.
type controlRound struct {
	tried map[string]bool // addresses tried in this round
	last  string
	// silent holds the addresses that did not respond to the last connection attempt. They are tried last, since
	// each may time out.
	silent map[string]bool
	// several is set if more than one control node is known.
	several bool
	// replies holds the last reply from each address since a control node last accepted the node.
	replies map[string]reply
}

// reply is the result of an attempt to use a control address.
type reply uint8

const (
	untried     reply = iota
	unreachable       // no control node responded
	foreign           // the control node belongs to another cluster
	rejected          // it belongs to this cluster, and does not accept the node
	busy              // it may accept the node later
)

func (c *controlRound) setReply(address string, r reply) {
	if c.replies == nil {
		c.replies = map[string]reply{}
	}
	c.replies[address] = r
}

// only reports whether every address has given one of the replies.
func (c *controlRound) only(addresses []string, replies ...reply) bool {
	return !slices.ContainsFunc(addresses, func(address string) bool {
		return !slices.Contains(replies, c.replies[address])
	})
}

// next returns the control node addresses not yet tried in this round, in dialing order. A new round avoids
// starting with the most recently used address.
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

// record stores the outcome of an attempt to connect to address.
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

// established is an open connection to a control node.
type established struct {
	*dialer.Connection
	foreign atomic.Bool // the last handshake presented an untrusted CA
	trusted atomic.Bool // the last handshake succeeded

	welcomed     bool // the control node accepted the stream
	unregistered bool // it ended the stream because it does not know the node's key
}

// connect dials the control node addresses for this round and returns the first connection established. It calls
// failed for each address that returns an error.
func (c *controlRound) connect(
	ctx context.Context, failed func(address string, err error), known ...[]string,
) (*established, error) {
	addresses := c.next(known...)
	conn, errs := dialer.First(ctx, addresses)
	for i, err := range errs {
		if err != nil {
			c.record(addresses[i], false)
			if !errors.Is(err, dialer.ErrSuperseded) && ctx.Err() == nil {
				c.setReply(addresses[i], unreachable)
				failed(addresses[i], err)
			}
		}
	}
	if conn == nil {
		return nil, errors.New("no control node is responding")
	}
	c.record(conn.Address, true)
	return &established{Connection: conn}, nil
}

// handshakeTimeout limits connection setup, including TLS, which takes seconds when a thousand nodes connect
// at once.
const handshakeTimeout = 10 * time.Second

// validAddresses filters out invalid addresses.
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
