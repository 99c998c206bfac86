package catalog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// ErrNoMember is returned when removing an address that was not added manually.
var ErrNoMember = errors.New("nothing was changed")

const (
	minTTL = time.Second
	// maxRoutes limits the number of routes listed per service.
	maxRoutes = 100
)

// Change is a validated request to change a service's members.
type Change struct {
	Key       string
	Addresses []string // canonical, sorted, without duplicates
	ttl       time.Duration
}

func ParseChange(
	ctx context.Context, service string, addresses []string, ttl *durationpb.Duration,
) (Change, error) {
	audit.Describe(ctx, "service %.200q", service)
	ch := Change{Key: endpointlist.ServicePrefix + service, ttl: ttl.AsDuration()}
	if err := endpointlist.CheckService(service); err != nil {
		return ch, fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	if len(addresses) == 0 || len(addresses) > model.MaxEndpoints {
		return ch, fmt.Errorf("%w: got %d addresses, want 1 to %d", store.ErrInvalid, len(addresses), model.MaxEndpoints)
	}
	if ch.ttl != 0 && ch.ttl < minTTL {
		return ch, fmt.Errorf("%w: TTL must be at least %s", store.ErrInvalid, minTTL)
	}
	for _, address := range addresses {
		address, err := endpointlist.ParseAddress(address)
		if err != nil {
			return ch, fmt.Errorf("%w: %w", store.ErrInvalid, err)
		}
		ch.Addresses = append(ch.Addresses, address)
	}
	slices.Sort(ch.Addresses)
	ch.Addresses = slices.Compact(ch.Addresses)
	audit.Describe(ctx, "%s", ch.Describe())
	return ch, nil
}

// Describe summarizes the change for the audit trail.
func (ch Change) Describe() string {
	return fmt.Sprintf("service %s: %s", ServiceName(ch.Key), Abbreviate(ch.Addresses))
}

func (ch Change) Has(address string) bool {
	_, found := slices.BinarySearch(ch.Addresses, address)
	return found
}

// Names reports whether m is a manually added member with one of the change's addresses.
func (ch Change) Names(m *storev1.Member) bool { return ch.Has(m.GetAddress()) && !IsContainer(m) }

// activate returns a copy of members in which each of the change's addresses is present and active.
func (ch Change) activate(members []*storev1.Member, now time.Time) []*storev1.Member {
	members = slices.DeleteFunc(slices.Clone(members), ch.Names)
	for _, address := range ch.Addresses {
		m := &storev1.Member{Address: address}
		if ch.ttl > 0 {
			m.Expires = timestamppb.New(now.Add(ch.ttl))
		}
		members = append(members, m)
	}
	return members
}

// Add adds members to a service. Re-adding a member resets its TTL.
func (c *Catalog) Add(
	ctx context.Context, m *operatorv1.AddMembersRequest, author string,
) (*operatorv1.ChangeMembersResponse, error) {
	ch, err := ParseChange(ctx, m.GetService(), m.GetAddresses(), m.GetTtl())
	if err != nil {
		return nil, err
	}
	renewed := 0
	for _, member := range c.records.current().byKey[ch.Key].members() {
		if ch.Names(member) && member.GetState() == uint32(model.EndpointActive) &&
			(member.GetExpires() != nil) == (ch.ttl > 0) {
			renewed++
		}
	}
	writing := ctx
	if renewed == len(ch.Addresses) { // heartbeats would flood the audit trail
		audit.Skip(ctx)
		writing = unaudited()
	}
	err = c.EditMembers(writing, ch.Key, author, func(members []*storev1.Member) ([]*storev1.Member, error) {
		return ch.activate(members, c.Now()), nil
	})
	if err != nil {
		return nil, err
	}
	return c.Confirm(ctx, ch.Key), nil
}

// Remove removes members from a service. In-flight requests complete. It may return [ErrNoMember].
func (c *Catalog) Remove(
	ctx context.Context, m *operatorv1.RemoveMembersRequest, author string,
) (*operatorv1.ChangeMembersResponse, error) {
	ch, err := ParseChange(ctx, m.GetService(), m.GetAddresses(), nil)
	if err != nil {
		return nil, err
	}
	remaining := 0
	err = c.EditMembers(ctx, ch.Key, author, func(members []*storev1.Member) ([]*storev1.Member, error) {
		for _, address := range ch.Addresses {
			at, found := slices.BinarySearchFunc(members, &storev1.Member{Address: address}, compareMembers)
			if !found && at < len(members) && members[at].GetAddress() == address {
				return nil, fmt.Errorf("%s belongs to container %s on node %s; stop the container instead: %w",
					address, members[at].GetContainer(), members[at].GetNode(), ErrNoMember)
			}
			if !found {
				return nil, fmt.Errorf("%s is not a member of service %s: %w", address, m.GetService(), ErrNoMember)
			}
		}
		members = slices.DeleteFunc(slices.Clone(members), ch.Names)
		remaining = len(members)
		return members, nil
	})
	if err != nil {
		return nil, err
	}
	response := c.Confirm(ctx, ch.Key)
	response.Removed = ch.Addresses
	if remaining == 0 && c.inUse()[ch.Key] != nil {
		response.Warnings = append(response.Warnings, fmt.Sprintf("service %s has no members left", m.GetService()))
	}
	return response, nil
}

// EditMembers stores the members that edit returns, and journals the change. edit must not modify its argument.
func (c *Catalog) EditMembers(
	ctx context.Context, key, author string, edit func([]*storev1.Member) ([]*storev1.Member, error),
) error {
	return c.EditList(ctx, key, author, func(list *storev1.MemberList) (err error) {
		list.Members, err = edit(list.Members)
		return err
	})
}

// EditList is like editMembers for a service's whole list. edit may modify the list, but not its members and deploys.
func (c *Catalog) EditList(
	ctx context.Context, key, author string, edit func(*storev1.MemberList) error,
) error {
	var before, after *storev1.MemberList
	_, err := c.records.update(ctx, key, func(old *storev1.MemberList) (*storev1.MemberList, error) {
		before, after = old, withMembers(old, slices.Clone(old.GetMembers()))
		return after, edit(after)
	})
	if err != nil {
		return err
	}
	if text := describeChange(before.GetMembers(), after.GetMembers()); text != "" {
		c.AddEvent(key, author, text)
	}
	return nil
}

func (c *Catalog) AddEvent(key, author, text string) {
	team := teams.Registry{Store: c.Store}.Owner(ServiceName(key))
	c.Journal.AddFor(team, journal.ServiceChanged, key, "by "+author+": "+text)
}

// Confirm waits until the nodes have applied the stored change.
func (c *Catalog) Confirm(ctx context.Context, key string) *operatorv1.ChangeMembersResponse {
	response := &operatorv1.ChangeMembersResponse{Delivery: c.AwaitNodes(ctx)}
	if c.inUse()[key] == nil {
		response.Warnings = append(response.Warnings, "no route uses "+key+" yet")
	}
	if names := response.Delivery.GetDisconnected(); len(names) > 0 {
		response.Warnings = append(response.Warnings,
			"disconnected nodes keep the previous members until they reconnect: "+Abbreviate(names))
	}
	return response
}

// Services returns the services that have members or that an active route uses, sorted by name.
func (c *Catalog) Services() ([]*operatorv1.ServiceSummary, error) {
	active, err := c.Active()
	if err != nil {
		return nil, err
	}
	byName := map[string]*operatorv1.ServiceSummary{}
	service := func(name string) *operatorv1.ServiceSummary {
		if byName[name] == nil {
			byName[name] = &operatorv1.ServiceSummary{Name: name}
		}
		return byName[name]
	}
	for key := range c.inUse() {
		if name, ok := strings.CutPrefix(key, endpointlist.ServicePrefix); ok {
			service(name)
		}
	}
	for _, route := range slices.Sorted(maps.Keys(active.Routes)) {
		names := ServicesOf(active, active.Routes[route])
		for _, m := range active.MirrorsOf(active.Routes[route]) {
			if name := m.Backend.GetService(); name != "" {
				names = append(names, name)
			}
		}
		for _, name := range names {
			if s := service(name); len(s.GetRoutes()) < maxRoutes && !slices.Contains(s.GetRoutes(), route) {
				s.Routes = append(s.Routes, route)
			}
		}
	}
	for key, r := range c.records.current().byKey {
		if name, ok := strings.CutPrefix(key, endpointlist.ServicePrefix); ok {
			for _, m := range r.members() {
				s := service(name)
				s.Members = append(s.Members, summarize(m, r.signed.Endpoints))
			}
		}
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b *operatorv1.ServiceSummary) int {
		return strings.Compare(a.GetName(), b.GetName())
	}), nil
}

func ServicesOf(resources *model.Resources, route *resourcev1.Route) (names []string) {
	for _, pool := range resources.PoolsOf(route) {
		for _, b := range pool.GetBackends() {
			if b.GetService() != "" {
				names = append(names, b.GetService())
			}
		}
	}
	return names
}

// ManualMembers returns the addresses of the manually added members, by service.
func (c *Catalog) ManualMembers() map[string][]string {
	all := map[string][]string{}
	for key, r := range c.records.current().byKey {
		name, ok := strings.CutPrefix(key, endpointlist.ServicePrefix)
		for _, m := range r.members() {
			if ok && m.GetNode() == "" {
				all[name] = append(all[name], m.GetAddress())
			}
		}
	}
	return all
}

// summarize describes a member. served holds the service's endpoints, whose states differ during a canary.
func summarize(m *storev1.Member, served []model.Endpoint) *operatorv1.ServiceMember {
	source, state := "docker", model.EndpointState(m.GetState())
	if !IsContainer(m) {
		i, _ := slices.BinarySearchFunc(served, m.GetAddress(), func(e model.Endpoint, address string) int {
			return strings.Compare(e.Address, address)
		})
		source, state = "command", served[i].State
	}
	return &operatorv1.ServiceMember{
		Address: m.GetAddress(), Source: source, State: stateName(state),
		Node: m.GetNode(), Container: m.GetContainer(), Expires: m.GetExpires(),
	}
}

func ServiceName(key string) string { return strings.TrimPrefix(key, endpointlist.ServicePrefix) }
