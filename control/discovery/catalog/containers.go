package catalog

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// serviceWrites returns the writes that remove expired members and apply container changes. A service in use
// always gets an endpoint list, even if empty, because nodes would otherwise keep a stale list.
func (l *leader) serviceWrites(s *snapshot, used backends) (writes []*write) {
	reported, silent := containers(dockerHosts(l.Presence.RegisteredNodes(), l.Presence.Forgotten), l.hosts.lookup)
	keys := map[string]bool{}
	for key := range reported {
		keys[key] = true
	}
	for key := range s.byKey {
		keys[key] = isService(key)
	}
	for key := range used {
		keys[key] = isService(key)
	}
	now := l.Now()
	l.mu.Lock()
	replacing := maps.Clone(l.replacing) // a replacement may outlast the TTL of a retained member
	l.mu.Unlock()
	for key, service := range keys {
		if !service {
			continue
		}
		edit := func(old *storev1.MemberList) (*storev1.MemberList, error) {
			members := slices.DeleteFunc(slices.Clone(old.GetMembers()), func(m *storev1.Member) bool {
				return m.GetNode() != "" && !silent[m.GetNode()] || replacing[key] == nil && l.term.expired(m, now)
			})
			members = append(members, reported[key]...)
			slices.SortFunc(members, compareMembers)
			if old != nil && slices.EqualFunc(old.GetMembers(), members, func(a, b *storev1.Member) bool {
				return compareMembers(a, b) == 0 && a.GetState() == b.GetState()
			}) {
				return old, nil
			}
			return withMembers(old, members), nil
		}
		old := s.byKey[key].memberList()
		if next, _ := edit(old); next != old {
			writes = append(writes, &write{key: key, edit: edit})
		}
	}
	return writes
}

// dockerHosts returns the nodes whose containers may be service members. It excludes only nodes that shut down
// long ago, because a node partitioned from the control nodes may have healthy containers indefinitely.
func dockerHosts(registered []fleet.Node, forgotten func(fleet.Node) bool) []fleet.Node {
	return slices.DeleteFunc(registered, func(n fleet.Node) bool { return n.Left && forgotten(n) })
}

// containers returns the valid containers by list key, and the nodes whose containers are currently unknown.
// The stored members of those nodes are kept, because containers outlive the node process.
func containers(nodes []fleet.Node, lookup lookupFunc) (members map[string][]*storev1.Member, silent map[string]bool) {
	members, silent = map[string][]*storev1.Member{}, map[string]bool{}
	for _, node := range nodes {
		report := node.Status.GetDocker()
		if !node.Connected || report != nil && !report.GetListed() {
			silent[node.Name] = true
			continue
		}
		for _, c := range report.GetContainers() {
			if address, err := containerAddress(node.Host, c, lookup); err == nil {
				key := endpointlist.ServicePrefix + c.GetService()
				members[key] = append(members[key],
					&storev1.Member{Address: address, State: c.GetState(), Node: node.Name, Container: c.GetName()})
			}
		}
	}
	return members, silent
}

// containerAddress returns the address at which the cluster reaches a container. Its host must match the
// source address of the node's connection, or one compromised node could redirect all traffic.
func containerAddress(nodeHost string, c *fleetv1.Container, lookup lookupFunc) (string, error) {
	if c.GetProblem() != "" {
		return "", errors.New(c.GetProblem())
	}
	if err := endpointlist.CheckService(c.GetService()); err != nil {
		return "", err
	}
	if c.GetState() > uint32(model.EndpointMissing) {
		return "", fmt.Errorf("unknown container state %d", c.GetState())
	}
	host, port, err := net.SplitHostPort(c.GetAddress())
	if err != nil {
		return "", err
	}
	if nodeHost == "localhost" {
		nodeHost = "127.0.0.1"
	}
	own, _ := netip.ParseAddr(nodeHost)
	ip, _ := netip.ParseAddr(host)
	switch {
	case host == "":
		host = nodeHost
	case ip.IsValid() && ip.Unmap() == own.Unmap(), ip.IsLoopback() && own.IsLoopback():
	case !own.IsValid() && ip.IsValid() && !ip.IsLoopback() && slices.Contains(lookup(nodeHost), ip.Unmap()):
	default:
		return "", fmt.Errorf("%s is not the node's address; publish the port on %s or on all addresses", host, nodeHost)
	}
	return endpointlist.ParseAddress(net.JoinHostPort(host, port))
}

// maxNotes limits the number of notes about ignored containers.
const maxNotes = 10

// Notes describes the labeled containers that are not members of their service.
func (c *Catalog) Notes() (notes []string) {
	ignored := 0
	for _, node := range c.Fleet.Nodes() {
		if !node.Connected {
			continue
		}
		for _, container := range node.Status.GetDocker().GetContainers() {
			if _, err := containerAddress(node.Host, container, c.hosts.lookup); err != nil {
				if ignored++; ignored <= maxNotes {
					notes = append(notes,
						fmt.Sprintf("container %s on node %s is ignored: %v", container.GetName(), node.Name, err))
				}
			}
		}
	}
	if ignored > maxNotes {
		notes = append(notes, fmt.Sprintf("%d more containers are ignored", ignored-maxNotes))
	}
	return notes
}

// describeChange summarizes the differences between two member lists, or returns "".
func describeChange(before, after []*storev1.Member) string {
	delta := (&endpointlist.List{Endpoints: EndpointsOf(after)}).Message(&endpointlist.List{Endpoints: EndpointsOf(before)})
	byVerb := map[string][]string{"removed": delta.GetRemoved()}
	for _, e := range delta.GetEndpoints() {
		verb := "added"
		if state := model.EndpointState(e.GetState()); state != model.EndpointActive {
			verb = stateName(state)
		}
		byVerb[verb] = append(byVerb[verb], e.GetAddress())
	}
	var parts []string
	for _, verb := range []string{"added", "pending", "terminating", "missing", "removed"} {
		if addresses := byVerb[verb]; len(addresses) > 0 {
			parts = append(parts, verb+" "+Abbreviate(addresses))
		}
	}
	return strings.Join(parts, "; ")
}

// Abbreviate joins the first few items with commas and appends the number of omitted items, if any.
func Abbreviate(items []string) string {
	const shown = 5
	if len(items) <= shown {
		return strings.Join(items, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(items[:shown], ", "), len(items)-shown)
}

func stateName(state model.EndpointState) string {
	return [...]string{"active", "pending", "terminating", "missing", "canary", "unknown"}[min(state, model.EndpointCanary+1)]
}

func IsContainer(m *storev1.Member) bool { return m.GetNode() != "" }
