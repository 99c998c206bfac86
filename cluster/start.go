package cluster

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/cluster/gossip"
	"github.com/pyserve/pyserve/cluster/state"
)

// Start opens the sockets and starts joining other members in the background. On error, nothing is left open
// and Start may be retried. It must not be called after Stop.
func (c *Cluster) Start() error {
	c.lifecycle.Lock()
	defer c.lifecycle.Unlock()
	if c.stopped {
		return errors.New("cluster: already stopped")
	}
	if c.cancel != nil {
		return errors.New("cluster: already started")
	}
	bind, err := resolveBind(c.options)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	advertise, err := resolveAdvertise(ctx, c.options, bind)
	if err == nil {
		err = c.startGossip(ctx, bind, advertise)
	} else {
		c.options.Logger.Warn("cannot resolve gossip advertise address; retrying in the background",
			"address", c.options.Advertise, "error", err)
		c.mu.Lock()
		if _, _, missing := net.SplitHostPort(c.options.Advertise); missing == nil {
			c.later = c.options.Advertise
		} else if bind.Port() != 0 {
			c.later = net.JoinHostPort(c.options.Advertise, strconv.Itoa(int(bind.Port())))
		}
		c.mu.Unlock()
		c.starting.Go(func() { c.startLater(ctx, bind) })
		err = nil
	}
	if err != nil {
		cancel()
		return err
	}
	c.cancel = cancel
	return nil
}

// lookupInterval is the delay between attempts to resolve the advertise address.
const lookupInterval = time.Second

// startLater starts gossip once the advertise address resolves. In Kubernetes, a pod's name is often
// published only when the pod is ready.
func (c *Cluster) startLater(ctx context.Context, bind netip.AddrPort) {
	ticker := time.NewTicker(lookupInterval)
	defer ticker.Stop()
	logged := ""
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		advertise, err := resolveAdvertise(ctx, c.options, bind)
		if err != nil {
			continue
		}
		if err = c.startGossip(ctx, bind, advertise); err == nil {
			c.options.Logger.Info("joining gossip", "address", c.Address())
			c.mu.Lock()
			keys := c.keys // may have changed during startup
			c.mu.Unlock()
			if err := c.gossip.SetKeys(keys); err != nil {
				c.options.Logger.Error("cannot change the gossip keys", "error", err)
			}
			return
		}
		if logged != err.Error() {
			logged = err.Error()
			c.options.Logger.Error("cannot start gossip; retrying", "error", err)
		}
	}
}

func (c *Cluster) startGossip(ctx context.Context, bind, advertise netip.AddrPort) error {
	c.mu.Lock()
	keys := c.keys
	c.mu.Unlock()
	g, err := gossip.Start(gossip.Options{
		Name:      state.WireName(c.options.Role, c.options.Name),
		Label:     c.options.ClusterID,
		Keys:      keys,
		Bind:      bind,
		ExtraBind: c.options.ExtraBind,
		Advertise: advertise,
		Transport: c.options.Transport,
		Timing:    c.options.Timing,
		Metadata:  func(address netip.AddrPort) ([]byte, error) { return c.metadata(c.currentFacts(), address) },
		Accept:    c.accept,
		Receive:   c.receive,
		Merge:     c.merge,
		State:     c.encodeState,
		HandleTLS: c.options.HandleTLS,
		Logger:    c.options.Logger,
	})
	if err != nil {
		return err
	}
	c.run(ctx, g)
	return nil
}

// endStart stops the loops and startLater, and reports whether gossip had started.
func (c *Cluster) endStart() bool {
	c.cancel()
	c.starting.Wait()
	return c.started() != nil
}
