package certs

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/certs/acme"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// leaderPoll is the polling interval for leadership changes, which the store does not always signal.
const leaderPoll = time.Second

// Issuer obtains and renews the active revision's certificates, from ACME and from the local CA,
// while this control node is the leader.
type Issuer struct {
	o       Options
	engine  *acme.Engine
	current atomic.Pointer[revisionSettings]
	list    atomic.Pointer[hostList] // nil until this leader has polled hosts_url
}

// revisionSettings caches a revision's settings, because collecting the names requires a scan of all routes.
type revisionSettings struct {
	revision *store.Snapshot
	list     *hostList
	localCA  []byte // the stored entry
	settings acme.Settings
	lapses   func() *lapses // computed on first use
}

// NewIssuer returns an idle issuer. Before requesting validation of a name, the issuer waits until the challenge
// has reached the nodes through delivery, and until publisher has updated the name's DNS records.
func NewIssuer(o Options, delivery *nodes.Delivery, publisher *DNSPublisher) *Issuer {
	i := &Issuer{o: o}
	i.engine = acme.New(acme.Options{
		Store: entryStore{o.Store}, Settings: i.settings, Changed: o.Store.Changed, StillServed: i.lapseReason,
		NodeAddresses: i.nodeAddresses, PublicAddresses: i.publicAddresses, Published: publisher.Published,
		Delivery:  func(key string) acme.Delivery { return acme.Delivery(delivery.Progress(key)) },
		UserAgent: "pyserve/" + o.Version, Journal: o.Journal, Logger: o.Logger, Now: o.Now,
	})
	return i
}

// Renew starts a new order for a name without waiting for it. It returns [acme.ErrNotManaged] for an
// unmanaged name.
func (i *Issuer) Renew(ctx context.Context, name string) error {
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
	if _, ok := settings.Replacements[name]; ok {
		hint = "a certificate file covers it; to order it now, set ssl.acme.replace_files: true"
	}
	return fmt.Errorf("%.300q: %w: %s", name, err, hint)
}

// Run runs the ACME engine whenever this control node is the leader, until ctx is done.
func (i *Issuer) Run(ctx context.Context) {
	ticker := time.NewTicker(leaderPoll)
	defer ticker.Stop()
	for ctx.Err() == nil {
		changed := i.o.Store.Changed()
		// The local CA needs no nodes, and cannot disturb the original of a restored cluster.
		i.lead(ctx, ticker.C, func() bool { return i.o.Store.IsLeader() && !i.mayOrder() }, i.engine.RunLocal)
		if i.mayOrder() {
			i.lead(ctx, ticker.C, i.o.inCharge, i.engine.Run, i.pollHosts)
		}
		select {
		case <-changed:
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

func (i *Issuer) mayOrder() bool { return i.o.inCharge() && i.nodesReconnected() }

// nodesReconnected reports whether the nodes, which serve the challenge responses, are back after a start or an
// election, or have had enough time.
func (i *Issuer) nodesReconnected() bool {
	if i.o.Presence.NodeWait() <= 0 {
		return true
	}
	if active := i.o.Store.Active(); active == nil || active.Bundle.Section(model.KindACME).Len() == 0 {
		return false // only the cleanup of unused entries would start earlier
	}
	all := i.o.Presence.Nodes()
	return len(i.o.Store.Replica.OtherServers()) == 0 && len(all) > 0 &&
		!slices.ContainsFunc(all, func(n fleet.Node) bool { return !n.Connected })
}

// lead runs tasks for as long as condition holds.
func (i *Issuer) lead(
	ctx context.Context, tick <-chan time.Time, condition func() bool, tasks ...func(context.Context),
) {
	if !condition() {
		return
	}

	ctx, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	for _, task := range tasks {
		running.Go(func() { task(ctx) })
	}
	for condition() && ctx.Err() == nil {
		select {
		case <-i.o.Store.Changed():
		case <-tick:
		case <-ctx.Done():
		}
	}
	stop()
	running.Wait()
	i.list.Store(nil) // another leader may get newer lists
}

// pollHosts polls ssl.acme.hosts_url until ctx is done.
func (i *Issuer) pollHosts(ctx context.Context) {
	var url string
	var polled time.Time
	for ; ctx.Err() == nil; _ = backoff.Sleep(ctx, leaderPoll) {
		settings, known := i.settings()
		if known && settings.List == nil {
			url = ""
			i.list.Store(nil)
		}
		if settings.List == nil {
			continue
		}
		r, err := i.o.Revisions.Resources(i.o.Store.Active())
		if err != nil || r.ACME.GetHostsUrl() == url && time.Since(polled) < settings.List.Interval {
			continue // settings reports the error
		}
		url, polled = r.ACME.GetHostsUrl(), time.Now()
		before := cmp.Or(i.list.Load(), &hostList{})
		next := before.refresh(ctx, url, r.CanHaveCertificate)
		if ctx.Err() != nil || reflect.DeepEqual(*before, next) {
			continue
		}
		if next.problem != "" && next.problem != before.problem {
			i.o.Logger.Warn("problem with ssl.acme.hosts_url", "reason", next.problem)
		}
		i.list.Store(&next)
		i.engine.Wake()
	}
}

// Note returns a status note about the last response from ssl.acme.hosts_url, or "" if it was valid.
func (i *Issuer) Note() string {
	if l := i.list.Load(); l != nil && l.problem != "" {
		return "ssl.acme.hosts_url: " + l.problem
	}
	return ""
}

// ListFailure returns why the last response from ssl.acme.hosts_url was unusable, or "" if it was used.
func (i *Issuer) ListFailure() string {
	if l := i.list.Load(); l != nil && l.failed {
		return l.problem
	}
	return ""
}

// settings returns the active revision's settings. It returns false if they are unknown, in which case no
// certificate may be removed.
func (i *Issuer) settings() (acme.Settings, bool) {
	active := i.o.Store.Active()
	if active == nil {
		return acme.Settings{}, false
	}
	list, localCA := i.list.Load(), i.o.Store.Entry(store.LocalCAEntry)
	known := i.current.Load()
	if known != nil && known.revision == active && known.list == list && bytes.Equal(known.localCA, localCA) {
		return known.settings, true
	}
	var s acme.Settings
	_, hasLocalCA := active.Bundle.Section(model.KindOption).Find("ssl.local_ca")
	if hasLocalCA || active.Bundle.Section(model.KindACME).Len() > 0 {
		resources, err := i.o.Revisions.Resources(active)
		if err != nil {
			i.o.Logger.Error("cannot read the active revision's TLS settings; certificates will not be renewed", "error", err)
			return acme.Settings{}, false
		}
		if resources.ACME != nil {
			s = settingsOf(resources, i.o.dnsProvider)
		}
		s.Local = localOf(resources, localCA)
		if s.List != nil && list != nil {
			s.List.Names, s.List.Complete = resources.ACMENames(list.names...), list.complete
		}
	}
	lapses := sync.OnceValue(func() *lapses { return i.activeLapses(active) })
	i.current.Store(&revisionSettings{active, list, localCA, s, lapses})
	return s, true
}

func settingsOf(r *model.Resources, provider func(model.DNSProvider) (dnsrecords.Provider, error)) acme.Settings {
	m := r.ACME
	newCA := func(directory string, roots []byte, eab *resourcev1.ExternalAccount) acme.CA {
		ca := acme.CA{Directory: directory, Roots: string(roots), KeyID: eab.GetKeyId()}
		if sum := eab.GetHmacSha256(); len(sum) == sha256.Size {
			// The MAC key file was validated when the config was applied. If it is now missing, the CA rejects
			// the account with a descriptive error.
			ca.MACKey, _ = config.ParseMACKey(r.ControlSecrets[[sha256.Size]byte(sum)])
		}
		return ca
	}
	primary := newCA(m.GetDirectory(), m.GetCaPem(), m.GetEab())
	primary.Profile = m.GetProfile()
	s := acme.Settings{
		Names: r.ACMENames(), Replacements: r.ACMEReplacements(),
		Email: m.GetEmail(), CAs: []acme.CA{primary}, OrdersPerHour: m.GetOrdersPerHour(),
		Challenge: m.GetChallenge(), WildcardChallenge: m.GetWildcardChallenge(), DNS: acme.DNSSettings{Resolver: m.GetResolver()},
	}
	if m.GetHostsUrl() != "" {
		s.List = &acme.List{Interval: m.GetHostsInterval().AsDuration()}
	}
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
	u := model.DNSProviderOf(m.GetDns())
	s.DNS = acme.DNSSettings{
		Primary: u.Server, Zone: u.Zone, Resolver: m.GetResolver(),
		ProviderID: fmt.Sprintf("%s %s %s %s %x", u.Server, u.Zone, u.Key, u.Algorithm, u.SecretSHA256),
	}
	if p, err := provider(u); err != nil {
		s.DNS.Problem = err.Error()
	} else {
		s.DNS.Provider = p
	}
	return s
}

// nodeAddresses returns the nodes' public addresses, or nil if any node's public address is unknown. A private
// address counts as unknown, because such a node is behind NAT or a load balancer.
func (i *Issuer) nodeAddresses() (all []netip.Addr) {
	for _, n := range i.o.nodes() {
		own := publicAddresses(n)
		if len(own) == 0 || slices.ContainsFunc(own, netip.Addr.IsPrivate) {
			return nil
		}
		all = append(all, own...)
	}
	return all
}

func (i *Issuer) publicAddresses() (all []netip.Addr) {
	for _, n := range i.o.nodes() {
		all = append(all, publicAddresses(n)...)
	}
	return all
}

// entryStore adapts the store to [acme.Store].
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
