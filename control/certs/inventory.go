package certs

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/certs/acme"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Inventory lists the certificates that nodes serve, and reports those that are about to expire.
type Inventory struct {
	o      Options
	issuer *Issuer

	mu sync.Mutex // guards leaves
	// leaves caches the parsed leaf certificates of the bundles in use. Parsing thousands of certificates for
	// each status request would be too slow.
	leaves map[bundle.Digest][]*fileLeaf

	reported map[string]string // last reported state, by issuer and serial; accessed only by Run
}

// fileLeaf is the leaf certificate of a resource. Bundles with the same resource share it.
type fileLeaf struct {
	model.LeafInfo
	resource, raw bundle.Sum // the hashes of the resource and of the certificate
}

// NewInventory returns an inventory of file-based certificates and those managed by issuer.
func NewInventory(o Options, issuer *Issuer) *Inventory { return &Inventory{o: o, issuer: issuer} }

// List returns the issued certificates and the certificates of every revision that is active or still served,
// sorted by name. The list of nodes serving each certificate is complete only on the leader.
func (c *Inventory) List() []*operatorv1.CertificateSummary {
	nodes := c.o.Presence.Nodes()
	files, issued := c.fromFiles(nodes), c.fromIssuer(nodes)
	markReplaced(files, issued)
	rows := append(files, issued...)
	slices.SortFunc(rows, func(a, b *operatorv1.CertificateSummary) int {
		return cmp.Or(slices.Compare(a.GetNames(), b.GetNames()), byExpiry(a, b))
	})
	return rows
}

// fromFiles returns the file-based certificates. A node serves all certificates in its applied revision.
func (c *Inventory) fromFiles(nodes []fleet.Node) []*operatorv1.CertificateSummary {
	servedBy, revisions, active := make(map[bundle.Digest][]string), make(map[bundle.Digest]uint64), bundle.Digest{}
	if a := c.o.Store.Active(); a != nil {
		active = a.Bundle.Digest()
		servedBy[active], revisions[active] = nil, a.Number
	}
	for _, n := range nodes { // sorted by name
		if digest, err := bundle.ParseDigest(n.Applied.GetDigest()); err == nil && n.Connected {
			servedBy[digest] = append(servedBy[digest], n.Name)
			revisions[digest] = n.Applied.GetRevision()
		}
	}
	rows := make(map[bundle.Sum]*operatorv1.CertificateSummary)
	newestFirst := func(a, b bundle.Digest) int { return cmp.Compare(revisions[b], revisions[a]) }
	for _, digest := range slices.SortedFunc(maps.Keys(servedBy), newestFirst) {
		for _, leaf := range c.leavesIn(digest, revisions[digest]) {
			if row := rows[leaf.raw]; row != nil {
				row.Nodes = slices.Sorted(slices.Values(slices.Concat(row.Nodes, servedBy[digest])))
				continue
			}
			row := leaf.Summarize(model.CertificateFromFile, c.o.Now())
			row.Nodes = servedBy[digest] // shared by all rows of the revision
			if digest != active {
				row.Reason = fmt.Sprintf("from revision %d, still served by these nodes", revisions[digest])
			}
			rows[leaf.raw] = row
		}
	}
	c.forgetExcept(servedBy)
	return slices.Collect(maps.Values(rows))
}

// leavesIn returns the certificates of a revision, or nil if the history no longer has it.
func (c *Inventory) leavesIn(digest bundle.Digest, revision uint64) []*fileLeaf {
	c.mu.Lock()
	defer c.mu.Unlock()
	leaves, ok := c.leaves[digest]
	if !ok {
		snapshot := c.o.Store.Active()
		if snapshot == nil || snapshot.Bundle.Digest() != digest {
			var err error
			if snapshot, err = c.o.Store.Get(revision); err != nil || snapshot.Bundle.Digest() != digest {
				return nil
			}
		}
		leaves = c.leavesOf(snapshot.Bundle.Section(model.KindCertificate))
		if c.leaves == nil {
			c.leaves = make(map[bundle.Digest][]*fileLeaf)
		}
		c.leaves[digest] = leaves
	}
	return leaves
}

// forgetExcept evicts the cached certificates of all bundles that are not in used.
func (c *Inventory) forgetExcept(used map[bundle.Digest][]string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.leaves, func(digest bundle.Digest, _ []*fileLeaf) bool {
		_, isUsed := used[digest]
		return !isUsed
	})
}

// fromIssuer returns a row for each issued certificate and for each name that has no certificate
// yet. A node counts as serving a certificate once it has acknowledged all store changes up to the
// certificate's last update.
func (c *Inventory) fromIssuer(nodes []fleet.Node) (rows []*operatorv1.CertificateSummary) {
	set, states := c.o.Store.EntrySet(), map[string]acme.State{}
	for _, s := range c.issuer.engine.States() {
		states[s.Name] = s
	}
	for _, e := range set.WithPrefix(acme.CertificatePrefix) {
		m := &fleetv1.IssuedCertificate{}
		if proto.Unmarshal(e.Value, m) != nil {
			continue
		}
		leaf := model.ParseLeaf(m.GetChainPem())
		if leaf == nil {
			continue
		}
		row := model.SummarizeCertificate(leaf, sourceOf(m.GetLocal()), c.o.Now())
		state := states[strings.TrimPrefix(e.Key, acme.CertificatePrefix)]
		row.Covered = state.Covered
		switch {
		case state.Failed:
			row.RenewalFailed, row.Reason = true, "not renewed: "+state.Describe() // pyservectl 0.3.0 matches the prefix
		case state.Waiting, row.CertificateState() == operatorv1.CertificateValid:
			row.Reason = state.Reason
		}
		stalled := state.Failed || state.Waiting
		if row.CertificateState() == operatorv1.CertificateValid && stalled && acme.IsUrgent(leaf, c.o.Now()) {
			row.State = string(operatorv1.CertificateExpiring)
		}
		for _, n := range nodes {
			if has := n.Status.GetIssued(); n.Connected && has.GetEpoch() == set.Epoch && has.GetNumber() >= e.Changed {
				row.Nodes = append(row.Nodes, n.Name)
			}
		}
		rows = append(rows, row)
		delete(states, state.Name)
	}
	for _, s := range states {
		row := &operatorv1.CertificateSummary{
			Names: []string{s.Name}, Source: sourceOf(s.Local), State: string(operatorv1.CertificatePending),
			Reason: s.Describe(), Covered: s.Covered,
		}
		if s.Failed {
			row.State = string(operatorv1.CertificateFailed)
		} else if s.Waiting {
			row.State = string(operatorv1.CertificateWaiting)
		}
		rows = append(rows, row)
	}
	return rows
}

func sourceOf(isLocal bool) string {
	if isLocal {
		return model.CertificateFromLocalCA
	}
	return model.CertificateFromACME
}

// markReplaced marks the expiring and expired files whose names all have a valid ACME certificate,
// which nodes serve once the file has expired.
func markReplaced(files, issued []*operatorv1.CertificateSummary) {
	var names []string
	for _, row := range issued {
		if row.CertificateState() == operatorv1.CertificateValid &&
			row.GetSource() == model.CertificateFromACME {
			names = append(names, row.GetNames()...)
		}
	}
	slices.Sort(names)

	isMissing := func(name string) bool { return !model.ListsHost(names, name) }
	for _, row := range files {
		state := row.CertificateState()
		isEnding := state == operatorv1.CertificateExpiring || state == operatorv1.CertificateExpired
		if isEnding && len(row.GetNames()) > 0 && !slices.ContainsFunc(row.GetNames(), isMissing) {
			row.Covered, row.Reason = true, "ACME certificates replace it: remove it from the config"
		}
	}
}

// leavesOf parses the certificates of a section that no cached bundle has. The caller holds mu.
func (c *Inventory) leavesOf(section bundle.Section) []*fileLeaf {
	known := make(map[bundle.Sum]*fileLeaf, section.Len())
	for _, leaves := range c.leaves {
		for _, leaf := range leaves {
			known[leaf.resource] = leaf
		}
	}

	leaves := make([]*fileLeaf, 0, section.Len())
	for i := range section.Len() {
		if leaf := known[section.Sum(i)]; leaf != nil {
			leaves = append(leaves, leaf)
			continue
		}
		m := &resourcev1.Certificate{}
		if section.At(i).Decode(m) != nil {
			continue // written by a newer version
		}
		if leaf := model.ParseLeaf(m.GetChainPem()); leaf != nil {
			leaves = append(leaves, &fileLeaf{model.NewLeafInfo(leaf), section.Sum(i),
				sha256.Sum256(leaf.Raw)})
		}
	}
	return leaves
}
