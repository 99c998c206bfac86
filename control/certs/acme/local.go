package acme

import (
	"context"
	"crypto/x509"
	"errors"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/certs/localca"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Local holds the names that get certificates from the local CA.
type Local struct {
	// Names is disjoint from [Settings.Names], and may contain IP addresses.
	Names []string
	// If CA is nil, Problem holds the reason.
	CA      *localca.CA
	Problem error
}

// check returns the reason why the CA cannot certify a name, if any.
func (l *Local) check(name string, now time.Time) error {
	if l.CA == nil {
		return l.Problem
	}
	return l.CA.Check(name, now)
}

// renewAt returns when a certificate must be replaced. leaf is nil if there is none.
func (l *Local) renewAt(leaf *x509.Certificate, now time.Time) time.Time {
	if leaf == nil || !l.CA.Issued(leaf) || now.Before(leaf.NotBefore) { // the clock was ahead
		return time.Time{}
	}
	return defaultRenewal(leaf, now, 0).at
}

// renewLocalAt is like [Engine.renewAt], for a name of the local CA. The caller must hold mu.
func (e *Engine) renewLocalAt(name string, n *nameState, l *Local, now time.Time) time.Time {
	if l.check(name, now) != nil {
		return now.Add(maxIdle)
	}
	if e.options.Store.Get(orderPrefix+name) != nil {
		return time.Time{}
	}

	if stored := e.options.Store.Get(CertificatePrefix + name); !sameSlice(n.localEntry, stored) {
		n.localEntry, n.localLeaf = stored, nil
		if cert := parseCertificate(stored); cert != nil {
			n.localLeaf = cert.leaf
		}
	}
	return l.renewAt(n.localLeaf, now)
}

// renewLocal replaces the name's certificate if it is due, and removes what remains of an ACME order.
func (j *job) renewLocal(ctx context.Context) error {
	if err := j.withdrawChallenge(ctx); err != nil {
		return err
	}

	l, now := j.settings.Local, j.clock.now()
	if j.cert == nil || j.progress.GetForced() || !l.renewAt(j.cert.leaf, now).After(now) {
		if err := j.issueLocal(ctx, l, j.name, j.certEntry); err != nil {
			return err
		}
	}
	return j.orderEntry.write(ctx, nil)
}

// IssueLocal stores the missing or due certificates of l, whose names need not be in the settings
// yet. It leaves ACME certificates alone, because the active config may need them, and skips names
// that the CA cannot certify.
func (e *Engine) IssueLocal(ctx context.Context, l *Local) error {
	stored := 0
	for range e.options.Store.All(CertificatePrefix) {
		stored++
	}

	now := e.clock.now()
	for _, name := range l.Names {
		certEntry := e.entry(CertificatePrefix + name)
		cert := parseCertificate(certEntry.stored)
		switch {
		case l.check(name, now) != nil, cert == nil && stored >= maxStoredNames:
			continue
		case cert == nil:
			stored++
		case !cert.message.GetLocal() || l.renewAt(cert.leaf, now).After(now):
			continue
		}

		// After a conflict, a job has issued the certificate.
		if err := e.issueLocal(ctx, l, name, certEntry); err != nil && !errors.Is(err, ErrConflict) {
			return err
		}
	}
	return nil
}

func (e *Engine) issueLocal(ctx context.Context, l *Local, name string, certEntry *entry) error {
	m, err := l.CA.Issue(name, e.clock.now())
	if err != nil {
		return err
	}

	isRenewal := certEntry.stored != nil
	if err := certEntry.write(ctx, m); err != nil {
		return err
	}
	e.reportIssued(name, model.ParseLeaf(m.GetChainPem()), isRenewal)
	return nil
}

// hasLocal reports whether the local CA issued a name's stored certificate.
func (e *Engine) hasLocal(name string) bool {
	m := &fleetv1.IssuedCertificate{}
	_, err := e.entry(CertificatePrefix + name).read(m)
	return err == nil && m.GetLocal()
}
