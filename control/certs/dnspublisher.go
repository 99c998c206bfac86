package certs

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/replication"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// DNSPublisher points the server.dns address records at the serving nodes while this control node is the leader.
//
// It stores each new address set alongside the current set before updating the records, so the next leader
// recognizes the result of an interrupted update and never replaces records that the cluster did not create.
type DNSPublisher struct {
	o       Options
	records map[recordKey]*recordState // accessed only by Update

	mu       sync.Mutex      // guards the fields below
	problem  string          // empty if all records are up to date
	upToDate map[string]bool // by name
}

// NewDNSPublisher returns an idle publisher.
func NewDNSPublisher(o Options) *DNSPublisher { return &DNSPublisher{o: o} }

type recordKey struct {
	name   string
	family dnsrecords.Family
}

// entry returns the store key of the published addresses.
func (k recordKey) entry() string { return "dns/" + k.name + "/" + string(k.family) }

// recordState is the leader's view of one RRset.
type recordState struct {
	next     dnsrecords.Set
	checked  time.Time // when the records were last verified; zero after a failure
	failures int
	retry    time.Time
	err      error
}

const (
	// recordCheckInterval is the interval at which unchanged records are verified.
	recordCheckInterval = 10 * time.Minute
	// Bounds of the exponential backoff after a failed update.
	minRecordRetry, maxRecordRetry = 5 * time.Second, 5 * time.Minute
	// recordPoll is the polling interval for node addresses. The addresses are polled because a large fleet
	// changes too often to update DNS on every change.
	recordPoll = time.Second
	// storeTimeout bounds a write to the store.
	storeTimeout = 5 * time.Second
)

// Run calls Update periodically until ctx is done.
func (p *DNSPublisher) Run(ctx context.Context) {
	ticker := time.NewTicker(recordPoll)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			p.Update(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// Problem returns the reason the records are out of date, or "" if they are current or this control node is
// not the leader.
func (p *DNSPublisher) Problem() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.problem
}

// Published reports whether a name's records are up to date. It returns true for names outside server.dns.
func (p *DNSPublisher) Published(name string) bool {
	if !slices.Contains(p.settings().GetNames(), name) {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.upToDate[name]
}

func (p *DNSPublisher) setProblem(problem string) {
	p.mu.Lock()
	changed := p.problem != problem
	p.problem = problem
	p.mu.Unlock()
	if changed && problem != "" {
		p.o.Logger.Warn("DNS records are not up to date", "reason", problem)
		p.o.Journal.Add(journal.DNSFailed, "server.dns", problem)
	}
}

// Update brings the records up to date if this control node is the leader. It must not be called concurrently.
func (p *DNSPublisher) Update(ctx context.Context) {
	settings := p.settings()
	if settings == nil || !p.o.inCharge() {
		p.records = nil
		p.setProblem("")
		return
	}
	if p.o.Presence.NodeWait() > 0 {
		return // wait for nodes to reconnect after startup or an election
	}
	provider, err := p.o.dnsProvider(model.DNSProviderOf(settings))
	if err != nil {
		p.setProblem(err.Error())
		return
	}
	gossip := replication.GossipStates(p.o.Members)
	addresses, complete := servingAddresses(p.o.nodes(), gossip, p.o.Fleet.Silent, p.o.Now())
	if len(addresses) == 0 {
		p.setProblem("no serving node has a publishable address; records left unchanged " +
			"(see pyserve node --public-address)")
		return
	}
	next := map[dnsrecords.Family][]netip.Addr{}
	for _, a := range addresses {
		next[dnsrecords.FamilyOf(a)] = append(next[dnsrecords.FamilyOf(a)], a)
	}
	// New records are added first, since they copy settings such as Cloudflare's proxied from the old ones.
	families := []dnsrecords.Family{dnsrecords.IPv4, dnsrecords.IPv6}
	if len(next[dnsrecords.IPv4]) == 0 {
		slices.Reverse(families)
	}

	var problems []string
	upToDate := map[string]bool{}
	for _, name := range settings.GetNames() {
		upToDate[name] = true
		for _, family := range families {
			set := dnsrecords.Set{Addresses: next[family], TTL: settings.GetTtl().AsDuration()}
			if err := p.sync(ctx, provider, recordKey{name, family}, set, complete); err != nil {
				upToDate[name] = false
				if !slices.Contains(problems, err.Error()) {
					problems = append(problems, err.Error())
				}
			}
		}
	}
	p.mu.Lock()
	p.upToDate = upToDate
	p.mu.Unlock()
	p.setProblem(strings.Join(problems, "; "))
}

// Unclaimed returns the addresses that the cluster has published, but that no connected node has, and
// the number of all published ones. The port is that of the main listener.
func (p *DNSPublisher) Unclaimed() (addresses []string, all int, err error) {
	settings := p.settings()
	if settings == nil {
		return nil, 0, nil
	}
	r, err := p.o.Revisions.Resources(p.o.Store.Active())
	if err != nil {
		return nil, 0, err
	}

	var published, claimed []netip.Addr
	for _, name := range settings.GetNames() {
		for _, family := range []dnsrecords.Family{dnsrecords.IPv4, dnsrecords.IPv6} {
			sets, err := publishedAddresses(p.o.Store.Entry(recordKey{name, family}.entry()))
			if err != nil {
				return nil, 0, err
			}
			published = union(published, slices.Concat(sets...))
		}
	}
	for _, n := range p.o.nodes() {
		if n.Connected {
			claimed = append(claimed, publicAddresses(n)...)
		}
	}

	for _, a := range published {
		if !slices.Contains(claimed, a) {
			addresses = append(addresses, netip.AddrPortFrom(a, uint16(r.Listener.GetPort())).String())
		}
	}
	return addresses, len(published), nil
}

// settings returns the active revision's server.dns settings, or nil.
func (p *DNSPublisher) settings() *resourcev1.DnsRecords {
	active := p.o.Store.Active()
	if active == nil || active.Bundle.Section(model.KindDNS).Len() == 0 {
		return nil
	}
	settings := &resourcev1.DnsRecords{}
	if err := active.Bundle.Section(model.KindDNS).At(0).Decode(settings); err != nil {
		p.setProblem(err.Error())
		return nil
	}
	return settings
}

// sync updates one RRset if needed. If complete is false, no address is removed.
func (p *DNSPublisher) sync(
	ctx context.Context, provider dnsrecords.Provider, key recordKey, next dnsrecords.Set, complete bool,
) error {
	stored := p.o.Store.Entry(key.entry())
	published, err := publishedAddresses(stored)
	if err != nil {
		return fmt.Errorf("read stored records for %s: %w", key.name, err)
	}
	if !complete && len(published) > 0 {
		next.Addresses = union(next.Addresses, published[len(published)-1])
	}
	if len(next.Addresses) == 0 && published == nil {
		return nil // the cluster has never published this family, so any record is foreign
	}
	state, now := p.records[key], p.o.Now()
	if state == nil || !slices.Equal(state.next.Addresses, next.Addresses) || state.next.TTL != next.TTL {
		state = &recordState{next: next}
		if p.records == nil {
			p.records = map[recordKey]*recordState{}
		}
		p.records[key] = state
	}
	if !state.checked.IsZero() && now.Sub(state.checked) < recordCheckInterval || now.Before(state.retry) {
		return state.err
	}
	var changed bool
	if changed, state.err = p.publish(ctx, provider, key, stored, published, next); state.err == nil {
		if changed || state.failures > 0 {
			p.report(key, next.Addresses)
		}
		state.checked, state.failures = now, 0
		return nil
	}
	state.checked = time.Time{}
	state.failures++
	state.retry = now.Add(backoff.After(state.failures, minRecordRetry, maxRecordRetry))
	return state.err
}

// publish updates the DNS records to the addresses in next. It adds next to the stored address sets before the
// update, and removes the older sets afterwards. It reports whether the addresses changed.
func (p *DNSPublisher) publish(
	ctx context.Context, provider dnsrecords.Provider, key recordKey,
	stored []byte, published [][]netip.Addr, next dnsrecords.Set,
) (changed bool, err error) {
	if len(published) == 1 && slices.Equal(published[0], next.Addresses) {
		return false, provider.Replace(ctx, key.name, key.family, next, published...)
	}
	if stored, err = p.storeSets(ctx, key, stored, append(slices.Clone(published), next.Addresses)); err != nil {
		return false, err
	}
	if err := provider.Replace(ctx, key.name, key.family, next, published...); err != nil {
		return false, err
	}
	final := [][]netip.Addr{next.Addresses}
	if len(next.Addresses) == 0 {
		final = nil // records that appear later are foreign
	}
	_, err = p.storeSets(ctx, key, stored, final)
	return true, err
}

func (p *DNSPublisher) report(key recordKey, addresses []netip.Addr) {
	message := fmt.Sprintf("%s records were removed", key.family)
	if len(addresses) > 0 {
		message = fmt.Sprintf("%s records: %s", key.family, joinAddresses(addresses))
	}
	p.o.Logger.Info("DNS records updated", "name", key.name, "records", message)
	p.o.Journal.Add(journal.DNSUpdated, key.name, message)
}

func joinAddresses(addresses []netip.Addr) string {
	texts := make([]string, len(addresses))
	for i, a := range addresses {
		texts[i] = a.String()
	}
	return strings.Join(texts, ", ")
}

// maxPublishedSets limits the address sets that accumulate in an entry while updates fail. The first and the
// most recent sets are kept.
const maxPublishedSets = 8

// storeSets stores the address sets that may currently be published, and returns the entry's new value.
func (p *DNSPublisher) storeSets(ctx context.Context, key recordKey, stored []byte, sets [][]netip.Addr) ([]byte, error) {
	if extra := len(sets) - maxPublishedSets; extra > 0 {
		sets = slices.Delete(sets, 1, 1+extra)
	}
	m := &storev1.PublishedAddresses{}
	for _, set := range sets {
		message := &storev1.AddressSet{}
		for _, a := range set {
			message.Addresses = append(message.Addresses, a.String())
		}
		m.Sets = append(m.Sets, message)
	}
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return value, p.o.Store.PutEntry(ctx, key.entry(), value, stored)
}

// publishedAddresses decodes the published address sets from a store entry, which may be nil.
func publishedAddresses(stored []byte) (sets [][]netip.Addr, err error) {
	m := &storev1.PublishedAddresses{}
	if err := proto.Unmarshal(stored, m); err != nil {
		return nil, err
	}
	for _, message := range m.GetSets() {
		set := []netip.Addr{}
		for _, text := range message.GetAddresses() {
			a, err := netip.ParseAddr(text)
			if err != nil {
				return nil, err
			}
			set = append(set, a)
		}
		sets = append(sets, set)
	}
	return sets, nil
}

// union returns the addresses of both lists, sorted.
func union(a, b []netip.Addr) []netip.Addr {
	all := slices.Concat(a, b)
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}
