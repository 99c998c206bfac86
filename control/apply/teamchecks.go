package apply

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// TeamChecker validates the teams' routes and service members against their grants and the cluster's addresses. The
// same check runs whichever of them changes, so the order of changes does not matter.
type TeamChecker struct {
	Store *store.Store
	Fleet *fleet.Fleet
	// OwnAddresses returns this control node's listen addresses.
	OwnAddresses func() []string
	// Staged returns the bundle of the running wave rollout, or nil.
	Staged func() *bundle.Bundle
	// Members returns the addresses of the manually added members, by service.
	Members func() map[string][]string
}

// cluster returns the cluster's own addresses, including those of the listeners in next, which may be nil.
func (t *TeamChecker) cluster(next map[string]*resourcev1.Listener) *teams.Cluster {
	c := &teams.Cluster{}
	// Other control nodes and older nodes do not report their admin address, so assume the default ports.
	for _, address := range append(t.OwnAddresses(), ":7401", ":7410") {
		c.AddManagement(address)
	}
	for _, s := range t.Store.Replica.Servers() {
		c.AddManagement(s.Endpoint)
		c.AddManagement(s.RaftAddress)
		c.AddManagement(s.GossipAddress)
	}
	bound := map[string][]string{} // ports by listener
	for _, n := range t.Fleet.Nodes() {
		c.AddManagement(n.Status.GetGossipAddress())
		for _, host := range append([]string{n.Host}, n.Status.GetPublicAddresses()...) {
			c.AddManagement(net.JoinHostPort(host, strconv.Itoa(int(n.Status.GetAdminPort()))))
		}
		c.AddListener(n.Status.GetListen())
		for _, l := range n.Status.GetListeners() {
			c.AddListener(l.GetListen())
			if _, port, err := net.SplitHostPort(l.GetListen()); err == nil {
				bound[l.GetName()] = append(bound[l.GetName()], port)
			}
		}
	}
	var active map[string]*resourcev1.Listener
	if revision := t.Store.Active(); revision != nil {
		active = listenersOf(revision.Bundle)
	}
	for _, listeners := range []map[string]*resourcev1.Listener{active, listenersOf(t.Staged()), next} {
		for name, l := range listeners {
			// If all nodes override a listener's address with --listen, its configured port is unused.
			ports := bound[model.ListenerDisplayName(name)]
			if ports == nil || slices.Contains(ports, fmt.Sprint(cmp.Or(active[name], l).GetPort())) {
				c.AddListener(net.JoinHostPort(l.GetHost(), fmt.Sprint(l.GetPort())))
			}
		}
	}
	return c
}

// listenersOf decodes only the listeners of b, which may be nil.
func listenersOf(b *bundle.Bundle) map[string]*resourcev1.Listener {
	if b == nil {
		return nil
	}
	all, section := map[string]*resourcev1.Listener{}, b.Section(model.KindListener)
	for i := range section.Len() {
		if l := (&resourcev1.Listener{}); section.At(i).Decode(l) == nil { // decoding the revision reports the error
			all[section.At(i).Name] = l
		}
	}
	return all
}

// violations returns a problem for each route in state and each service member of the given teams that exceeds its
// team's grant or reaches the cluster itself.
func (t *TeamChecker) violations(all []teams.Team, state teams.State, c *teams.Cluster) (problems []teams.Problem) {
	grants := map[string]teams.Grant{}
	for _, team := range all {
		if grants[team.Name] = team.Grant; state[team.Name] != nil {
			problems = append(problems, teams.Check(state[team.Name], team.Grant, c)...)
		}
	}
	members := t.Members()
	for _, service := range slices.Sorted(maps.Keys(members)) {
		g, owned := grants[model.TeamOf(service)]
		for _, address := range members[service] {
			if err := g.CheckEndpoint(c, address); owned && err != nil {
				problems = append(problems, teams.Problem{Message: fmt.Sprintf("service %s: %v", service, err)})
			}
		}
	}
	return problems
}

// checkCluster returns the team-related problems of a new cluster config. A violation that the active config has too
// is only a warning, so that it does not block unrelated changes.
func (r *Revisions) checkCluster(next *model.Resources) ([]teams.Problem, error) {
	all, err := r.teams.List()
	if err != nil || len(all) == 0 {
		return nil, err
	}
	var state teams.State
	if active := r.store.Active(); active != nil && teams.IsJoined(active.Document) {
		decoded, err := r.decode(active)
		if err != nil {
			return nil, err
		}
		state = decoded.state
	}
	problems := r.checker.violations(all, state, r.checker.cluster(next.Listeners()))
	known := map[teams.Problem]bool{}
	if len(problems) > 0 {
		for _, p := range r.checker.violations(all, state, r.checker.cluster(nil)) {
			known[p] = true
		}
	}
	for i, p := range problems {
		if problems[i].Warning = known[p]; !known[p] {
			problems[i].Message += " by this config: choose another port, or change the team's backends first with --team"
		}
	}
	for _, name := range slices.Sorted(maps.Keys(next.Routes)) {
		if team := r.teams.Owner(name); team != "" {
			message := fmt.Sprintf("names starting with %q are reserved for team %s", team+"/", team)
			problems = append(problems, teams.Problem{Route: name, Message: message})
		}
	}
	return problems, nil
}
