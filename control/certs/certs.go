// Package certs manages the certificates that nodes serve, and the DNS records that point to the nodes.
//
// [Issuer] obtains and renews certificates with packages acme and localca, [Inventory] lists all
// certificates and reports expiring ones, and [DNSPublisher] maintains the records of server.dns
// with package dnsrecords. The cluster's internal CA is in control/access.
package certs

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// Options are shared by all types in the package.
type Options struct {
	Store     *store.Store
	Fleet     *fleet.Fleet
	Presence  *nodes.Presence
	Revisions *apply.Revisions
	Journal   *journal.Journal
	// Members returns the gossip members. It is nil if gossip is disabled.
	Members func() []replication.Member
	// Standby reports whether this is a restored cluster that must not change DNS or order certificates.
	Standby func() bool
	// DNSHook runs the --dns-hook program. It is nil if unset.
	DNSHook dnsrecords.Provider
	// Cloudflare is the client that all Cloudflare providers share.
	Cloudflare *dnsrecords.CloudflareAPI
	// Version is sent to CAs in the User-Agent header.
	Version string
	Logger  *slog.Logger
	Now     func() time.Time
}

// inCharge reports whether this control node may change DNS records and order certificates.
func (o Options) inCharge() bool { return o.Store.IsLeader() && !o.Standby() }

// dnsProviders holds the constructor of each DNS provider, by config key.
var dnsProviders = map[string]func(Options, model.DNSProvider) (dnsrecords.Provider, error){
	"hook": func(o Options, _ model.DNSProvider) (dnsrecords.Provider, error) {
		if o.DNSHook == nil {
			return nil, errors.New("the DNS provider setting hook: true requires --dns-hook on every control node")
		}
		return o.DNSHook, nil
	},
	"cloudflare": func(o Options, p model.DNSProvider) (dnsrecords.Provider, error) {
		token, err := config.ParseAPIToken(o.Revisions.Secret(p.SecretSHA256))
		if err != nil {
			return nil, fmt.Errorf("stored token_file for Cloudflare %w", err)
		}
		return o.Cloudflare.Provider(token), nil
	},
	"rfc2136": func(o Options, p model.DNSProvider) (dnsrecords.Provider, error) {
		key, err := config.ParseTSIGKey(o.Revisions.Secret(p.SecretSHA256))
		if err != nil {
			return nil, fmt.Errorf("stored TSIG key for %s %w", p.Server, err)
		}
		return &dnsrecords.Update{Server: p.Server, Zone: p.Zone, Key: p.Key, Secret: key.Secret, Algorithm: p.Algorithm}, nil
	},
}

// dnsProvider returns the provider that a config section selects.
func (o Options) dnsProvider(p model.DNSProvider) (dnsrecords.Provider, error) {
	if construct := dnsProviders[p.Name]; construct != nil {
		return construct(o, p)
	}
	return nil, errors.New("this control node does not support the configured DNS provider: upgrade it")
}
