package certs

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/journal"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// expiryCheckInterval is the interval at which the leader checks for expiring certificates.
const expiryCheckInterval = time.Hour

// The pause after a check is expiryCheckPause times its duration, up to maxExpiryCheckPause. It bounds the cost while
// thousands of certificates are issued.
const (
	expiryCheckPause    = 50
	maxExpiryCheckPause = 10 * time.Second
)

// expiring returns the certificates that are overdue for renewal, earliest expiry first.
func (c *Inventory) expiring() (rows []*operatorv1.CertificateSummary) {
	if a := c.o.Store.Active(); a != nil {
		for _, leaf := range c.leavesIn(a.Bundle.Digest(), a.Number) {
			if leaf.ExpiresSoon(c.o.Now()) {
				rows = append(rows, leaf.Summarize(model.CertificateFromFile, c.o.Now()))
			}
		}
	}
	issued := c.fromIssuer(nil)
	markReplaced(rows, issued)
	for _, row := range issued {
		if state := row.CertificateState(); state == operatorv1.CertificateExpired || state == operatorv1.CertificateExpiring {
			rows = append(rows, row)
		}
	}
	slices.SortFunc(rows, byExpiry)
	return rows
}

func byExpiry(a, b *operatorv1.CertificateSummary) int {
	return cmp.Or(a.GetExpires().AsTime().Compare(b.GetExpires().AsTime()), cmp.Compare(a.GetSerial(), b.GetSerial()))
}

// Run monitors certificates until ctx is done. On the leader, it records an event when a certificate becomes
// overdue for renewal and when it expires.
func (c *Inventory) Run(ctx context.Context) {
	tick := time.NewTicker(expiryCheckInterval)
	defer tick.Stop()
	var checked inventoryVersion
	for {
		changed := c.o.Store.Changed()
		if now := c.version(); now != checked { // skip unrelated store changes, such as nodes joining or leaving
			began := time.Now()
			c.reportExpiring()
			checked = now
			_ = backoff.Sleep(ctx, min(expiryCheckPause*time.Since(began), maxExpiryCheckPause)) // the select checks ctx
		}
		select {
		case <-tick.C:
			checked = inventoryVersion{}
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// inventoryVersion changes whenever the set of certificates may have changed.
type inventoryVersion struct {
	leads                    bool
	revision, epoch, changes uint64
}

func (c *Inventory) version() inventoryVersion {
	set := c.o.Store.EntrySet()
	v := inventoryVersion{leads: c.o.Store.IsLeader(), epoch: set.Epoch, changes: set.Changes}
	if active := c.o.Store.Active(); active != nil {
		v.revision = active.Number
	}
	return v
}

func (c *Inventory) reportExpiring() {
	if !c.o.Store.IsLeader() {
		c.reported = nil
		return
	}
	next := make(map[string]string)
	for _, row := range c.expiring() {
		key := row.GetIssuer() + row.GetSerial()
		if next[key] = row.GetState(); c.reported[key] != row.GetState() {
			c.o.Journal.Add(journal.CertificateEnding, firstName(row), expiryText(row))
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

func expiryText(row *operatorv1.CertificateSummary) string {
	verb := "expires"
	if row.CertificateState() == operatorv1.CertificateExpired {
		verb = "expired"
	}
	return fmt.Sprintf("the certificate %s on %s: %s", verb, row.GetExpires().AsTime().Format(time.DateOnly), row.GetReason())
}

// Note returns a status note that summarizes the certificates overdue for renewal, or "" if there are none.
func (c *Inventory) Note() string {
	rows := c.expiring()
	if len(rows) == 0 {
		return ""
	}
	note := firstName(rows[0]) + ": " + expiryText(rows[0])
	if more := len(rows) - 1; more > 0 {
		note += fmt.Sprintf("; %d more expire soon (pyservectl get certificates)", more)
	}
	return note
}
