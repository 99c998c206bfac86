// Package control assembles a control node: the process that stores a cluster's config and applies it to the nodes. It opens
// the data directory, creates or joins a cluster, connects the parts and runs their loops. It also restores backups, which
// involves most parts.
//
// The parts are in the subpackages deploy, access, nodes, replication, certs, status and store. None of them opens a socket:
// control/api and control/web do. The caller runs gossip and passes in its members.
//
// Call [New] and [Control.Start], use the parts from any goroutine, then call [Control.Stop].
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
	"github.com/pyserve/pyserve/control/status"

	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/certs"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/deploy"
	"github.com/pyserve/pyserve/control/deploy/waves"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// Files that the first start creates in the data directory.
const (
	AdminFile        = access.AdminFile
	JoinTokenFile    = access.JoinTokenFile
	ControlTokenFile = access.ControlTokenFile
)

// Member is a node or control node as gossip sees it.
type Member = replication.Member

// Document is a config file with the files that it references.
type Document = deploy.Document

// Options configure a [Control].
type Options struct {
	// DataDir holds all durable state. Required; created if it does not exist.
	DataDir string
	// Name is unique among the controls. Required.
	Name string
	// Endpoint is the host:port that nodes and operators dial. Required.
	Endpoint string
	// Members returns the nodes that are members of gossip; nil: gossip does not run.
	Members func() []Member
	// Controls returns the other controls that are members of gossip; nil: gossip does not run.
	Controls func() []Member
	// Replication makes this control one of several.
	Replication Replication
	// PresharedToken returns the token of this kind that the user has chosen for the first start; nil, or a nil token: control
	// creates one. It is called at every start, since the file may be gone later.
	PresharedToken func(identity.TokenKind) (*preshared.Token, error)
	// GossipAddress returns the address at which others join this control's gossip; nil or "": there is none.
	GossipAddress func() string
	// GossipKeys sets the keys of this control's gossip; the first one encrypts. It is called before gossip starts and
	// after each change. After an error the keys are not used, and the call is repeated. nil: gossip does not run.
	GossipKeys func(keys [][]byte) error
	// DNSHook changes DNS records; nil: there is no program for it.
	DNSHook *dnsrecords.Hook
	// GossipIssuers sets the keys that verify the vouchers of gossip's members, and the voucher of this control, after each change.
	// After an error they are not used, and the call is repeated. nil: gossip does not run.
	GossipIssuers func(issuers [][]byte, voucher []byte) error
	// Version is the version that operators see.
	Version string
	// ForgetAfter is when a node that is gone leaves the status and no longer counts. 0: an hour.
	ForgetAfter time.Duration
	// Logger is required.
	Logger *slog.Logger
	// Now is the clock; nil: time.Now.
	Now func() time.Time

	instance string // identifies this process to other controls; New sets it
	// prepareWaves edits the options of the wave runner. Only tests set it.
	prepareWaves func(*Control, *waves.Options)
	// beforeWrite is [store.Options.BeforeWrite]. Only tests set it.
	beforeWrite func() error
}

func (o Options) validate() error {
	switch {
	case o.DataDir == "":
		return errors.New("--data-dir must not be empty")
	case o.Name == "":
		return errors.New("--name must not be empty")
	}
	if _, _, err := net.SplitHostPort(o.Endpoint); err != nil {
		return fmt.Errorf("--listen and --advertise make %q, which is not host:port: %w", o.Endpoint, err)
	}
	return nil
}

// Control is a control with its parts. Start sets the exported fields; their methods are safe for concurrent use until
// Stop.
type Control struct {
	Rollouts  *deploy.Rollouts  // apply, rollback
	Waves     *waves.Runner     // rollouts in waves
	Revisions *deploy.Revisions // history, documents, diff
	Backups   *Backups

	Nodes        *nodes.Registry      // enrolment, streams, revocation
	Drains       *nodes.Drains        // drain, undrain
	OutOfService *deploy.OutOfService // backends and routes that operators have taken out of service
	Issued       *nodes.Delivery      // sends ACME certificates, challenges, drains and maintenance to nodes
	Certificates *certs.Inventory     // lists the served certificates
	Issuer       *certs.Issuer        // obtains and renews ACME certificates
	Queries      *status.Queries      // explain, counters
	Status       *status.Status       // of nodes, controls and backends
	Backends     *status.Backends
	Commands     nodes.Commands

	Leadership *replication.Leadership // which control leads
	Replicas   *replication.Replicas   // streams between the controls
	Membership *replication.Membership // controls join and are removed

	Tokens      *access.Tokens
	Contexts    *access.Contexts    // certificates of users
	CARotation  *access.CARotation  // rotation of the certificate authority
	GossipKeys  *access.GossipKeys  // rotation of the gossip key
	ReleaseKeys *access.ReleaseKeys // rotation of the key that signs revisions and vouchers
	SealKeys    *access.SealKeys    // rotation of the key that encrypts the store
	Audit       *access.AuditTrail
	Journal     *journal.Journal // recent events that this control has seen

	options Options
	ca      *identity.CA
	store   *store.Store
	fleet   *fleet.Fleet

	activator    *deploy.Activator
	admin        *access.AdminContext
	announcer    *replication.Announcer
	epochs       *deploy.Epochs
	presence     *nodes.Presence
	dnsPublisher *certs.DNSPublisher
	rolloutLock  *replication.Lock

	stopLoops context.CancelFunc
	loops     sync.WaitGroup
}

// journalSize is how many events the journal keeps: some hours of a normal day, in at most 2 MB.
const journalSize = 1000

// New checks the options. It opens nothing.
func New(o Options) (*Control, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	o.instance = rand.Text()
	if o.ForgetAfter == 0 {
		o.ForgetAfter = time.Hour
	}
	return &Control{options: o, Journal: journal.New(journalSize, o.Now)}, nil
}

// Start opens the data directory and starts the loops. After an error nothing is open.
func (c *Control) Start(ctx context.Context) (err error) {
	o, started := c.options, c.options.Now()
	if err := os.MkdirAll(o.DataDir, 0o700); err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	if err := bundle.Restrict(o.Logger, o.DataDir, "identity", "store", AdminFile, JoinTokenFile, ControlTokenFile); err != nil {
		return fmt.Errorf("others can read secret files in --data-dir: %w", err)
	}
	if err := c.openStore(ctx); err != nil {
		return err
	}
	host, _, _ := net.SplitHostPort(o.Endpoint) // was checked
	c.fleet = fleet.New(fleet.Options{Logger: o.Logger, Now: o.Now, Welcome: c.welcome, Journal: c.Journal, CommandVersion: c.store.Replica.CommandVersion(), Replaceable: c.replaceable, Host: host})
	c.assemble(started)
	changed := c.store.Changed()
	if err := errors.Join(c.CARotation.Apply(), c.GossipKeys.Apply(), c.ReleaseKeys.Apply()); err != nil {
		return errors.Join(err, c.store.Close())
	}
	c.activator.FollowStore()
	c.Waves.FollowStore()
	c.Issued.FollowStore()
	loops, stop := context.WithCancel(context.Background())
	c.stopLoops = stop
	c.loops.Go(func() { c.followStore(loops, changed) })
	c.loops.Go(func() { c.Revisions.CheckRestrictions(o.Logger) })
	c.loops.Go(func() { c.Replicas.RunLeader(loops) })
	c.loops.Go(func() { c.Waves.Run(loops) })
	c.loops.Go(func() { c.Nodes.RunDepartures(loops) })
	c.loops.Go(func() { c.Nodes.RunAbsences(loops) })
	c.loops.Go(func() { c.GossipKeys.Run(loops) })
	c.loops.Go(func() { c.ReleaseKeys.Run(loops) })
	c.loops.Go(func() { c.SealKeys.Run(loops) })
	c.loops.Go(func() { c.dnsPublisher.Run(loops) })
	c.loops.Go(func() { c.Certificates.Run(loops) })
	c.loops.Go(func() { c.Issuer.Run(loops) })
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Stop())
		}
	}()
	if o.Replication.Peers != nil {
		c.loops.Go(func() { c.Replicas.FollowLeader(loops) })
		c.loops.Go(func() { c.announcer.Run(loops) })
	}
	if err := c.prepareDataDir(ctx); err != nil {
		return err
	}
	if o.Replication.Bootstrap != nil {
		c.loops.Go(func() { c.settle(loops) })
	}
	return nil
}

// retryInterval is how often FollowStore repeats what failed or needs a leader. A new leader is not always a change of
// the store.
const retryInterval = time.Second

// FollowStore updates the fleet, the sessions and the files of the data directory after each change of the store,
// whichever control made it.
func (c *Control) followStore(ctx context.Context, changed <-chan struct{}) {
	var endpoints, seeds []string
	revoked := c.Contexts.RevokedUntil(access.AdminName)
	ticker := time.NewTicker(retryInterval)
	defer ticker.Stop()
	for {
		c.Tokens.EnsurePendingFiles(ctx)
		c.admin.Register(ctx)
		c.GossipKeys.ApplyOrLog()
		c.ReleaseKeys.ApplyOrLog()
		if now := c.Leadership.Endpoints(); !slices.Equal(endpoints, now) {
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
			c.activator.FollowStore()
			c.Waves.FollowStore()
			c.Issued.FollowStore()
			c.Nodes.EndRevokedStreams()
			c.Nodes.DropUnregistered()
			c.Contexts.EndRevokedCalls()
			if now := c.Contexts.RevokedUntil(access.AdminName); !now.Equal(revoked) {
				revoked = now
				if err := c.admin.Ensure(); err != nil {
					c.options.Logger.Error("cannot replace the revoked admin context; the next start tries again", "error", err)
				}
			}
			if err := c.CARotation.Apply(); err != nil {
				c.options.Logger.Error("cannot apply the cluster's certificate authorities; trying again at the next change", "error", err)
			}
		case <-ticker.C:
			c.Audit.SummarizeRefusals(ctx)
			c.Nodes.EndStreamsIfStalled()
			c.epochs.FixFutureEpoch(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// HandOver makes another control the leader, before this one stops.
func (c *Control) HandOver(ctx context.Context) error { return c.store.Replica.TransferLeadership(ctx) }

// redirectTimeout bounds how long EndStreams sends the nodes to other controls. Then their streams end without a
// redirect.
const redirectTimeout = time.Second

// EndStreams redirects the nodes to other controls, if there are any, ends their streams and accepts no new ones. Call
// it before the graceful stop of the server, which waits for every stream.
func (c *Control) EndStreams() {
	if len(c.Leadership.Endpoints()) > 1 {
		ctx, cancel := context.WithTimeout(context.Background(), redirectTimeout)
		defer cancel()
		c.fleet.Redirect(ctx)
	}
	c.fleet.Close()
}

// StreamsEnded returns a channel that is closed by EndStreams and Stop. Calls that only watch must end then too.
func (c *Control) StreamsEnded() <-chan struct{} { return c.fleet.Closed() }

// Stop ends all streams and closes the store. Call it once, after a successful Start.
func (c *Control) Stop() error {
	c.stopLoops()
	c.loops.Wait()
	c.fleet.Close()
	return c.store.Close()
}

// Now returns the time of this control's clock.
func (c *Control) Now() time.Time { return c.options.Now() }

// ServerTLS returns the configuration of the server for nodes and operators.
func (c *Control) ServerTLS() (*tls.Config, error) { return c.ca.ServerTLS(c.options.Name) }

// PeerTLS returns the client configuration for connections to other controls.
func (c *Control) PeerTLS() (*tls.Config, error) {
	_, client, err := c.ca.PeerTLS(c.options.Name)
	return client, err
}

// Peer returns the identity at the other end of a connection. It fails with [identity.ErrAnonymous] if the peer has no
// certificate.
func (c *Control) Peer(state tls.ConnectionState) (identity.Peer, error) {
	return c.ca.PeerOf(state)
}

// CAHash returns the hash of the certificate authority, as it is in tokens.
func (c *Control) CAHash() [32]byte { return c.ca.Hash() }

// Name returns the name of this control.
func (c *Control) Name() string { return c.options.Name }

// replaceableAfter is how long a node must be gone before a process with a copy of its identity may replace it. It exceeds the
// time of a reboot, during which the copy would otherwise take over.
const replaceableAfter = 10 * time.Minute

// replaceable reports whether a node has been gone for longer than replaceableAfter.
func (c *Control) replaceable(name string) bool {
	node, ok := c.store.Node(name)
	return ok && !node.DisconnectedSince.IsZero() && c.options.Now().Sub(node.DisconnectedSince) > replaceableAfter
}

// Collector returns the metrics of this control node.
func (c *Control) Collector() prometheus.Collector { return c.Status.Collector() }
