package certs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/certs/acme"
	"github.com/pyserve/pyserve/control/certs/localca"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// localIssueTimeout limits how long a command issues local certificates. The engine issues the rest.
const localIssueTimeout = 10 * time.Second

// ErrNoLocalCA means that no revision has enabled the local CA.
var ErrNoLocalCA = errors.New("the cluster has no local CA: apply a config with ssl.local_ca: true")

// localOf returns the engine's settings for the local CA, or nil if it is off. entry is the stored CA.
func localOf(r *model.Resources, entry []byte) *acme.Local {
	if r.LocalCA() == nil {
		return nil
	}

	l := &acme.Local{Names: r.LocalNames(), Problem: ErrNoLocalCA}
	if entry != nil {
		l.CA, l.Problem = localca.Parse(entry)
	}
	return l
}

// LocalCA returns the local CA's certificate as PEM.
func (i *Issuer) LocalCA() ([]byte, error) {
	entry := i.o.Store.Entry(store.LocalCAEntry)
	if entry == nil {
		return nil, ErrNoLocalCA
	}
	ca, err := localca.Parse(entry)
	if err != nil {
		return nil, err
	}
	return ca.PEM(), nil
}

// PrepareLocal creates the local CA if next is the first revision to need it, and delivers the
// certificates of next to the nodes, so that no handshake fails when they activate it. It returns
// warnings about the names that get no certificate; for a team, only about its own. A dry run only
// returns the warnings.
func (i *Issuer) PrepareLocal(
	ctx context.Context, next *model.Resources, team string, dryRun bool,
) (warnings []string, err error) {
	if next.LocalCA() == nil {
		return nil, nil
	}
	if i.o.Store.Entry(store.LocalCAEntry) == nil {
		if dryRun {
			return nil, nil
		}
		if err := i.replaceLocalCA(ctx, next, nil); err != nil {
			return nil, err
		}
	}

	l := localOf(next, i.o.Store.Entry(store.LocalCAEntry))
	if l.CA == nil {
		return []string{l.Problem.Error()}, nil
	}
	for _, name := range l.Names {
		if err := l.CA.Check(name, i.o.Now()); err != nil && len(warnings) < maxLocalWarnings &&
			ownsHost(next, team, name) {
			warnings = append(warnings, fmt.Sprintf("%s will get no certificate: %v", name, err))
		}
	}
	if dryRun {
		return warnings, nil
	}

	before := i.lastCertificateChange()
	if err := i.issueLocal(ctx, l); err != nil { // the engine retries, and a full disk must not block a rollback
		warnings = append(warnings, "some certificates of the local CA are not issued yet: "+err.Error())
	}
	if i.lastCertificateChange() != before {
		i.awaitCertificates(ctx)
	}
	return warnings, nil
}

const maxLocalWarnings = 5

// MovedToLocalCA returns the names whose ACME certificates the local CA would replace in next.
func (i *Issuer) MovedToLocalCA(next *model.Resources) []string {
	active, _ := i.settings()
	isIssued := func(name string) bool {
		_, needed := slices.BinarySearch(active.Names, name)
		return needed && i.o.Store.Entry(acme.CertificatePrefix+name) != nil
	}
	return slices.DeleteFunc(next.LocalNames(), func(name string) bool {
		return !isIssued(name) && !isIssued(model.WildcardOf(name))
	})
}

// ownsHost reports whether a route of the team names host. The cluster's owner, "", owns all hosts.
func ownsHost(r *model.Resources, team, host string) bool {
	if team == "" {
		return true
	}
	for name, route := range r.Routes {
		if teams.Owns(team, name) && slices.Contains(route.GetHosts(), host) {
			return true
		}
	}
	return false
}

// RotateLocalCA replaces the local CA and its certificates, and waits for the connected nodes to
// confirm. The new CA has the domains of the active revision.
func (i *Issuer) RotateLocalCA(ctx context.Context) (*operatorv1.RotateLocalCaResponse, error) {
	previous := i.o.Store.Entry(store.LocalCAEntry)
	if previous == nil {
		return nil, ErrNoLocalCA
	}
	active, err := i.o.Revisions.Resources(i.o.Store.Active())
	if err != nil {
		return nil, err
	}
	if err := i.replaceLocalCA(ctx, active, previous); err != nil {
		return nil, err
	}

	entry := i.o.Store.Entry(store.LocalCAEntry)
	ca, err := localca.Parse(entry)
	if err != nil {
		return nil, err
	}
	audit.Describe(ctx, "the new CA is %s", ca.Name())
	if l := localOf(active, entry); l != nil {
		if err := i.issueLocal(ctx, l); err != nil {
			return nil, fmt.Errorf("the CA is replaced, but not yet all of its certificates; "+
				"see pyservectl get certificates: %w", err)
		}
	}
	return &operatorv1.RotateLocalCaResponse{Certificate: ca.PEM(), Delivery: i.awaitCertificates(ctx)}, nil
}

// replaceLocalCA stores a new CA in place of the entry previous, which is nil for the first CA.
func (i *Issuer) replaceLocalCA(ctx context.Context, r *model.Resources, previous []byte) error {
	m, err := localca.Create(r.LocalCA().GetDomains(), i.o.Now())
	if err != nil {
		return err
	}
	if previous != nil {
		m.Rotated = timestamppb.New(i.o.Now())
	}

	entry, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	return i.o.Store.PutEntry(ctx, store.LocalCAEntry, entry, previous)
}

func (i *Issuer) issueLocal(ctx context.Context, l *acme.Local) error {
	ctx, cancel := context.WithTimeout(ctx, localIssueTimeout)
	defer cancel()
	return i.engine.IssueLocal(ctx, l)
}

// lastCertificateChange returns the sequence number of the newest certificate entry.
func (i *Issuer) lastCertificateChange() (last uint64) {
	for _, e := range i.o.Store.Entries(acme.CertificatePrefix) {
		last = max(last, e.Changed)
	}
	return last
}

// awaitCertificates waits briefly for the connected nodes to confirm the stored certificates.
func (i *Issuer) awaitCertificates(ctx context.Context) *operatorv1.Delivery {
	epoch, last := i.o.Store.EntrySet().Epoch, i.lastCertificateChange()
	return i.o.Presence.AwaitDelivery(ctx, func() *operatorv1.Delivery {
		p := i.o.Fleet.IssuedProgress(epoch, last)
		return &operatorv1.Delivery{Nodes: uint32(p.Using), Waiting: p.Waiting, Unsupported: p.Unsupported}
	})
}
