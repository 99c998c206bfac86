package catalog

import (
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// This file has the steps with which package deploy replaces a service's members.

// List returns the stored list of a key, or nil. The caller must not modify it.
func (c *Catalog) List(key string) *storev1.MemberList {
	return c.records.current().byKey[key].memberList()
}

// Lists yields the stored lists, which the caller must not modify.
func (c *Catalog) Lists(yield func(*storev1.MemberList) bool) {
	for _, r := range c.records.current().byKey {
		if !yield(r.list) {
			return
		}
	}
}

// IsCurrent reports whether a node's version of the lists, which may be nil, has every stored change.
func (c *Catalog) IsCurrent(version *fleetv1.EndpointVersion) bool {
	return version != nil && fleet.CompareVersions(version, c.records.current().version) >= 0
}

// Uses reports whether a config that nodes serve needs the list of a key.
func (c *Catalog) Uses(key string) bool { return c.inUse()[key] != nil }

// Canaries returns the pending subset of the sorted addresses, and the number of active endpoints.
func Canaries(endpoints []model.Endpoint, addresses []string) (pending []string, active int) {
	for _, e := range endpoints {
		if e.State == model.EndpointActive {
			active++
		} else if e.State == model.EndpointPending && (Change{Addresses: addresses}).Has(e.Address) {
			pending = append(pending, e.Address)
		}
	}
	return pending, active
}

// servedEndpoints returns the endpoints that nodes receive. While a deploy is watched, its share of the requests is
// derived here rather than stored, so that it holds when other members come and go.
func servedEndpoints(list *storev1.MemberList) []model.Endpoint {
	endpoints, r := EndpointsOf(list.GetMembers()), LatestDeploy(list)
	if r.GetPhase() != storev1.Deploy_PHASE_WATCHING {
		return endpoints
	}
	next, percent := Change{Addresses: r.GetMembers()}, r.GetCanaryPercent()
	pending, active := Canaries(endpoints, next.Addresses)
	added, leaving := Change{Addresses: pending}, Change{Addresses: next.Others(list.GetMembers())}
	for i := range endpoints {
		switch e := &endpoints[i]; {
		case percent < 100 && added.Has(e.Address):
			e.State, e.Weight = model.EndpointCanary, percent*uint32(active)
		case percent < 100 && e.State == model.EndpointActive:
			e.Weight = (100 - percent) * uint32(len(pending))
		case percent < 100:
		case added.Has(e.Address):
			e.State = model.EndpointCanary
		case leaving.Has(e.Address) && len(pending) > 0 && r.GetOldFailing():
			e.State = model.EndpointPending
		case leaving.Has(e.Address) && len(pending) > 0:
			e.State, e.Weight = model.EndpointPending, model.ReplacedWeight
		}
	}
	return endpoints
}

// Others returns the addresses of the manually added members that the change does not name.
func (ch Change) Others(members []*storev1.Member) (addresses []string) {
	for _, m := range members {
		if !IsContainer(m) && !ch.Names(m) {
			addresses = append(addresses, m.GetAddress())
		}
	}
	return addresses
}

// Replace makes the change's addresses the only manually added members, and remembers the previous ones.
func (ch Change) Replace(list *storev1.MemberList, now time.Time) {
	active, _ := WithoutPending(list.Members)
	if previous := (Change{}).Others(active); !slices.Equal(previous, ch.Addresses) {
		list.Previous = previous
	}
	containers := slices.DeleteFunc(list.Members, func(m *storev1.Member) bool { return !IsContainer(m) })
	list.Members = ch.activate(containers, now)
}

// Stage returns a copy of members in which each missing address of the change is added as a pending member.
// Pending members left by a previous leader are dropped.
func (ch Change) Stage(members []*storev1.Member, expires time.Time) []*storev1.Member {
	kept, _ := WithoutPending(members) // left behind by a previous leader
	staged := slices.Clone(kept)
	for _, address := range ch.Addresses {
		m := &storev1.Member{
			Address: address, State: uint32(model.EndpointPending), Expires: timestamppb.New(expires),
		}
		if _, found := slices.BinarySearchFunc(kept, m, compareMembers); !found {
			staged = append(staged, m)
		}
	}
	return staged
}

func WithoutPending(members []*storev1.Member) ([]*storev1.Member, error) {
	return slices.DeleteFunc(slices.Clone(members), func(m *storev1.Member) bool {
		return m.GetNode() == "" && m.GetState() == uint32(model.EndpointPending)
	}), nil
}

// TryClaim reserves a service, or reports whether its current replacement is only cleaning up.
func (c *Catalog) TryClaim(key string, isEnding func() bool) (claimed, ending bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if other := c.replacing[key]; other != nil {
		return false, other()
	}
	c.replacing[key] = isEnding
	return true, false
}

func (c *Catalog) Release(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.replacing, key)
}
