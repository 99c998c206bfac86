// Package control assembles a control node, the process that stores a cluster's config and deploys it to the
// nodes. It opens the data directory, creates or joins a cluster, wires the components together and runs
// their loops. It also restores backups, which involves most components.
//
// The components are in the subpackages deploy, access, teams, nodes, discovery, sites, certs, replication,
// status, problems, traffic, journal and store. Package api exposes them over gRPC. The caller runs gossip and
// supplies the member lists.
//
// Call [New] and [Control.Start], use the components from any goroutine, then call [Control.Stop].
package control

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/status"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/certs"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/deploy"
	"github.com/pyserve/pyserve/control/discovery"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/problems"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/sites"
	"github.com/pyserve/pyserve/control/standby"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/traffic"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// Files created in the data directory at the first start.
const (
	AdminFile        = access.AdminFile
	JoinTokenFile    = access.JoinTokenFile
	ControlTokenFile = access.ControlTokenFile
)

// Member is a gossip member, either a node or a control node.
type Member = replication.Member

// Document is a config file and the files it references.
type Document = apply.Document

// Options configure a [Control].
type Options struct {
	// DataDir holds all durable state. Required; created if it does not exist.
	DataDir string
	// Name must be unique among the control nodes. Required.
	Name string
	// ClusterName is the optional initial name for an unnamed cluster.
	ClusterName string
	// Endpoint is the host:port that nodes and operators dial. Required.
	Endpoint string
	// Addresses holds the process's other listen addresses. Teams cannot use them as backends.
	Addresses []string
	// Members returns the nodes in the gossip member list. It is nil if gossip is disabled.
	Members func() []Member
	// Controls returns the other control nodes in the gossip member list. It is nil if gossip is disabled.
	Controls func() []Member
	// Replication configures a cluster with several control nodes.
	Replication Replication
	// Managed, if non-nil, makes the caller the source of the config and the endpoints. Members is then ignored.
	Managed *Managed
	// PresharedToken, if non-nil, returns the pre-shared token of the given kind for the first start. If
	// there is no such token, one is generated. It is called at every start, even though the token file may
	// no longer exist.
	PresharedToken func(identity.TokenKind) (*preshared.Token, error)
	// GossipAddress, if non-nil, returns this control node's gossip address, or "".
	GossipAddress func() string
	// GossipKeys, if non-nil, installs the gossip keys; the first is used for encryption. It is called before
	// gossip starts and after each change. An error means that the keys were not installed, and the call is
	// retried.
	GossipKeys func(keys [][]byte) error
	// DNSHook is an optional program that updates DNS records.
	DNSHook *dnsrecords.Hook
	// GossipIssuers, if non-nil, installs the voucher verification keys and this control node's voucher after
	// each change. An error means that they were not installed, and the call is retried.
	GossipIssuers func(issuers [][]byte, voucher []byte) error
	// Consul and Kubernetes are the service discovery sources. A config that requires a nil source is rejected.
	Consul, Kubernetes discovery.EndpointSource
	// Version is the version shown to operators.
	Version string
	// ForgetAfter is the time after which a disconnected node is dropped from the status. Zero means one
	// hour.
	ForgetAfter time.Duration
	// MaxSiteBytes limits the disk space used by uploaded sites. Zero means [sites.DefaultMaxBytes].
	MaxSiteBytes int64
	// Dial connects to the addresses in DNS records after a restore. If nil, [dialer.Dial] is used.
	Dial dialer.Func
	// Logger is required.
	Logger *slog.Logger
	// Now is the clock. If nil, time.Now is used.
	Now func() time.Time

	instance string // identifies this process to other control nodes; set by New
	// prepareWaves is a test hook that edits the wave runner's options.
	prepareWaves func(*Control, *waves.Options)
	// beforeWrite is a test hook; see [store.Options.BeforeWrite].
	beforeWrite func() error
}

func (o Options) validate() error {
	switch {
	case o.DataDir == "":
		return errors.New("--data-dir must not be empty")
	case o.Name == "":
		return errors.New("--name must not be empty")
	}
	if err := model.CheckClusterName(o.ClusterName); err != nil && o.ClusterName != "" {
		return fmt.Errorf("--cluster-name: %w", err)
	}
	if _, _, err := net.SplitHostPort(o.Endpoint); err != nil {
		return fmt.Errorf("address %q from --listen and --advertise is not host:port: %w", o.Endpoint, err)
	}
	return nil
}

// Control is a control node. Start sets the exported fields, which are safe for concurrent use until Stop.
type Control struct {
	Rollouts  *apply.Rollouts  // apply, rollback
	Waves     *waves.Runner    // wave rollouts
	Revisions *apply.Revisions // history, config files, diff
	Backups   *Backups
	Standby   *standby.Standby // whether a restored cluster is in charge
	Sites     *sites.Manager   // uploaded site files

	ClusterName *apply.ClusterName
	Teams       *apply.Teams

	Nodes        *nodes.Registry     // enrollment, streams, revocation
	Drains       *nodes.Drains       // drain, undrain
	OutOfService *apply.OutOfService // backend drains and route maintenance
	Purges       *apply.Purges
	Issued       *nodes.Delivery  // sends ACME certificates, challenges, drains and maintenance to nodes
	Catalog      *catalog.Catalog // services and discovered endpoints
	Deploys      *deploy.Deploys
	Certificates *certs.Inventory // lists the served certificates
	Issuer       *certs.Issuer    // obtains and renews ACME certificates
	Queries      *status.Queries  // explain, counters
	Status       *status.Status   // node and control node status
	Backends     *status.Backends
	Commands     nodes.Commands
	Traffic      *traffic.Poller // rates and their history; see Observe

	Leadership *replication.Leadership // leader state
	Replicas   *replication.Replicas   // streams between control nodes
	Membership *replication.Membership // control node joins and removals

	Tokens      *access.Tokens
	Contexts    *access.Contexts // user certificates
	CARotation  *access.CARotation
	GossipKeys  *access.GossipKeys
	ReleaseKeys *access.ReleaseKeys
	SealKeys    *access.SealKeys
	Audit       *access.AuditTrail
	Journal     *journal.Journal // recent events seen by this control node

	options Options
	ca      *identity.CA
	store   *store.Store
	fleet   *fleet.Fleet

	activator    *apply.Activator
	admin        *access.AdminContext
	announcer    *replication.Announcer
	epochs       *apply.Epochs
	presence     *nodes.Presence
	dnsPublisher *certs.DNSPublisher
	rolloutLock  *replication.Lock
	monitor      problems.Monitor

	stopLoops context.CancelFunc
	loops     sync.WaitGroup
}

// journalSize is the number of events retained: several hours of normal operation, in at most 2 MB.
const journalSize = 1000

// New validates the options and returns a Control. It performs no I/O.
func New(o Options) (*Control, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Dial == nil {
		o.Dial = dialer.Dial
	}
	o.instance = rand.Text()
	if o.ForgetAfter == 0 {
		o.ForgetAfter = time.Hour
	}
	c := &Control{options: o, Journal: journal.New(journalSize, o.Now)}
	if o.Managed != nil {
		c.options.Members = c.reportedMembers
	}
	return c, nil
}

// Start opens the data directory and starts the background loops. On error, nothing is left open.
func (c *Control) Start(ctx context.Context) (err error) {
	o, started := c.options, c.options.Now()
	if err := os.MkdirAll(o.DataDir, 0o700); err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	if err := bundle.Restrict(o.Logger, o.DataDir, "identity", "store", AdminFile, JoinTokenFile, ControlTokenFile); err != nil {
		return fmt.Errorf("secret files in --data-dir are readable by other users: %w", err)
	}
	if err := c.openStore(ctx); err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(o.Endpoint) // validated by New
	c.fleet = fleet.New(fleet.Options{
		Logger: o.Logger, Now: o.Now, Welcome: c.welcome, Journal: c.Journal,
		CommandVersion: c.store.Replica.CommandVersion(), Replaceable: c.replaceable, Host: host, Relayed: o.Managed != nil,
		Sites: func() *sitev1.SiteReport { return c.Sites.Report() }, DiskError: c.store.Replica.DiskError,
	})
	c.assemble(started)
	if m := o.Managed; m != nil { // first, because nodes remove the entries that the store lacks
		if err := c.store.PutEntry(ctx, model.SessionKeyEntry, m.SessionKey, c.store.Entry(model.SessionKeyEntry)); err != nil {
			return errors.Join(err, c.store.Close())
		}
	}
	changed := c.store.Changed()
	if err := errors.Join(c.CARotation.Apply(), c.GossipKeys.Apply(), c.ReleaseKeys.Apply()); err != nil {
		return errors.Join(err, c.store.Close())
	}
	c.followCatalog()
	c.activator.FollowStore()
	c.Waves.FollowStore()
	c.Issued.FollowStore()
	loops, stop := context.WithCancel(context.Background())
	c.stopLoops = stop
	c.loops.Go(func() { c.followStore(loops, changed) })
	c.loops.Go(func() { c.Revisions.CheckRestrictions(o.Logger) })
	c.loops.Go(func() { c.Replicas.RunLeader(loops) })
	c.loops.Go(func() { c.Waves.Run(loops) })
	c.loops.Go(func() { c.Rollouts.Watches.Run(loops) })
	c.loops.Go(func() { c.Sites.Run(loops) })
	c.loops.Go(func() { c.Rollouts.RenewSites(loops) })
	c.loops.Go(func() { c.Nodes.RunDepartures(loops) })
	c.loops.Go(func() { c.Nodes.RunAbsences(loops) })
	c.loops.Go(func() { c.GossipKeys.Run(loops) })
	c.loops.Go(func() { c.ReleaseKeys.Run(loops) })
	c.loops.Go(func() { c.SealKeys.Run(loops) })
	c.loops.Go(func() { c.Standby.Run(loops) })
	c.loops.Go(func() { c.dnsPublisher.Run(loops) })
	c.loops.Go(func() { c.Certificates.Run(loops) })
	c.loops.Go(func() { c.Issuer.Run(loops) })
	if o.Managed == nil {
		c.loops.Go(func() { c.Catalog.Run(loops) })
		c.loops.Go(func() { c.Deploys.Run(loops) })
		c.loops.Go(func() { c.Rollouts.Watches.RunUse(loops) })
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Stop())
		}
	}()
	if o.Replication.Peers != nil {
		c.loops.Go(func() { c.Replicas.FollowLeader(loops) })
		c.loops.Go(func() { c.announcer.Run(loops) })
		c.loops.Go(func() { c.Membership.RunReplacements(loops) })
	}
	if err := c.prepareDataDir(ctx); err != nil {
		return err
	}
	if o.Replication.Bootstrap != nil {
		c.loops.Go(func() { c.settle(loops) })
	}
	return nil
}

// retryInterval is the interval at which followStore retries work that failed or needs a leader. A leader
// change is not always signaled as a store change.
const retryInterval = time.Second

// followStore updates the fleet, the sessions and the data directory's files after each store change,
// regardless of which control node made it.
func (c *Control) followStore(ctx context.Context, changed <-chan struct{}) {
	var endpoints, seeds []string
	revoked := c.Contexts.RevokedUntil(access.AdminName)
	ticker := time.NewTicker(retryInterval)
	defer ticker.Stop()
	for {
		c.Tokens.EnsurePendingFiles(ctx)
		c.admin.Register(ctx)
		c.ClusterName.StoreInitial(ctx)
		c.GossipKeys.ApplyOrLog()
		c.ReleaseKeys.ApplyOrLog()
		c.followCatalog() // re-signs the endpoint lists after a release key change
		if now := c.advertised(); !slices.Equal(endpoints, now) {
			endpoints = now
			c.fleet.SetControls(now)
			c.admin.SetEndpoints(now)
		}
		if now := c.Leadership.GossipSeeds(); c.options.Replication.Seeds != nil && !slices.Equal(seeds, now) {
			seeds = now
			c.options.Replication.Seeds(now)
		}
		select {
		case <-changed:
			changed = c.store.Changed()
			c.followCatalog()
			c.activator.FollowStore()
			c.Waves.FollowStore()
			c.Issued.FollowStore()
			c.Nodes.EndRevokedStreams()
			c.Nodes.DropUnregistered()
			c.Contexts.EndRevokedCalls()
			if now := c.Contexts.RevokedUntil(access.AdminName); !now.Equal(revoked) {
				revoked = now
				if err := c.admin.Ensure(); err != nil {
					c.options.Logger.Error("cannot replace the revoked admin context; retrying at the next start", "error", err)
				}
			}
			if err := c.CARotation.Apply(); err != nil {
				c.options.Logger.Error("cannot apply the cluster CAs; retrying at the next change", "error", err)
			}
		case <-ticker.C:
			c.Audit.SummarizeRefusals(ctx)
			c.Nodes.ReleaseNodes()
			c.epochs.FixFutureEpoch(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// HandOver transfers leadership to another control node before shutdown.
func (c *Control) HandOver(ctx context.Context) error { return c.store.Replica.TransferLeadership(ctx) }

// redirectTimeout bounds the time EndStreams spends redirecting nodes. Remaining streams are closed without a
// redirect.
const redirectTimeout = time.Second

// EndStreams redirects the nodes to other control nodes, if any, closes their streams and rejects new
// streams. Call it before gracefully stopping the server, which waits for all streams.
func (c *Control) EndStreams() {
	if len(c.Leadership.Endpoints()) > 1 {
		ctx, cancel := context.WithTimeout(context.Background(), redirectTimeout)
		defer cancel()
		c.fleet.Redirect(ctx)
	}
	c.fleet.Close()
}

// StreamsEnded returns a channel that is closed by EndStreams or Stop. Watch calls must return once it is
// closed.
func (c *Control) StreamsEnded() <-chan struct{} { return c.fleet.Closed() }

// Stop closes all streams and the store. Call it once, after a successful Start.
func (c *Control) Stop() error {
	c.stopLoops()
	c.loops.Wait()
	c.fleet.Close()
	return c.store.Close()
}

// Now returns the current time according to [Options.Now].
func (c *Control) Now() time.Time { return c.options.Now() }

// ServerTLS returns the TLS config for the API server.
func (c *Control) ServerTLS() (*tls.Config, error) { return c.ca.ServerTLS(c.options.Name) }

// PeerTLS returns the client TLS config for connecting to other control nodes.
func (c *Control) PeerTLS() (*tls.Config, error) {
	_, client, err := c.ca.PeerTLS(c.options.Name)
	return client, err
}

// Peer returns the identity of a connection's peer, or [identity.ErrAnonymous] if it sent no certificate.
func (c *Control) Peer(state tls.ConnectionState) (identity.Peer, error) {
	return c.ca.PeerOf(state)
}

// CAHash returns the CA hash that tokens pin.
func (c *Control) CAHash() [32]byte { return c.ca.Hash() }

// Name returns the control node's name.
func (c *Control) Name() string { return c.options.Name }

// replaceableAfter is how long a node must be disconnected before a process with a copy of its identity may
// replace it. The period is longer than a reboot, so that the copy cannot take over while the node restarts.
const replaceableAfter = 10 * time.Minute

// replaceable reports whether a node has been disconnected for longer than replaceableAfter.
func (c *Control) replaceable(name string) bool {
	node, ok := c.store.Node(name)
	return ok && !node.DisconnectedSince.IsZero() && c.options.Now().Sub(node.DisconnectedSince) > replaceableAfter
}

// Collector returns the control node's metrics collector.
func (c *Control) Collector() prometheus.Collector { return c.Status.Collector() }
