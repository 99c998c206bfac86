package control

import (
	"context"
	"crypto/tls"
	"net/http"
	"path/filepath"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/certs"
	"github.com/pyserve/pyserve/control/certs/acme"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/deploy"
	"github.com/pyserve/pyserve/control/discovery"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/sites"
	"github.com/pyserve/pyserve/control/standby"
	"github.com/pyserve/pyserve/control/status"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/traffic"
)

// assemble creates the components in dependency order. The store, identity and fleet are already open.
func (c *Control) assemble(started time.Time) {
	o := c.options

	ro := c.replicationOptions(c.store)
	ro.Fleet = c.fleet
	ro.Journal = c.Journal
	c.Leadership = replication.NewLeadership(ro)
	c.announcer = replication.NewAnnouncer(ro)
	c.rolloutLock = replication.NewLock(c.Leadership)
	c.Replicas = replication.NewReplicas(ro, c.Leadership, c.announcer)

	c.Standby = standby.New(standby.Options{
		Store: c.store, Peers: o.Replication.Peers, Endpoint: o.Endpoint, Dial: o.Dial, Logger: o.Logger,
		Unclaimed: func() ([]string, int, error) { return c.dnsPublisher.Unclaimed() },
	})

	no := nodes.Options{
		Store: c.store, Fleet: c.fleet, Leadership: c.Leadership, Journal: c.Journal, Members: o.Members,
		Admit: c.Standby.Admit, Started: started, ForgetAfter: o.ForgetAfter, Logger: o.Logger, Now: o.Now,
	}
	c.presence = nodes.NewPresence(no)
	c.Commands = nodes.NewCommands(no)
	ledger := traffic.NewLedger(nodes.TrafficSampler(no), o.Now)
	c.Traffic = traffic.NewPoller(ledger.Sample)
	c.Drains = nodes.NewDrains(no, c.presence)

	c.assembleDeploy(ledger)
	c.assembleAccess()
	c.assembleCerts()

	c.Teams = apply.NewTeams(apply.Options{Journal: c.Journal, Now: o.Now}, c.Rollouts,
		c.Contexts.RevokeTeam, teamServices{c.Catalog}, c.OutOfService)
	c.Nodes = nodes.NewRegistry(no, c.ca, c.presence, c.Tokens)
	c.Membership = replication.NewMembership(ro, c.ca, c.announcer, c.rolloutLock, c.presence, c.Tokens, c.SealKeys.CheckJoin)
	c.Backups = &Backups{
		store: c.store, ca: c.ca, leadership: c.Leadership, epochs: c.epochs, nodes: c.Nodes,
		outOfService: c.OutOfService, caRotation: c.CARotation, admin: c.admin, lock: c.rolloutLock,
		sites: c.Sites, dataDir: o.DataDir, logger: o.Logger, watchTeams: c.watchTeams, rollouts: c.Rollouts,
		standby: c.Standby,
	}
	c.Queries = status.NewQueries(c.fleet, c.Commands, c.Revisions, c.Waves.Tracker)
	c.Status = status.New(status.Options{
		Name: o.Name, Store: c.store, Fleet: c.fleet, Leadership: c.Leadership, Announcer: c.announcer, Presence: c.presence,
		Peers:     o.Replication.Peers,
		Revisions: c.Revisions, Waves: c.Waves, Members: o.Members, Controls: o.Controls,
		Notes: func() []string { return append(c.certNotes(), c.Catalog.Notes()...) }, StaleSources: c.Catalog.Stale,
		ClusterName: c.ClusterName.Get, Problems: c.monitor.Latest,
	})
}

// replicationOptions returns the options for package replication. It takes the store as an argument because this
// control node starts announcing itself before store.Open returns.
func (c *Control) replicationOptions(s *store.Store) replication.Options {
	o, r := c.options, c.options.Replication
	return replication.Options{
		Store: s, Name: o.Name, Version: o.Version, Instance: o.instance,
		Endpoint: o.Endpoint, RaftAddress: r.Address, GossipAddress: o.GossipAddress, Controls: o.Controls,
		Peers: r.Peers, JoinEndpoints: r.Endpoints, OnBroken: r.OnBroken, Logger: o.Logger, Now: o.Now,
	}
}

func (c *Control) assembleDeploy(ledger *traffic.Ledger) {
	o := c.options
	do := apply.Options{
		Store: c.store, Fleet: c.fleet, CA: c.ca, Leadership: c.Leadership, Lock: c.rolloutLock, Presence: c.presence,
		Name: o.Name, Ledger: ledger, Journal: c.Journal, Logger: o.Logger, Now: o.Now, Managed: o.Managed != nil,
	}
	c.ClusterName = apply.NewClusterName(do, o.ClusterName)
	do.ClusterName = c.ClusterName
	tracker := waves.NewTracker(c.store, c.fleet, c.ca, o.Logger)
	c.Sites = c.newSites(tracker)
	do.Sites = c.Sites
	do.TeamChecker = &apply.TeamChecker{
		Store: c.store, Fleet: c.fleet, OwnAddresses: c.ownAddresses, Staged: tracker.StagedBundle,
		Members: func() map[string][]string { return c.Catalog.ManualMembers() },
	}
	c.epochs = apply.NewEpochs(do)
	c.Revisions = apply.NewRevisions(do)
	c.Backends = status.NewBackends(c.store, c.fleet, c.Revisions, o.Replication.Peers, o.Logger)
	c.OutOfService = apply.NewOutOfService(do, c.Revisions, tracker, c.Backends.List)
	c.Purges = apply.NewPurges(c.OutOfService)
	c.activator = apply.NewActivator(do, o.Name, c.Revisions, c.epochs, c.OutOfService, tracker)
	wo := waves.Options{
		Name: o.Name, Leadership: c.Leadership, Presence: c.presence, Epochs: c.epochs, Activator: c.activator,
		Journal: c.Journal, Members: o.Members, Samples: c.Commands.RecentSamples, Now: o.Now,
	}
	if o.prepareWaves != nil {
		o.prepareWaves(c, &wo)
	}
	c.Waves = waves.NewRunner(tracker, wo)
	c.assembleCatalog(tracker, ledger)
	do.PrepareEndpoints, do.Backends = c.Catalog.Prepare, c.Backends.List
	do.DeployedRoutes = c.Deploys.ChangedRoutes
	do.MovedToLocalCA = func(next *model.Resources) []string { return c.Issuer.MovedToLocalCA(next) }
	do.PrepareCertificates = func(ctx context.Context, next *model.Resources, team string,
		dryRun bool) ([]string, error) {
		warnings, err := c.Issuer.PrepareLocal(ctx, next, team, dryRun)
		return append(warnings, c.Issuer.LapseWarnings(next, team)...), err
	}
	c.Rollouts = apply.NewRollouts(do, c.activator, c.Waves)
	c.Deploys.Assertions = c.Rollouts.Assertions
}

func (c *Control) assembleCatalog(tracker *waves.Tracker, ledger *traffic.Ledger) {
	o := c.options
	c.Catalog = catalog.New(catalog.Options{
		Store: c.store, Fleet: c.fleet, Presence: c.presence, CA: c.ca, Journal: c.Journal, Logger: o.Logger, Now: o.Now,
		Sources:   discovery.Sources{Consul: o.Consul, Kubernetes: o.Kubernetes},
		Active:    func() (*model.Resources, error) { return c.Revisions.Resources(c.store.Active()) },
		Candidate: tracker.StagedBundle,
	})
	c.Deploys = &deploy.Deploys{
		Catalog: c.Catalog, Ledger: ledger, Purge: c.Purges.Purge, Maintenance: c.OutOfService.InMaintenance,
	}
}

func (c *Control) newSites(tracker *waves.Tracker) *sites.Manager {
	o := c.options
	peers, _ := o.Replication.Peers.(sites.Peers)
	return sites.New(sites.Options{
		Name: o.Name, Dir: filepath.Join(o.DataDir, "sites"), MaxBytes: o.MaxSiteBytes, Store: c.store, Peers: peers,
		Staged: tracker.StagedBundle, Logger: o.Logger, Now: o.Now,
		Followers: c.fleet.Followers, Nodes: c.nodeAddresses,
		NodeTLS: func() (*tls.Config, error) { return c.ca.NodeClientTLS(o.Name) },
	})
}

// nodeAddresses returns the gossip addresses of the running nodes by name.
func (c *Control) nodeAddresses() map[string]string {
	addresses := map[string]string{}
	if c.options.Members != nil {
		for _, m := range c.options.Members() {
			if m.State == "alive" {
				addresses[m.Name] = m.Address
			}
		}
	}
	return addresses
}

func (c *Control) assembleAccess() {
	o := c.options
	ao := access.Options{
		DataDir: o.DataDir, Name: o.Name, Store: c.store, Fleet: c.fleet, CA: c.ca, Leadership: c.Leadership,
		Lock: c.rolloutLock, Presence: c.presence, Journal: c.Journal,
		PresharedToken: o.PresharedToken, FirstStart: func() bool { return hasMarker(o, firstStartFile) },
		IsCopy:     func() bool { return c.Standby.CopyReason() != "" },
		GossipKeys: o.GossipKeys, GossipIssuers: o.GossipIssuers, Logger: o.Logger, Now: o.Now,
	}
	c.Tokens = access.NewTokens(ao)
	c.Contexts = access.NewContexts(ao)
	c.admin = access.NewAdminContext(ao, c.Contexts)
	c.Audit = access.NewAuditTrail(ao)
	c.CARotation = access.NewCARotation(ao, c.Tokens, c.admin)
	c.GossipKeys = access.NewGossipKeys(ao)
	c.ReleaseKeys = access.NewReleaseKeys(ao, c.epochs)
	c.SealKeys = access.NewSealKeys(ao)
}

func (c *Control) assembleCerts() {
	o := c.certsOptions()
	c.Issued = nodes.NewDelivery(c.store, c.fleet, c.presence,
		acme.CertificatePrefix, acme.ChallengePrefix, apply.DrainedPrefix, apply.MaintenancePrefix,
		apply.PurgePrefix,
		store.SessionPrefix)
	c.dnsPublisher = certs.NewDNSPublisher(o)
	c.Issuer = certs.NewIssuer(o, c.Issued, c.dnsPublisher)
	c.Certificates = certs.NewInventory(o, c.Issuer)
}

func (c *Control) certsOptions() certs.Options {
	o := c.options
	co := certs.Options{
		Store: c.store, Fleet: c.fleet, Presence: c.presence, Revisions: c.Revisions, Journal: c.Journal,
		Standby: c.Standby.Active, Members: o.Members, Version: o.Version, Logger: o.Logger, Now: o.Now,
		Cloudflare: dnsrecords.NewCloudflareAPI(http.DefaultTransport),
	}
	if o.DNSHook != nil { // a nil *Hook would be a non-nil Provider
		co.DNSHook = o.DNSHook
	}
	return co
}

// certNotes returns the status notes about DNS records and certificates.
func (c *Control) certNotes() (notes []string) {
	if problem := c.dnsPublisher.Problem(); problem != "" {
		notes = append(notes, "DNS: "+problem)
	}
	for _, note := range []string{c.Certificates.Note(), c.Issuer.Note(), c.Issuer.LapseNote()} {
		if note != "" {
			notes = append(notes, note)
		}
	}
	return notes
}
