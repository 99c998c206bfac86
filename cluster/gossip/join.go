package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"
)

// joinName is a placeholder for the name of a member being joined. RequireNodeNames requires a name, but does
// not check it.
const joinName = "unknown"

// Join exchanges member lists with the member at address, an IP:port. It blocks for up to two stream
// timeouts, or until Shutdown.
func (g *Gossip) Join(address string) error {
	_, err := g.list.Join([]string{joinName + "/" + address})
	if err == nil {
		return nil
	}
	return fmt.Errorf("cannot join %s: %w", address, joinError(err))
}

// joinError extracts the cause from memberlist's error string, which does not wrap the original error.
func joinError(err error) error {
	text := err.Error()
	var many interface{ WrappedErrors() []error }
	if errors.As(err, &many) && len(many.WrappedErrors()) > 0 {
		text = many.WrappedErrors()[0].Error()
	}
	if rest, found := strings.CutPrefix(text, "failed to join "); found {
		_, text, _ = strings.Cut(rest, ": ")
	}
	switch {
	case strings.Contains(text, "no installed keys could decrypt"):
		return ErrForeignKey
	case strings.HasSuffix(text, "EOF"), strings.HasSuffix(text, "connection reset by peer"),
		strings.HasSuffix(text, "broken pipe"), strings.HasSuffix(text, "closed pipe"):
		return ErrForeignCluster
	}
	return errors.New(text)
}

func (g *Gossip) joinAny(ctx context.Context, addresses []string) (err error) {
	results := make(chan error, len(addresses))
	for _, address := range addresses {
		g.joins.Go(func() { results <- g.Join(address) })
	}
	for range addresses {
		select {
		case err = <-results:
			if err == nil {
				return nil
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return err
}

// others returns the addresses of the other live members. It avoids memberlist's own list, whose elements
// memberlist modifies concurrently.
func (g *Gossip) others() []string {
	var addresses []string
	for _, r := range g.delegate.records() {
		if !r.gone && r.name != g.options.Name {
			addresses = append(addresses, r.address)
		}
	}
	return addresses
}

// Reach checks that the member at address, an IP:port, responds over TCP and UDP. memberlist's own probes
// also succeed through other members. Without a name, it checks only TCP.
func (g *Gossip) Reach(name, address string, timeout time.Duration) error {
	conn, err := g.transport.DialTimeout(address, timeout)
	if err != nil {
		return err
	}
	conn.Close()
	if name == "" {
		return nil
	}

	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return err
	}
	_, err = g.list.Ping(name, net.UDPAddrFromAddrPort(to))
	return err
}
