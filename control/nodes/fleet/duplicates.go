package fleet

import (
	"context"
	"net"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/pyserve/pyserve/control/journal"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

const (
	// copyMemory is how long a copied identity is reported after the copy's last attempt to connect. The copy retries within
	// seconds, but perhaps at another control.
	copyMemory = 30 * time.Second
	// maxCopies bounds the copied identities that this control remembers, and those that one follower can report.
	maxCopies = 1000
)

// copiedIdentity is a node's identity that a second process uses.
type copiedIdentity struct {
	address string // of the second process
	last    time.Time
}

// copies are copied identities by the node's name.
type copies map[string]copiedIdentity

// add stores a copy and reports whether it is new.
func (c copies) add(name, address string, now time.Time) (fresh bool) {
	for known, copied := range c {
		if now.Sub(copied.last) > copyMemory {
			delete(c, known)
		}
	}
	_, known := c[name]
	if !known && len(c) >= maxCopies {
		return false
	}
	c[name] = copiedIdentity{address, now}
	return !known
}

// recordCopy records a process that was refused because it has a copy of a node's identity.
func (f *Fleet) recordCopy(ctx context.Context, name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.addCopy(f.copies, name, remoteHost(ctx))
}

// addCopy adds a copy to c, and reports a new one. The caller holds mu.
func (f *Fleet) addCopy(c copies, name, address string) {
	if !c.add(name, address, f.options.Now()) {
		return
	}
	f.options.Journal.Add(journal.NodeCopied, name, DuplicateNote(address))
	f.notify()
}

// DuplicateNote describes the second process at an address.
func DuplicateNote(address string) string {
	if address == "" {
		address = "another address"
	}
	return "a second process uses its identity, at " + address + ": its data directory was copied; that process is not ready"
}

// DuplicateIdentities returns the copied identities: the address of the second process by the node's name.
func (f *Fleet) DuplicateIdentities() map[string]string {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := map[string]string{}
	add := func(c copies) {
		for name, copied := range c {
			if f.options.Now().Sub(copied.last) <= copyMemory {
				out[name] = copied.address
			}
		}
	}
	for _, fl := range f.followers {
		add(fl.copies)
	}
	add(f.copies)
	return out
}

// copyReports returns the copies for the leader.
func (f *Fleet) copyReports() []*replicav1.CopiedIdentity {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []*replicav1.CopiedIdentity
	for name, copied := range f.copies {
		if f.options.Now().Sub(copied.last) <= copyMemory {
			out = append(out, &replicav1.CopiedIdentity{Node: name, Address: copied.address})
		}
	}
	return out
}

// remoteHost returns the address of a stream's client without its port, or "".
func remoteHost(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ""
	}
	return hostPart(p.Addr)
}

// hostOf returns the address for Node.Host.
func (f *Fleet) hostOf(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if ok && p.LocalAddr != nil && hostPart(p.LocalAddr) == hostPart(p.Addr) {
		return f.options.Host
	}
	return remoteHost(ctx)
}

func hostPart(address net.Addr) string {
	host, _, err := net.SplitHostPort(address.String())
	if err != nil {
		return ""
	}
	return host
}
