package certs

import (
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/nodes/fleet"
)

// maxPublicAddresses bounds how many addresses of one node are published.
const maxPublicAddresses = 16

// lossConfirmation delays removing the records when most nodes disappear at once. The leader itself may be cut off,
// and the few remaining nodes would get all clients.
const lossConfirmation = 15 * time.Second

// servingAddresses returns the public addresses of the serving nodes, sorted. gossip maps a node to its gossip state,
// and silent reports whether a connected node has stopped sending.
//
// A disconnected node counts as serving while gossip sees it. If its address is unknown, complete is false.
func servingAddresses(
	nodes []fleet.Node, gossip map[string]string, silent func(name string) bool, now time.Time,
) (addresses []netip.Addr, complete bool) {
	complete = true
	var lost []netip.Addr // of the nodes that have just disappeared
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

// publicAddresses returns a node's --public-address, else its listen address, else the source address of its stream.
// Loopback addresses are published only if they are explicit.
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
