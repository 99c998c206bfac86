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
	// duplicateRetention is the period for which a duplicate identity is reported after its last connection attempt.
	// The duplicate retries within seconds, but possibly against another control node.
	duplicateRetention = 30 * time.Second
	// maxCopies limits the duplicate identities tracked locally and per follower.
	maxCopies = 1000
)

// copiedIdentity records a second process using a node's identity.
type copiedIdentity struct {
	address string // address of the second process
	last    time.Time
}

// copies maps each node name to the second process that uses the node's identity.
type copies map[string]copiedIdentity

// add records a duplicate node identity and reports whether it is new.
func (c copies) add(name, address string, now time.Time) (fresh bool) {
	for known, copied := range c {
		if now.Sub(copied.last) > duplicateRetention {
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

// recordCopy records a process that was rejected for using a copy of a node's identity.
func (f *Fleet) recordCopy(ctx context.Context, name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.addCopy(f.copies, name, remoteHost(ctx))
}

// addCopy records in c a duplicate process that uses a node's identity, and adds a journal event if the
// duplicate is new. The caller must hold mu.
func (f *Fleet) addCopy(c copies, name, address string) {
	if !c.add(name, address, f.options.Now()) {
		return
	}
	f.options.Journal.Add(journal.NodeCopied, name, DuplicateNote(address))
	f.notify()
}

// DuplicateNote returns the status note for a duplicate process at address.
func DuplicateNote(address string) string {
	if address == "" {
		address = "another address"
	}
	return "a second process at " + address + " uses a copy of this node's data directory and is not ready"
}

// DuplicateIdentities maps the name of each duplicated node to the second process's address.
func (f *Fleet) DuplicateIdentities() map[string]string {
	f.mu.Lock()
	defer f.mu.Unlock()
	out := map[string]string{}
	add := func(c copies) {
		for name, copied := range c {
			if f.options.Now().Sub(copied.last) <= duplicateRetention {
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

// copyReports returns the duplicate node identities to report to the leader.
func (f *Fleet) copyReports() []*replicav1.CopiedIdentity {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []*replicav1.CopiedIdentity
	for name, copied := range f.copies {
		if f.options.Now().Sub(copied.last) <= duplicateRetention {
			out = append(out, &replicav1.CopiedIdentity{Node: name, Address: copied.address})
		}
	}
	return out
}

// remoteHost returns the client's IP address, or "" if it is unknown.
func remoteHost(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return ""
	}
	return hostPart(p.Addr)
}

// hostOf returns the value for Node.Host: the peer's remote host, or Options.Host if the peer connected from the
// control node's own address.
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
