package control

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// certificateCheckInterval is how often the leader looks for certificates that end soon.
const certificateCheckInterval = time.Hour

// Certificates reports which certificates the nodes serve, and records an event when one should have been renewed.
type Certificates struct {
	store    *store.Store
	presence *nodes.Presence
	journal  *journal.Journal
	now      func() time.Time
	issuance *Issuance

	mu sync.Mutex // guards leaves
	// leaves are the certificates of the bundles that nodes serve. Parsing thousands of them for each status would take too long.
	leaves map[bundle.Digest][]*x509.Certificate

	reported map[string]string // the states that events have reported, by serial number; belongs to run
}

// List returns the certificates of the active revision, those that nodes still serve from another one, and the issued ones. It sorts them by
// name. It is complete on the leader, which knows all nodes.
func (c *Certificates) List() []*operatorv1.CertificateSummary {
	nodes := c.presence.Nodes()
	rows := append(c.fromFiles(nodes), c.issued(nodes)...)
	slices.SortFunc(rows, func(a, b *operatorv1.CertificateSummary) int {
		return cmp.Or(slices.Compare(a.GetNames(), b.GetNames()), a.GetExpires().AsTime().Compare(b.GetExpires().AsTime()), cmp.Compare(a.GetSerial(), b.GetSerial()))
	})
	return rows
}

// fromFiles returns the certificates of documents. A node serves all those of the revision that it has applied.
func (c *Certificates) fromFiles(nodes []fleet.Node) []*operatorv1.CertificateSummary {
	servedBy, revisions, active := make(map[bundle.Digest][]string), make(map[bundle.Digest]uint64), bundle.Digest{}
	if a := c.store.Active(); a != nil {
		active = a.Bundle.Digest()
		servedBy[active], revisions[active] = nil, a.Number
	}
	for _, n := range nodes { // sorted by name
		if digest, err := bundle.ParseDigest(n.Applied.GetDigest()); err == nil && n.Connected {
			servedBy[digest] = append(servedBy[digest], n.Name)
			revisions[digest] = n.Applied.GetRevision()
		}
	}
	rows := make(map[string]*operatorv1.CertificateSummary)
	for _, digest := range slices.SortedFunc(maps.Keys(servedBy), func(a, b bundle.Digest) int { return cmp.Compare(revisions[b], revisions[a]) }) {
		for _, leaf := range c.leavesIn(digest, revisions[digest]) {
			if row := rows[string(leaf.Raw)]; row != nil {
				row.Nodes = slices.Sorted(slices.Values(slices.Concat(row.Nodes, servedBy[digest])))
				continue
			}
			row := config.SummarizeCertificate(leaf, config.CertificateFromFile, c.now())
			row.Nodes = servedBy[digest] // one list for thousands of certificates
			if digest != active {
				row.Reason = fmt.Sprintf("of revision %d, which these nodes still serve", revisions[digest])
			}
			rows[string(leaf.Raw)] = row
		}
	}
	c.forgetExcept(servedBy)
	return slices.Collect(maps.Values(rows))
}

// leavesIn returns the certificates of a revision, or nil if the history no longer has it.
func (c *Certificates) leavesIn(digest bundle.Digest, revision uint64) []*x509.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()
	leaves, ok := c.leaves[digest]
	if !ok {
		snapshot := c.store.Active()
		if snapshot == nil || snapshot.Bundle.Digest() != digest {
			var err error
			if snapshot, err = c.store.Get(revision); err != nil || snapshot.Bundle.Digest() != digest {
				return nil
			}
		}
		leaves = leavesOf(snapshot.Bundle.Section(config.KindCertificate))
		if c.leaves == nil {
			c.leaves = make(map[bundle.Digest][]*x509.Certificate)
		}
		c.leaves[digest] = leaves
	}
	return leaves
}

// forgetExcept frees the certificates of bundles that no node serves.
func (c *Certificates) forgetExcept(used map[bundle.Digest][]string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.leaves, func(digest bundle.Digest, _ []*x509.Certificate) bool { _, isUsed := used[digest]; return !isUsed })
}

// ending returns the certificates of the active revision that should have been renewed, and the issued ones whose renewal has failed for long.
// The one that ends first is first.
func (c *Certificates) ending() (rows []*operatorv1.CertificateSummary) {
	if a := c.store.Active(); a != nil {
		for _, leaf := range c.leavesIn(a.Bundle.Digest(), a.Number) {
			if config.ExpiresSoon(leaf.NotAfter, c.now()) {
				rows = append(rows, config.SummarizeCertificate(leaf, config.CertificateFromFile, c.now()))
			}
		}
	}
	for _, row := range c.issued(nil) {
		if row.State == "expired" || row.State == "expiring" {
			rows = append(rows, row)
		}
	}
	slices.SortFunc(rows, func(a, b *operatorv1.CertificateSummary) int {
		return cmp.Or(a.GetExpires().AsTime().Compare(b.GetExpires().AsTime()), cmp.Compare(a.GetSerial(), b.GetSerial()))
	})
	return rows
}

func leavesOf(section bundle.Section) []*x509.Certificate {
	leaves := make([]*x509.Certificate, 0, section.Len())
	for i := range section.Len() {
		m := &resourcev1.Certificate{}
		if section.At(i).Decode(m) != nil {
			continue // a newer version has applied it
		}
		if leaf := leafOf(m.GetChainPem()); leaf != nil {
			leaves = append(leaves, leaf)
		}
	}
	return leaves
}

// leafOf returns the first certificate of a chain in PEM, or nil if it cannot be read.
func leafOf(chain []byte) *x509.Certificate {
	block, _ := pem.Decode(chain)
	if block == nil {
		return nil
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil
	}
	return leaf
}

// run records an event when a certificate should have been renewed, and when it has expired. Only the leader does.
func (c *Certificates) run(ctx context.Context) {
	tick := time.NewTicker(certificateCheckInterval)
	defer tick.Stop()
	var checked certificateVersion
	for {
		changed := c.store.Changed()
		if now := c.version(); now != checked { // the store also changes when nodes come and go
			c.reportEnding()
			checked = now
		}
		select {
		case <-tick.C:
			checked = certificateVersion{}
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// certificateVersion identifies the certificates of a moment.
type certificateVersion struct {
	leads                    bool
	revision, epoch, changes uint64
}

func (c *Certificates) version() certificateVersion {
	set := c.store.EntrySet()
	v := certificateVersion{leads: c.store.IsLeader(), epoch: set.Epoch, changes: set.Changes}
	if active := c.store.Active(); active != nil {
		v.revision = active.Number
	}
	return v
}

func (c *Certificates) reportEnding() {
	if !c.store.IsLeader() {
		c.reported = nil
		return
	}
	next := make(map[string]string)
	for _, row := range c.ending() {
		key := row.GetIssuer() + row.GetSerial()
		if next[key] = row.GetState(); c.reported[key] != row.GetState() {
			c.journal.Add(journal.CertificateEnding, firstName(row), endingText(row))
		}
	}
	c.reported = next
}

func firstName(row *operatorv1.CertificateSummary) string {
	if len(row.GetNames()) == 0 {
		return "serial " + row.GetSerial()
	}
	return row.GetNames()[0]
}

func endingText(row *operatorv1.CertificateSummary) string {
	verb := "expires"
	if row.GetState() == "expired" {
		verb = "has expired"
	}
	return fmt.Sprintf("the certificate %s on %s: %s", verb, row.GetExpires().AsTime().Format(time.DateOnly), row.GetReason())
}

// note describes the certificates that should have been renewed, for status; empty: there are none.
func (c *Certificates) note() string {
	rows := c.ending()
	if len(rows) == 0 {
		return ""
	}
	note := firstName(rows[0]) + ": " + endingText(rows[0])
	if more := len(rows) - 1; more > 0 {
		note += fmt.Sprintf("; %d more end soon (pyservectl get certificates)", more)
	}
	return note
}
