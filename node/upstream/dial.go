package upstream

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"
)

// attemptDelay is the time after which the next address is tried in parallel (RFC 8305 section 5).
const attemptDelay = 250 * time.Millisecond

// dialFunc opens a connection to host:port.
type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// dialAny connects to one of addresses, which must not be empty. turn selects the first address. When an
// attempt fails or exceeds attemptDelay, the next one starts. The first connection wins, and all attempts
// finish before dialAny returns.
func dialAny(ctx context.Context, dial dialFunc, addresses []string, turn uint64) (net.Conn, error) {
	if len(addresses) == 1 {
		return dial(ctx, "tcp", addresses[0])
	}
	r := &race{dial: dial, addresses: addresses, turn: turn, results: make(chan result), errs: make([]error, len(addresses))}
	return r.run(ctx)
}

// race tracks the concurrent attempts of one dial.
type race struct {
	dial      dialFunc
	addresses []string
	turn      uint64

	started, ended int
	results        chan result
	errs           []error // per address; nil if untried or pending
}

type result struct {
	address int
	conn    net.Conn
	err     error
}

func (r *race) run(parent context.Context) (net.Conn, error) {
	ctx, cancel := context.WithCancel(parent)
	defer r.drain()
	defer cancel() // runs before drain and does not affect the returned connection
	next := time.NewTimer(attemptDelay)
	defer next.Stop()
	r.start(ctx)
	for r.ended < r.started {
		select {
		case <-next.C:
		case result := <-r.results:
			r.ended++
			if result.err == nil {
				return result.conn, nil
			}
			r.errs[result.address] = result.err
		}
		if r.started < len(r.addresses) && ctx.Err() == nil {
			r.start(ctx)
			next.Reset(attemptDelay)
		}
	}
	return nil, r.failure()
}

// start launches the next attempt.
func (r *race) start(ctx context.Context) {
	i := position(len(r.addresses), r.turn, r.started)
	r.started++
	go func() {
		conn, err := r.dial(ctx, "tcp", r.addresses[i])
		r.results <- result{i, conn, err}
	}()
}

// drain waits for the other attempts and closes their connections.
func (r *race) drain() {
	for ; r.ended < r.started; r.ended++ {
		if late := <-r.results; late.conn != nil {
			late.conn.Close()
		}
	}
}

// failure returns the first address's error, skipping errors caused by an unroutable address family. The
// result must not depend on turn, or the health check reason would change with every probe.
func (r *race) failure() error {
	var first error
	for _, err := range r.errs {
		if err == nil {
			continue
		}
		if first == nil {
			first = err
		}
		if !errors.Is(err, syscall.ENETUNREACH) && !errors.Is(err, syscall.EADDRNOTAVAIL) {
			return err
		}
	}
	return first
}

// position returns the index of the i-th of n addresses to try. The starting address advances with each turn,
// and the order of the rest with each full cycle, so that a failed address's load spreads over all others.
func position(n int, turn uint64, i int) int {
	size := uint64(n)
	first := turn % size
	if i == 0 {
		return int(first)
	}
	return int((first + 1 + (turn/size+uint64(i)-1)%(size-1)) % size)
}
