package control

import (
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/control/certs/acme"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// issued returns the certificates that control has obtained, and the names that have none yet. A node serves a certificate if it has confirmed
// the moment of its last change, or a later one.
func (c *Certificates) issued(nodes []fleet.Node) (rows []*operatorv1.CertificateSummary) {
	set, states := c.store.EntrySet(), map[string]acme.State{}
	for _, s := range c.issuance.States() {
		states[s.Name] = s
	}
	for _, e := range set.WithPrefix(CertificatePrefix) {
		m := &fleetv1.IssuedCertificate{}
		if proto.Unmarshal(e.Value, m) != nil {
			continue
		}
		leaf := leafOf(m.GetChainPem())
		if leaf == nil {
			continue
		}
		row, state := config.SummarizeCertificate(leaf, config.CertificateFromACME, c.now()), states[strings.TrimPrefix(e.Key, CertificatePrefix)]
		switch {
		case state.Failed:
			row.Reason = "not renewed: " + state.Describe()
		case row.GetState() == "valid":
			row.Reason = state.Reason
		}
		if row.GetState() == "valid" && state.Failed && acme.IsUrgent(leaf, c.now()) {
			row.State = "expiring"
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
		row := &operatorv1.CertificateSummary{Names: []string{s.Name}, Source: config.CertificateFromACME, State: "pending", Reason: s.Describe()}
		if s.Failed {
			row.State = "failed"
		}
		rows = append(rows, row)
	}
	return rows
}
