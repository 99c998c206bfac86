package apply

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/longlock"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

var (
	// ErrNotInConfiguration is returned for a backend or route that is not in the active config.
	ErrNotInConfiguration = errors.New("not in the active config")
	// ErrInService is returned if a backend is not drained or a route is not in maintenance.
	ErrInService = errors.New("nothing was changed")
	// ErrLastBackend is returned if a drain would leave a route without a working backend.
	ErrLastBackend = errors.New("use --force to drain it anyway")
)

// Key prefixes of the store entries that nodes receive. The values are fleet.v1 DrainedBackend and
// Maintenance messages.
const (
	DrainedPrefix     = "drained/"
	MaintenancePrefix = "maintenance/"
)

const (
	// maxDrainMessage is the maximum length in bytes of an operator's drain message.
	maxDrainMessage = 1 << 10
	// maxMaintenance is the maximum duration of a maintenance window. Anything longer belongs in the config.
	maxMaintenance = 30 * 24 * time.Hour
	// maxAllowed is the maximum number of networks in a maintenance allow list.
	maxAllowed = 100
	// maxTeamMaintenance limits a team's maintenance entries, because all owners share the store's entry limit.
	maxTeamMaintenance = 200
)

// OutOfService takes backends and routes out of service on every node without changing the config. The state
// persists across applies and restarts. It is safe for concurrent use.
type OutOfService struct {
	store     *store.Store
	fleet     *fleet.Fleet
	presence  *nodes.Presence
	backends  func() ([]*operatorv1.BackendSummary, error)
	revisions *Revisions
	waves     *waves.Tracker
	journal   *journal.Journal
	now       func() time.Time
	draining  longlock.Mutex // held from checking a drain until it is stored, so concurrent drains cannot empty a route
}

// NewOutOfService returns an OutOfService. The backends callback lists all backends with their reported states.
func NewOutOfService(
	o Options, r *Revisions, w *waves.Tracker, backends func() ([]*operatorv1.BackendSummary, error),
) *OutOfService {
	return &OutOfService{
		store: o.Store, fleet: o.Fleet, backends: backends, revisions: r, waves: w, journal: o.Journal, now: o.Now,
		presence: o.Presence,
	}
}

// DrainBackend takes a backend out of rotation. It may return [ErrNotInConfiguration], or [ErrLastBackend]
// unless forced.
func (o *OutOfService) DrainBackend(
	ctx context.Context, m *operatorv1.DrainBackendRequest, author string,
) (*operatorv1.Delivery, error) {
	m.Address = normalizeAddress(m.GetAddress())
	if len(m.GetMessage()) > maxDrainMessage {
		return nil, fmt.Errorf("%w: message exceeds %d bytes", store.ErrInvalid, maxDrainMessage)
	}
	if err := o.storeDrain(ctx, m, author); err != nil {
		return nil, err
	}
	o.journal.Add(journal.BackendDrained, m.GetAddress(), strings.TrimSuffix("by "+author+": "+m.GetMessage(), ": "))
	return o.awaitNodes(ctx, DrainedPrefix+m.GetAddress()), nil
}

func (o *OutOfService) storeDrain(ctx context.Context, m *operatorv1.DrainBackendRequest, author string) error {
	o.draining.Lock()
	defer o.draining.Unlock()
	rows, err := o.backends()
	if err != nil {
		return err
	}
	active, err := o.revisions.Resources(o.store.Active())
	if err != nil {
		return err
	}
	isDrained := func(address string) bool { return o.store.Entry(DrainedPrefix+address) != nil }
	if err := checkDrain(active, rows, isDrained, m.GetAddress(), m.GetForce()); err != nil {
		return err
	}
	return o.put(ctx, DrainedPrefix+m.GetAddress(), &fleetv1.DrainedBackend{
		Address: m.GetAddress(), Author: author, Since: timestamppb.New(o.now()), Message: m.GetMessage(),
	})
}

// checkDrain returns an error if a backend must not be drained. rows holds the reported states, which may not
// yet reflect recent drains.
func checkDrain(
	active *model.Resources, rows []*operatorv1.BackendSummary, isDrained func(address string) bool, address string, force bool,
) error {
	// group names the backends that can take over the requests of row.
	group := func(row *operatorv1.BackendSummary) string {
		if model.IsIsolatedPart(active.Routes[row.GetRoute()], row.GetPart()) {
			return row.GetRoute() + model.PartSuffix(int(row.GetPart()))
		}
		return row.GetRoute()
	}
	affected, works := map[string]bool{}, map[string]bool{}
	for _, row := range rows {
		if row.GetRoute() == "" { // drained, but not in the config
			continue
		}
		if row.GetWeight() > 0 && keepsWorking(row, isDrained, address) {
			works[row.GetRoute()], works[group(row)] = true, true
		}
		if row.GetAddress() == address ||
			slices.ContainsFunc(row.GetEndpoints(), func(e *operatorv1.EndpointSummary) bool { return e.GetAddress() == address }) {
			affected[group(row)] = true
		}
	}
	if len(affected) == 0 {
		return fmt.Errorf("backend %.300q: %w; see pyservectl get backends", address,
			ErrNotInConfiguration)
	}
	for _, row := range rows { // in display order
		if name := group(row); affected[name] && !works[name] && !force {
			return fmt.Errorf("cannot drain backend %s: %s has no other working backend, "+
				"so its requests would fail with 503: %w", address, name, ErrLastBackend)
		}
	}
	return nil
}

// keepsWorking reports whether the backend in row would still accept requests if address were drained.
func keepsWorking(row *operatorv1.BackendSummary, isDrained func(address string) bool, address string) bool {
	works := func(own, state string) bool {
		return own != address && !isDrained(own) && operatorv1.BackendState(state).IsUsable()
	}
	return works(row.GetAddress(), row.GetState()) && (len(row.GetEndpoints()) == 0 ||
		slices.ContainsFunc(row.GetEndpoints(), func(e *operatorv1.EndpointSummary) bool {
			return works(e.GetAddress(), e.GetState()) && !e.GetPending()
		}))
}

// normalizeAddress lowercases a backend's host name to match its form in resources. Socket paths and
// service names are unchanged.
func normalizeAddress(address string) string {
	if model.IsBackendName(address) {
		return address
	}
	return strings.ToLower(address)
}

// UndrainBackend returns a backend to rotation. It may return [ErrInService].
func (o *OutOfService) UndrainBackend(ctx context.Context, address, author string) (*operatorv1.Delivery, error) {
	address = normalizeAddress(address)
	if o.store.Entry(DrainedPrefix+address) == nil {
		return nil, fmt.Errorf("backend %.300q is not drained: %w", address, ErrInService)
	}
	delivery, err := o.deliver(ctx, DrainedPrefix+address, nil)
	if err == nil {
		o.journal.Add(journal.BackendUndrained, address, "by "+author)
	}
	return delivery, err
}

// BeginMaintenance puts a route into maintenance and returns the end time. It may return
// [ErrNotInConfiguration].
func (o *OutOfService) BeginMaintenance(
	ctx context.Context, m *operatorv1.BeginMaintenanceRequest, author string,
) (*operatorv1.BeginMaintenanceResponse, error) {
	return o.BeginMaintenanceFor(ctx, "", m, author)
}

// BeginMaintenanceFor is like BeginMaintenance, but enforces the limit of the calling team, if any.
func (o *OutOfService) BeginMaintenanceFor(
	ctx context.Context, team string, m *operatorv1.BeginMaintenanceRequest, author string,
) (*operatorv1.BeginMaintenanceResponse, error) {
	duration := m.GetLasts().AsDuration()
	if duration <= 0 || duration > maxMaintenance {
		return nil, fmt.Errorf("%w: maintenance duration must be at most %s, got %s",
			store.ErrInvalid, maxMaintenance, duration)
	}
	allow, err := networks(m.GetAllow())
	if err != nil {
		return nil, err
	}
	r, err := o.revisions.Resources(o.store.Active())
	if err != nil {
		return nil, err
	}
	if r.Routes[m.GetRoute()] == nil {
		return nil, fmt.Errorf("route %.300q: %w; see pyservectl get routes", m.GetRoute(),
			ErrNotInConfiguration)
	}
	o.RemoveExpired(ctx)
	if team != "" && o.store.Entry(MaintenancePrefix+m.GetRoute()) == nil &&
		len(o.store.Entries(MaintenancePrefix+teams.Qualify(team, ""))) >= maxTeamMaintenance {
		return nil, fmt.Errorf("a team is limited to %d routes in maintenance; %w", maxTeamMaintenance, teams.ErrRefused)
	}
	if err := o.removeCopies(ctx, m.GetRoute()); err != nil { // the copies carry the previous end time
		return nil, err
	}
	now := o.now()
	until := timestamppb.New(now.Add(duration))
	for _, part := range o.revisions.partsOf(m.GetRoute()) {
		closed := &fleetv1.Maintenance{Route: part, Author: author, Since: timestamppb.New(now), Until: until, Allow: allow}
		if err := o.put(audit.WithoutNote(ctx), MaintenancePrefix+part, closed); err != nil {
			return nil, err
		}
	}
	delivery, err := o.deliver(ctx, MaintenancePrefix+m.GetRoute(), &fleetv1.Maintenance{
		Route: m.GetRoute(), Author: author, Since: timestamppb.New(now), Until: until, Allow: allow,
	})
	if err != nil {
		return nil, err
	}
	if err := o.closeInRollout(ctx); err != nil {
		return nil, err
	}
	o.journal.AddFor(o.revisions.teams.Owner(m.GetRoute()), journal.MaintenanceBegun, m.GetRoute(),
		fmt.Sprintf("by %s, until %s", author, until.AsTime().Format(time.RFC3339)))
	return &operatorv1.BeginMaintenanceResponse{Delivery: delivery, Until: until}, nil
}

// networks parses IP addresses and CIDR prefixes and returns them in canonical CIDR form.
func networks(texts []string) (out []string, err error) {
	if len(texts) > maxAllowed {
		return nil, fmt.Errorf("%w: allow list exceeds %d networks", store.ErrInvalid, maxAllowed)
	}
	for _, text := range texts {
		network, err := netip.ParsePrefix(text)
		if address, wrong := netip.ParseAddr(text); wrong == nil {
			address = address.Unmap().WithZone("")
			network, err = address.Prefix(address.BitLen())
		}
		if err != nil {
			return nil, fmt.Errorf("%w: %.100q is not an IP address or CIDR such as 10.0.0.0/8", store.ErrInvalid, text)
		}
		if network.Addr().Is4In6() && network.Bits() >= 96 { // IPv4-mapped client addresses are matched as IPv4
			network = netip.PrefixFrom(network.Addr().Unmap(), network.Bits()-96)
		}
		out = append(out, network.Masked().String())
	}
	return out, nil
}

// EndMaintenance takes a route out of maintenance. It may return [ErrInService].
func (o *OutOfService) EndMaintenance(ctx context.Context, route, author string) (*operatorv1.Delivery, error) {
	if o.store.Entry(MaintenancePrefix+route) == nil {
		return nil, fmt.Errorf("route %.300q is not in maintenance: %w", route, ErrInService)
	}
	if err := o.removeCopies(ctx, route); err != nil {
		return nil, err
	}
	for _, part := range o.revisions.partsOf(route) {
		if err := o.put(audit.WithoutNote(ctx), MaintenancePrefix+part, nil); err != nil {
			return nil, err
		}
	}
	delivery, err := o.deliver(ctx, MaintenancePrefix+route, nil)
	if err == nil {
		o.journal.AddFor(o.revisions.teams.Owner(route), journal.MaintenanceEnded, route, "by "+author)
	}
	return delivery, err
}

// RemoveTeam removes the maintenance entries of a team's routes. It implements [TeamHolder].
func (o *OutOfService) RemoveTeam(ctx context.Context, team string) error {
	for _, e := range o.store.Entries(MaintenancePrefix + teams.Qualify(team, "")) {
		if err := o.put(ctx, e.Key, nil); err != nil {
			return err
		}
	}
	return nil
}

// InMaintenance returns the active routes that are in maintenance, sorted by name.
func (o *OutOfService) InMaintenance() []*fleetv1.Maintenance {
	all := o.storedMaintenance()
	active := o.store.Active()
	return slices.DeleteFunc(all, func(m *fleetv1.Maintenance) bool { return !hasRoute(active, m.GetRoute()) })
}

func hasRoute(revision *store.Snapshot, name string) bool {
	if revision == nil {
		return false
	}
	_, ok := revision.Bundle.Section(model.KindRoute).Find(name)
	return ok
}

// storedMaintenance returns the unexpired maintenance entries, including entries for routes that are not in the
// active config.
func (o *OutOfService) storedMaintenance() (all []*fleetv1.Maintenance) {
	for _, e := range o.store.Entries(MaintenancePrefix) {
		m := &fleetv1.Maintenance{}
		if err := proto.Unmarshal(e.Value, m); err == nil && o.now().Before(m.GetUntil().AsTime()) {
			all = append(all, m)
		}
	}
	return all
}

// RemoveExpired removes expired maintenance entries. Nodes ignore them, so a failure is harmless.
func (o *OutOfService) RemoveExpired(ctx context.Context) {
	for _, e := range o.store.Entries(MaintenancePrefix) {
		m := &fleetv1.Maintenance{}
		if err := proto.Unmarshal(e.Value, m); err != nil || !o.now().Before(m.GetUntil().AsTime()) {
			_ = o.store.PutEntry(ctx, e.Key, nil, e.Value)
		}
	}
}

// deliver stores an entry, or removes it if m is nil, and waits until the connected nodes have applied it.
func (o *OutOfService) deliver(ctx context.Context, key string, m proto.Message) (*operatorv1.Delivery, error) {
	if err := o.put(ctx, key, m); err != nil {
		return nil, err
	}
	return o.awaitNodes(ctx, key), nil
}

// put stores an entry, or removes it if m is nil.
func (o *OutOfService) put(ctx context.Context, key string, m proto.Message) error {
	var value []byte
	if m != nil {
		var err error
		if value, err = proto.Marshal(m); err != nil {
			return fmt.Errorf("encode %s: %w", key, err)
		}
	}
	for {
		err := o.store.PutEntry(ctx, key, value, o.store.Entry(key))
		if !errors.Is(err, store.ErrConflict) || ctx.Err() != nil {
			return err
		}
	}
}

// awaitNodes waits for the nodes to apply the latest change to the store entry with the given key.
func (o *OutOfService) awaitNodes(ctx context.Context, key string) *operatorv1.Delivery {
	set := o.store.EntrySet()
	return o.presence.AwaitDelivery(ctx, func() *operatorv1.Delivery {
		p := o.fleet.IssuedProgress(set.Epoch, set.LastChange(key))
		return &operatorv1.Delivery{Nodes: uint32(p.Using), Waiting: p.Waiting, Unsupported: p.Unsupported}
	})
}
