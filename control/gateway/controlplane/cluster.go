package controlplane

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/api"
	"github.com/pyserve/pyserve/control/nodes"
)

const refusal = "this cluster is read-only, because Kubernetes is the source of truth: " +
	"change the Gateway and its routes with kubectl"

const (
	// retryInterval is the delay after a config could not be stored.
	retryInterval = time.Second
	// stopTimeout is the grace period for calls when a cluster is closed.
	stopTimeout = time.Second
	// maxSeeds is the number of gossip addresses that each node receives.
	maxSeeds = 5
)

var errInvalidConfig = errors.New("invalid config")

// Config is what the nodes should serve. It must not be modified.
type Config struct {
	// Digest identifies the other fields.
	Digest string
	// Resources should share its unchanged messages with the previous config, because only the others
	// are encoded. It is nil if Err is set.
	Resources *model.Resources
	Err       error
	// Text generates the config file for operators.
	Text func() []byte
}

// Cluster is a Gateway's control node. It is safe for concurrent use.
type Cluster struct {
	server    *Server
	dir       string
	logger    *slog.Logger
	changed   func()
	control   *control.Control
	grpc      *grpc.Server
	listener  *listener
	endpoints *endpoints
	wake      chan struct{} // capacity 1; wakes publishLoop
	cancel    context.CancelFunc
	loops     sync.WaitGroup

	mu           sync.Mutex // guards the fields below
	desired      *Config    // nil until SetConfig
	attempted    *Config    // the last config that publish has finished with
	failure      error      // the result for attempted
	reconnecting bool       // the nodes of an earlier leader may not have connected yet
	status       Status
}

// Open starts the control node of a Gateway; name is NAMESPACE/NAME. It accepts no connection until it has a valid config.
// changed is called when [Cluster.Status] changes other than by SetConfig, and must not block.
func (s *Server) Open(ctx context.Context, name string, keys map[string][]byte, changed func()) (_ *Cluster, err error) {
	c := &Cluster{
		server: s, logger: s.options.Logger.With("gateway", name), changed: changed, wake: make(chan struct{}, 1),
		listener: &listener{make(chan net.Conn), make(chan struct{})}, reconnecting: true,
	}
	if c.dir, err = os.MkdirTemp(s.options.Dir, "cluster-"); err != nil {
		return nil, err
	}
	if err := c.start(ctx, name, keys); err != nil {
		return nil, errors.Join(err, os.RemoveAll(c.dir))
	}
	c.endpoints = newEndpoints(s.options.Endpoints, c.control, c.logger)
	ctx, c.cancel = context.WithCancel(context.Background())
	c.loops.Go(func() { c.grpc.Serve(c.listener) }) // fails only after Close
	c.loops.Go(func() { c.control.Observe(ctx) })
	c.loops.Go(func() { c.publishLoop(ctx) })
	c.loops.Go(func() { c.followLoop(ctx) })
	return c, nil
}

// start starts the control node and creates its gRPC server.
func (c *Cluster) start(ctx context.Context, name string, keys map[string][]byte) (err error) {
	if err := installKeys(c.dir, name, keys); err != nil {
		return err
	}
	o := control.Options{
		DataDir: c.dir, Name: "pyserve-gateway", Endpoint: forwardedAddress, Version: c.server.options.Version,
		Managed: &control.Managed{Refusal: refusal, SessionKey: keys[sessionKey]}, Logger: c.logger, Now: c.server.now,
		ForgetAfter: time.Minute, // for pods that were killed before their first stream
	}
	if dotted := strings.Replace(name, "/", ".", 1); model.CheckClusterName(dotted) == nil {
		o.ClusterName = dotted
	}
	if c.control, err = control.New(o); err != nil {
		return err
	}
	if err := c.control.Start(ctx); err != nil {
		return err
	}
	tlsConfig, err := c.control.ServerTLS()
	if err != nil {
		return errors.Join(err, c.control.Stop())
	}
	c.grpc = api.NewServer(c.control, tlsConfig, nil, c.logger)
	return nil
}

func (c *Cluster) caHash() string {
	hash := c.control.CAHash()
	return hex.EncodeToString(hash[:])
}

// Close disconnects the nodes, which keep serving, and removes the cluster's files. Call it once.
func (c *Cluster) Close() error {
	c.cancel()
	c.control.EndStreams()
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	api.Stop(ctx, c.grpc)
	c.loops.Wait()
	c.server.remove(c.caHash(), c.listener)
	c.endpoints.watcher.Stop()
	return errors.Join(c.control.Stop(), os.RemoveAll(c.dir))
}

// SetConfig sets the config that the nodes should serve. It never blocks, and skips configs that are superseded before
// their turn. It does nothing if the digest is unchanged.
func (c *Cluster) SetConfig(config Config) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.desired == nil || c.desired.Digest != config.Digest {
		c.desired = &config
		c.status = c.currentStatus()
		c.wakePublisher()
	}
}

func (c *Cluster) wakePublisher() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// publishLoop publishes the desired config whenever it changes.
func (c *Cluster) publishLoop(ctx context.Context) {
	accept := sync.OnceFunc(func() { c.server.add(c.caHash(), c.listener) })
	var last *Config
	var err error
	var retry <-chan time.Time
	for {
		select {
		case <-c.wake:
		case <-retry:
			last = nil
		case <-ctx.Done():
			return
		}
		if state, _ := c.nodeState(); err == nil && (state == Serving || state == NoNodes) {
			c.endpoints.prune()
		}
		c.mu.Lock()
		next := c.desired
		c.mu.Unlock()
		if next == last {
			continue
		}
		last, retry = next, nil
		err = c.publish(ctx, next)
		switch {
		case ctx.Err() != nil:
			return
		case err == nil:
			accept()
		case errors.Is(err, errInvalidConfig):
			c.logger.Error("cannot publish the config", "error", err)
		default:
			c.logger.Error("cannot publish the config; retrying", "error", err)
			retry = time.After(retryInterval)
		}
		c.update(func() { c.attempted, c.failure = next, err })
	}
}

func (c *Cluster) publish(ctx context.Context, config *Config) error {
	if config.Err != nil {
		return fmt.Errorf("%w: %w", errInvalidConfig, config.Err)
	}
	if err := c.endpoints.add(ctx, config.Resources); err != nil {
		return err
	}
	return c.control.Rollouts.Publish(ctx, "kubernetes", config.Text, config.Resources)
}

// followLoop passes on changes of the endpoints and the nodes. It is separate from publishLoop so that a large config does
// not delay the removal of an endpoint.
func (c *Cluster) followLoop(ctx context.Context) {
	nodesChanged, stop := c.control.Fleet().Watch()
	defer stop()
	reconnected := time.After(nodes.ReconnectTime)
	for {
		select {
		case <-c.endpoints.watcher.Changed():
			c.endpoints.send()
		case <-nodesChanged:
			c.sendSeeds()
			c.update(func() {})
		case <-reconnected:
			c.update(func() { c.reconnecting = false })
		case <-ctx.Done():
			return
		}
	}
}

// sendSeeds introduces the nodes to each other.
func (c *Cluster) sendSeeds() {
	var seeds []string
	for _, n := range c.control.Fleet().Nodes() {
		if address := n.Status.GetGossipAddress(); n.Connected && address != "" && len(seeds) < maxSeeds {
			seeds = append(seeds, address)
		}
	}
	c.control.Fleet().SetGossipSeeds(seeds)
}
