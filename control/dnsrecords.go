package control

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// nodeRecords keeps the address records of `server.dns`: the leader sets them to the addresses of the nodes that serve.
//
// Before each change, the leader stores the new set beside the current one. So the next leader recognises the records of an update that
// was interrupted, and never replaces those of somebody else.
type nodeRecords struct {
	store    *store.Store
	fleet    *fleet.Fleet
	presence *nodes.Presence
	members  func() []Member // nil: gossip does not run
	provider func(*resourcev1.DnsProvider) (dnsrecords.Provider, error)
	journal  *journal.Journal
	logger   *slog.Logger
	now      func() time.Time

	records map[recordKey]*recordState // of this control's leadership; only the goroutine of run uses it

	mu      sync.Mutex
	problem string          // guarded by mu; empty: the records are right
	right   map[string]bool // guarded by mu; the names whose records are right
}

type recordKey struct {
	name   string
	family dnsrecords.Family
}

// recordState is what the leader knows of the records of one name and family.
type recordState struct {
	next     dnsrecords.Set
	checked  time.Time // when the records were last right; zero: they are not
	failures int
	retry    time.Time
	err      error
}

const (
	// recordCheckInterval is how often records are checked that should not have changed.
	recordCheckInterval = 10 * time.Minute
	// A failed update is repeated after leastRecordRetry, and after twice the time with each further failure.
	leastRecordRetry, mostRecordRetry = 5 * time.Second, 5 * time.Minute
	// recordPoll is how often the addresses are compared. With a thousand nodes, the fleet changes all the time.
	recordPoll = time.Second
)

// run updates the records while this control leads, until ctx ends.
func (r *nodeRecords) run(ctx context.Context) {
	ticker := time.NewTicker(recordPoll)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			r.update(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// Problem returns why records are not as they should be, or "". Only the leader knows it.
func (r *nodeRecords) Problem() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.problem
}

// Published reports whether a name has the addresses of the nodes. It returns true for names that `server.dns` does not have.
func (r *nodeRecords) Published(name string) bool {
	if !slices.Contains(r.settings().GetNames(), name) {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.right[name]
}

func (r *nodeRecords) setProblem(problem string) {
	r.mu.Lock()
	changed := r.problem != problem
	r.problem = problem
	r.mu.Unlock()
	if changed && problem != "" {
		r.logger.Warn("DNS records are not up to date", "reason", problem)
		r.journal.Add(journal.DNSFailed, "server.dns", problem)
	}
}

func (r *nodeRecords) update(ctx context.Context) {
	settings := r.settings()
	if settings == nil || !r.store.IsLeader() {
		r.records = nil
		r.setProblem("")
		return
	}
	if r.presence.NodeWait() > 0 {
		return // after a start or an election, nodes reconnect first
	}
	provider, err := r.provider(&resourcev1.DnsProvider{Hook: settings.GetHook(), Rfc2136: settings.GetRfc2136()})
	if err != nil {
		r.setProblem(err.Error())
		return
	}
	addresses, complete := servingAddresses(r.presence.Nodes(), replication.GossipStates(r.members), r.fleet.Silent, r.now())
	if len(addresses) == 0 {
		r.setProblem("no node serves at an address that can be published, so the DNS records stay as they are: see --public-address of pyserve node")
		return
	}
	next := map[dnsrecords.Family][]netip.Addr{}
	for _, a := range addresses {
		next[dnsrecords.FamilyOf(a)] = append(next[dnsrecords.FamilyOf(a)], a)
	}
	var problems []string
	right := map[string]bool{}
	for _, name := range settings.GetNames() {
		right[name] = true
		for _, family := range []dnsrecords.Family{dnsrecords.IPv4, dnsrecords.IPv6} {
			set := dnsrecords.Set{Addresses: next[family], TTL: settings.GetTtl().AsDuration()}
			if err := r.keep(ctx, provider, recordKey{name, family}, set, complete); err != nil {
				right[name] = false
				if !slices.Contains(problems, err.Error()) {
					problems = append(problems, err.Error())
				}
			}
		}
	}
	r.mu.Lock()
	r.right = right
	r.mu.Unlock()
	r.setProblem(strings.Join(problems, "; "))
}

// settings returns those of the active revision, or nil.
func (r *nodeRecords) settings() *resourcev1.DnsRecords {
	active := r.store.Active()
	if active == nil || active.Bundle.Section(config.KindDNS).Len() == 0 {
		return nil
	}
	settings := &resourcev1.DnsRecords{}
	if err := active.Bundle.Section(config.KindDNS).At(0).Decode(settings); err != nil {
		r.setProblem(err.Error())
		return nil
	}
	return settings
}

// keep sets the records of a name unless they are right. If complete is false, no address is removed.
func (r *nodeRecords) keep(ctx context.Context, provider dnsrecords.Provider, key recordKey, next dnsrecords.Set, complete bool) error {
	entry := "dns/" + key.name + "/" + string(key.family)
	stored := r.store.Entry(entry)
	published, err := publishedAddresses(stored)
	if err != nil {
		return fmt.Errorf("read the stored records of %s: %w", key.name, err)
	}
	if !complete && len(published) > 0 {
		next.Addresses = union(next.Addresses, published[len(published)-1])
	}
	if len(next.Addresses) == 0 && published == nil {
		return nil // the cluster has never had such an address, so any record is somebody else's
	}
	state, now := r.records[key], r.now()
	if state == nil || !slices.Equal(state.next.Addresses, next.Addresses) || state.next.TTL != next.TTL {
		state = &recordState{next: next}
		if r.records == nil {
			r.records = map[recordKey]*recordState{}
		}
		r.records[key] = state
	}
	if !state.checked.IsZero() && now.Sub(state.checked) < recordCheckInterval || now.Before(state.retry) {
		return state.err
	}
	var changed bool
	if changed, state.err = r.publish(ctx, provider, key, entry, stored, published, next); state.err == nil {
		if changed || state.failures > 0 {
			r.report(key, next.Addresses)
		}
		state.checked, state.failures = now, 0
		return nil
	}
	state.checked = time.Time{}
	state.retry = now.Add(min(leastRecordRetry<<min(state.failures, 10), mostRecordRetry))
	state.failures++
	return state.err
}

// publish stores the next set beside those that the records may have, sets the records, and then stores it alone. changed reports whether
// the records had another set.
func (r *nodeRecords) publish(ctx context.Context, provider dnsrecords.Provider, key recordKey, entry string, stored []byte, published [][]netip.Addr, next dnsrecords.Set) (changed bool, err error) {
	if len(published) == 1 && slices.Equal(published[0], next.Addresses) {
		return false, provider.Replace(ctx, key.name, key.family, next, published...)
	}
	if stored, err = r.remember(ctx, entry, stored, append(slices.Clone(published), next.Addresses)); err != nil {
		return false, err
	}
	if err := provider.Replace(ctx, key.name, key.family, next, published...); err != nil {
		return false, err
	}
	final := [][]netip.Addr{next.Addresses}
	if len(next.Addresses) == 0 {
		final = nil // other records may follow, which are somebody else's
	}
	_, err = r.remember(ctx, entry, stored, final)
	return true, err
}

func (r *nodeRecords) report(key recordKey, addresses []netip.Addr) {
	message := fmt.Sprintf("%s records were removed", key.family)
	if len(addresses) > 0 {
		message = fmt.Sprintf("%s records: %s", key.family, joinAddresses(addresses))
	}
	r.logger.Info("DNS records updated", "name", key.name, "records", message)
	r.journal.Add(journal.DNSUpdated, key.name, message)
}

func joinAddresses(addresses []netip.Addr) string {
	texts := make([]string, len(addresses))
	for i, a := range addresses {
		texts[i] = a.String()
	}
	return strings.Join(texts, ", ")
}

// maxPublishedSets bounds the sets that an entry keeps while updates fail. The records have one of the first or the last.
const maxPublishedSets = 8

// remember stores the sets that the records may have, and returns the entry's new value.
func (r *nodeRecords) remember(ctx context.Context, entry string, stored []byte, sets [][]netip.Addr) ([]byte, error) {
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
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return value, r.store.PutEntry(ctx, entry, value, stored)
}

// publishedAddresses decodes an entry. Nil has no sets.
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
