package control

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/control/certs/acme"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/deploy"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/store"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Issuance gets and renews certificates while this control leads, for the names of the active revision.
type Issuance struct {
	store     *store.Store
	presence  *nodes.Presence
	revisions *deploy.Revisions
	provider  func(*resourcev1.DnsProvider) (dnsrecords.Provider, error)
	published func(name string) bool
	journal   *journal.Journal
	logger    *slog.Logger
	engine    *acme.Engine
	current   atomic.Pointer[revisionSettings]
}

// revisionSettings are the settings of a revision. To find the names takes as long as there are routes.
type revisionSettings struct {
	revision *store.Snapshot
	settings acme.Settings
}

func newIssuance(o Options, issued *Issued, i *Issuance) *Issuance {
	i.engine = acme.New(acme.Options{
		Store: entryStore{i.store}, Settings: i.settings, Changed: i.store.Changed, NodeAddresses: i.nodeAddresses, Published: i.published, Journal: i.journal,
		Delivery:  func(key string) acme.Delivery { return acme.Delivery(issued.Progress(key)) },
		UserAgent: "pyserve/" + o.Version, Logger: o.Logger, Now: o.Now,
	})
	return i
}

// States returns where each name is on the way to its certificate. The leader knows more than other controls.
func (i *Issuance) States() []acme.State { return i.engine.States() }

// Renew starts a new order for a name without waiting for it. It fails with [acme.ErrNotManaged].
func (i *Issuance) Renew(ctx context.Context, name string) error {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	err := i.engine.Renew(ctx, name)
	if !errors.Is(err, acme.ErrNotManaged) {
		return err
	}
	hint := "see pyservectl get certificates; to renew a certificate from a file, replace the file and apply the config"
	settings, _ := i.settings()
	if _, parent, _ := strings.Cut(name, "."); slices.Contains(settings.Names, "*."+parent) {
		hint = fmt.Sprintf("it is covered by '*.%s'", parent)
	}
	return fmt.Errorf("%.300q: %w: %s", name, err, hint)
}

// run gets and renews certificates whenever this control leads, until ctx ends.
func (i *Issuance) run(ctx context.Context) {
	ticker := time.NewTicker(retryInterval) // a new leader is not always a change of the store
	defer ticker.Stop()
	for ctx.Err() == nil {
		// After an election, nodes reconnect first: they must be there to respond to the authority.
		if i.store.IsLeader() && i.presence.NodeWait() <= 0 {
			i.lead(ctx, ticker.C)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

func (i *Issuance) lead(ctx context.Context, tick <-chan time.Time) {
	ctx, stop := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		i.engine.Run(ctx)
	}()
	for i.store.IsLeader() && ctx.Err() == nil {
		select {
		case <-i.store.Changed():
		case <-tick:
		case <-ctx.Done():
		}
	}
	stop()
	<-ended
}

// settings returns what the active revision asks for. It returns false if that is not known: certificates must not be removed then.
func (i *Issuance) settings() (acme.Settings, bool) {
	active := i.store.Active()
	if active == nil {
		return acme.Settings{}, false
	}
	if known := i.current.Load(); known != nil && known.revision == active {
		return known.settings, true
	}
	var s acme.Settings
	if active.Bundle.Section(config.KindACME).Len() > 0 {
		resources, err := i.revisions.Resources(active)
		if err != nil {
			i.logger.Error("cannot read which names need a certificate", "error", err)
			return acme.Settings{}, false
		}
		s = settingsOf(resources, i.provider)
	}
	i.current.Store(&revisionSettings{active, s})
	return s, true
}

func settingsOf(r *config.Resources, provider func(*resourcev1.DnsProvider) (dnsrecords.Provider, error)) acme.Settings {
	m := r.ACME
	newCA := func(directory string, roots []byte, eab *resourcev1.ExternalAccount) acme.CA {
		ca := acme.CA{Directory: directory, Roots: string(roots), KeyID: eab.GetKeyId()}
		if sum := eab.GetHmacSha256(); len(sum) == sha256.Size {
			// The file was validated at apply. If it is missing now, the CA rejects the account and says why.
			ca.MACKey, _ = config.ParseMACKey(r.ControlSecrets[[sha256.Size]byte(sum)])
		}
		return ca
	}
	primary := newCA(m.GetDirectory(), m.GetCaPem(), m.GetEab())
	primary.Profile = m.GetProfile()
	s := acme.Settings{Names: r.ACMENames(), Email: m.GetEmail(), CAs: []acme.CA{primary}, Challenge: m.GetChallenge()}
	if m.GetFallback() != "" {
		fallback := newCA(m.GetFallback(), m.GetFallbackCaPem(), m.GetFallbackEab())
		if fallback.Roots == "" {
			fallback.Roots, fallback.AddSystemRoots = primary.Roots, true
		}
		s.CAs = append(s.CAs, fallback)
	}
	if m.GetDns() == nil {
		return s
	}
	u := m.GetDns().GetRfc2136()
	s.DNS = acme.DNSSettings{
		Primary: u.GetServer(), Zone: u.GetZone(), Resolver: m.GetResolver(),
		ProviderID: fmt.Sprintf("%s %s %s %s %x", u.GetServer(), u.GetZone(), u.GetKey(), u.GetAlgorithm(), u.GetSecretSha256()),
	}
	if p, err := provider(m.GetDns()); err != nil {
		s.DNS.Problem = err.Error()
	} else {
		s.DNS.Provider = p
	}
	return s
}

// nodeAddresses returns the addresses at which the internet reaches the nodes, or nil if they are not known: a node with a private address is
// behind a router or load balancer.
func (i *Issuance) nodeAddresses() (all []netip.Addr) {
	for _, n := range i.presence.Nodes() {
		own := publicAddresses(n)
		if len(own) == 0 || slices.ContainsFunc(own, netip.Addr.IsPrivate) {
			return nil
		}
		all = append(all, own...)
	}
	return all
}

// entryStore has the entries of the store as the engine uses them.
type entryStore struct{ *store.Store }

func (s entryStore) Get(key string) []byte { return s.Entry(key) }

func (s entryStore) All(prefix string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for _, e := range s.Entries(prefix) {
			if !yield(e.Key, e.Value) {
				return
			}
		}
	}
}

func (s entryStore) Put(ctx context.Context, key string, value, previous []byte) error {
	err := s.PutEntry(ctx, key, value, previous)
	if errors.Is(err, store.ErrConflict) {
		return fmt.Errorf("%w: %w", acme.ErrConflict, err)
	}
	return err
}
