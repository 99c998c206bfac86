package apply

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/longlock"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// PurgePrefix is the key prefix of the store entries that hold the latest purges, as fleet.v1 Purge messages.
const PurgePrefix = "purge/"

const (
	// purgeSlots is the number of stored purges. A node that falls further behind clears its cache.
	purgeSlots = 64
	// maxPurgeBytes limits the encoded size of a purge.
	maxPurgeBytes = 64 << 10
	// maxPurgePrefixes limits the prefixes per purge, because each is matched against every cached response.
	maxPurgePrefixes = 100
)

// Purges removes cached responses from every node. It is safe for concurrent use.
type Purges struct {
	entries *OutOfService  // stores and delivers entries
	mu      longlock.Mutex // held from choosing a sequence number until the purge is stored
}

// NewPurges returns a Purges that uses o to store its entries and deliver them to the nodes.
func NewPurges(o *OutOfService) *Purges { return &Purges{entries: o} }

// Purge stores a purge and waits for the connected nodes to apply it. It affects only routes whose names
// start with routePrefix. It may return [ErrNotInConfiguration] or [store.ErrInvalid].
func (p *Purges) Purge(
	ctx context.Context, m *operatorv1.PurgeRequest, routePrefix, author string,
) (*operatorv1.PurgeResponse, error) {
	o := p.entries
	if err := checkPurge(m); err != nil {
		return nil, fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	routes := slices.Clone(m.GetRoutes())
	for _, route := range m.GetRoutes() {
		routes = append(routes, o.revisions.partsOf(route)...)
		if !strings.HasPrefix(route, routePrefix) || !hasRoute(o.store.Active(), route) {
			return nil, fmt.Errorf("route %.300q: %w; see pyservectl get routes", route,
				ErrNotInConfiguration)
		}
	}
	purge := &fleetv1.Purge{
		Urls: m.GetUrls(), Prefixes: m.GetPrefixes(), Tags: m.GetTags(), Routes: routes, RoutePrefix: routePrefix,
	}
	key, err := p.append(ctx, purge)
	if err != nil {
		return nil, err
	}
	o.journal.AddFor(strings.TrimSuffix(routePrefix, "/"), journal.Purged, DescribePurge(m), "by "+author)
	response := &operatorv1.PurgeResponse{Delivery: o.awaitNodes(ctx, key)}
	response.Disconnected = response.Delivery.GetDisconnected()
	for _, n := range o.fleet.Nodes() {
		if removed, ok := n.Status.GetPurged()[purge.GetSequence()]; ok && n.Connected {
			response.Removed += removed
			response.CountedNodes++
		}
	}
	return response, nil
}

func checkPurge(m *operatorv1.PurgeRequest) error {
	selectors := len(m.GetUrls()) + len(m.GetPrefixes()) + len(m.GetTags()) + len(m.GetRoutes())
	switch {
	case m.GetAll() == (selectors > 0):
		return errors.New("purge requires either --all or at least one URL, prefix, tag or route")
	case proto.Size(m) > maxPurgeBytes:
		return fmt.Errorf("purge too large (limit %d KiB): split it, or use a prefix or tag", maxPurgeBytes>>10)
	case len(m.GetPrefixes()) > maxPurgePrefixes:
		return fmt.Errorf("too many purge prefixes (limit %d)", maxPurgePrefixes)
	}
	for _, text := range slices.Concat(m.GetUrls(), m.GetPrefixes()) {
		if _, err := model.ParsePurgeURL(text); err != nil {
			return fmt.Errorf("URL %.300q: %w", text, err)
		}
	}
	for _, tag := range m.GetTags() {
		if tag == "" || strings.ContainsAny(tag, ", \t") {
			return fmt.Errorf("tag %.300q: must not be empty or contain commas or spaces", tag)
		}
	}
	return nil
}

// append assigns a purge its sequence number and stores it, replacing the oldest purge. It returns the entry's key.
func (p *Purges) append(ctx context.Context, m *fleetv1.Purge) (key string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range p.entries.store.Entries(PurgePrefix) {
		stored := &fleetv1.Purge{}
		if err := proto.Unmarshal(e.Value, stored); err != nil {
			return "", fmt.Errorf("decode %s: %w", e.Key, err)
		}
		m.Sequence = max(m.Sequence, stored.GetSequence())
	}
	m.Sequence++
	key = fmt.Sprintf("%s%02d", PurgePrefix, m.Sequence%purgeSlots)
	return key, p.entries.put(ctx, key, m)
}

// DescribePurge summarizes a purge for events and the audit trail. It omits query strings, which may contain
// secrets.
func DescribePurge(m *operatorv1.PurgeRequest) string {
	if m.GetAll() {
		return "all"
	}
	var parts []string
	add := func(kind string, values []string) {
		if len(values) == 0 {
			return
		}
		first, _, _ := strings.Cut(values[0], "?")
		part := fmt.Sprintf("%s %.200q", kind, first)
		if len(values) > 1 {
			part += fmt.Sprintf(" and %d more", len(values)-1)
		}
		parts = append(parts, part)
	}
	add("URL", m.GetUrls())
	add("prefix", m.GetPrefixes())
	add("tag", m.GetTags())
	add("route", m.GetRoutes())
	return strings.Join(parts, ", ")
}
