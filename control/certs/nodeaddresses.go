package certs

import (
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/nodes/fleet"
)

// maxPublicAddresses is the maximum number of addresses published per node.
const maxPublicAddresses = 16

// lossConfirmation is the delay before DNS records are removed when most nodes disappear at once. The cause may
// be that the leader itself is partitioned, and removing the records would send all traffic to the few remaining
// nodes.
const lossConfirmation = 15 * time.Second

// servingAddresses returns the sorted public addresses of the serving nodes. gossip maps node names to gossip
// states, and silent reports whether a connected node has stopped sending.
//
// A disconnected node counts as serving while gossip considers it alive or suspect. If its address is
// unknown, complete is false.
func servingAddresses(
	nodes []fleet.Node, gossip map[string]string, silent func(name string) bool, now time.Time,
) (addresses []netip.Addr, complete bool) {
	complete = true
	var lost []netip.Addr // addresses of nodes that just disappeared
	serving, lostNodes := 0, 0
	for _, n := range nodes {
		switch inGossip := gossip[n.Name] == "alive" || gossip[n.Name] == "suspect"; {
		case n.Left || n.Applied == nil && n.Status != nil || n.Status.GetDraining():
		case !inGossip && (!n.Connected || silent(n.Name)):
			if n.Status != nil && (n.Connected || now.Sub(n.Since) < lossConfirmation) {
				lost = append(lost, publicAddresses(n)...)
				lostNodes++
			}
		case n.Status == nil:
			complete = false
		default:
			addresses = append(addresses, publicAddresses(n)...)
			serving++
		}
	}
	if serving > 0 && lostNodes > serving {
		addresses = append(addresses, lost...)
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	return slices.Compact(addresses), complete
}

// correctHosts returns the nodes with a better Host where that is the address of a load balancer or a
// NAT gateway: several nodes share it, or it is a control node's endpoint. The node's gossip address
// replaces it, unless that would put a private address in place of a public one.
func correctHosts(nodes []fleet.Node, controls []string) []fleet.Node {
	users := map[string]int{}
	for _, n := range nodes {
		if n.Connected {
			users[n.Host]++
		}
	}
	isControl := map[string]bool{}
	for _, endpoint := range controls {
		host, _, _ := net.SplitHostPort(endpoint)
		isControl[host] = true
	}

	nodes = slices.Clone(nodes)
	for i, n := range nodes {
		source, err := netip.ParseAddr(n.Host)
		gossip, _ := netip.ParseAddrPort(n.Status.GetGossipAddress())
		own := gossip.Addr()
		others := users[n.Host]
		if n.Connected {
			others--
		}
		switch {
		case err != nil || others == 0 && !isControl[n.Host]:
		case own.IsLoopback(): // it is on this machine
		case own.IsValid() && (!own.IsPrivate() || source.IsPrivate() || source.IsLoopback()):
			nodes[i].Host = own.String()
		case others > 0:
			nodes[i].Host = ""
		}
	}
	return nodes
}

// nodes returns the listed nodes, with their corrected hosts.
func (o Options) nodes() []fleet.Node {
	var controls []string
	for _, server := range o.Store.Replica.Servers() {
		controls = append(controls, server.Endpoint)
	}
	return correctHosts(o.Presence.Nodes(), controls)
}

// publicAddresses returns a node's --public-address values, falling back to its listen address and then to
// its stream's source address. Loopback addresses are published only if set explicitly.
func publicAddresses(n fleet.Node) (out []netip.Addr) {
	for _, text := range n.Status.GetPublicAddresses() {
		a, err := netip.ParseAddr(text)
		if err == nil && !a.IsUnspecified() && !a.IsMulticast() && a.Zone() == "" && len(out) < maxPublicAddresses {
			out = append(out, a.Unmap())
		}
	}
	if out != nil {
		return out
	}
	host, _, _ := net.SplitHostPort(n.Status.GetListen())
	a, err := netip.ParseAddr(host)
	if err != nil || a.IsUnspecified() {
		a, err = netip.ParseAddr(n.Host)
	}
	if a = a.Unmap(); err != nil || a.IsLoopback() || a.IsUnspecified() || a.IsLinkLocalUnicast() {
		return nil
	}
	return []netip.Addr{a}
}
