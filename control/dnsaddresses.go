package control

import (
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/pyserve/pyserve/control/nodes/fleet"
)

// maxPublicAddresses bounds how many addresses of one node are published.
const maxPublicAddresses = 16

// lossConfirmation is how long the loss of most nodes must last before their records are removed: it may be this control that is cut off, and
// the few nodes that are left would get all clients.
const lossConfirmation = 15 * time.Second

// servingAddresses returns the public addresses of the nodes that serve clients, sorted. gossip has the state of each node as gossip sees
// it, and silent reports whether a connected node sends nothing.
//
// A node without a stream serves as long as gossip sees it: it only lost control. If its address is unknown, complete is false.
func servingAddresses(nodes []fleet.Node, gossip map[string]string, silent func(name string) bool, now time.Time) (addresses []netip.Addr, complete bool) {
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

// publicAddresses returns the addresses at which clients reach a node: those of its --public-address, or the one that it listens on, or the
// one that it connects from if it listens on all. Without --public-address, loopback addresses are not published.
func publicAddresses(n fleet.Node) (out []netip.Addr) {
	for _, text := range n.Status.GetPublicAddresses() {
		if a, err := netip.ParseAddr(text); err == nil && !a.IsUnspecified() && !a.IsMulticast() && a.Zone() == "" && len(out) < maxPublicAddresses {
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
