package access

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/control/access/audit"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// ErrContextRevoked is returned to a user whose certificate was revoked.
var ErrContextRevoked = errors.New("the context was revoked; an admin can make another one (pyservectl context create)")

// defaultContextLifetime is the lifetime of a context whose request names none.
const defaultContextLifetime = 90 * 24 * time.Hour

// Contexts issues and revokes the certificates of users. A context file holds such a certificate with its key.
type Contexts struct {
	store      *store.Store
	ca         *identity.CA
	leadership *replication.Leadership
	calls      identity.Sessions // of users
	now        func() time.Time
	logger     *slog.Logger
}

// NewContexts returns a Contexts.
func NewContexts(o Options) *Contexts {
	return &Contexts{store: o.Store, ca: o.CA, leadership: o.Leadership, now: o.Now, logger: o.Logger}
}

// IssuedContext is a context without its private key, which only the caller has.
type IssuedContext struct {
	Cluster     string
	Endpoints   []string
	Certificate []byte   // DER
	CAs         [][]byte // DER
	Expires     time.Time
}

// Create issues a user's certificate for the key in a certificate request (DER). author is the caller; lifetime 0
// means 90 days.
func (c *Contexts) Create(ctx context.Context, author, name string, role identity.Role, request []byte, lifetime time.Duration) (*IssuedContext, error) {
	if lifetime == 0 {
		lifetime = defaultContextLifetime
	}
	if lifetime < time.Minute || lifetime > identity.MaxContextLifetime {
		return nil, fmt.Errorf("%w: the lifetime of a context is 1m to %dh, not %s", store.ErrInvalid, int(identity.MaxContextLifetime.Hours()), lifetime)
	}
	certificate, err := c.ca.IssueUser(name, role, request, lifetime, c.RevokedUntil(name))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	leaf, err := x509.ParseCertificate(certificate)
	if err != nil {
		return nil, fmt.Errorf("parse the issued certificate: %w", err)
	}
	hash, err := identity.KeyHash(certificate)
	if err != nil {
		return nil, err
	}
	// Store the record, with its audit entry, before the certificate is given out: an unlisted one would go
	// unnoticed.
	audit.Describe(ctx, "context %s, role %s, until %s, serial %s", name, role, leaf.NotAfter.UTC().Format(time.RFC3339), identity.Serial(leaf))
	err = c.store.PutContext(ctx, store.Context{
		KeyHash: hash, Name: name, Role: role.String(), Issued: identity.IssuedAt(leaf), Expires: leaf.NotAfter, Author: author,
	})
	if err != nil {
		return nil, err
	}
	c.logger.Info("issued a context", "name", name, "role", role, "until", leaf.NotAfter)
	return &IssuedContext{
		Cluster: c.ca.ClusterID(), Endpoints: c.leadership.Endpoints(),
		Certificate: certificate, CAs: c.ca.Certificates(), Expires: leaf.NotAfter,
	}, nil
}

// ContextState is an issued context and whether it can be used.
type ContextState struct {
	store.Context
	Revoked bool
	// Replaced is set if an earlier authority issued the context: no control accepts it, or, during a rotation, until the
	// rotation is finished.
	Replaced bool
	// Rotating is set during a rotation of the authority.
	Rotating bool
}

// List returns the contexts that have not expired, sorted by name and time of issue.
func (c *Contexts) List() []ContextState {
	var out []ContextState
	now, since, authorities := c.now(), c.ca.Created(), len(c.store.CAs())
	for _, issued := range c.store.Contexts() {
		if now.Before(issued.Expires) {
			out = append(out, ContextState{
				Context: issued, Revoked: c.revoked(issued.Name, issued.Issued),
				Replaced: authorities > 0 && issued.Issued.Before(since), Rotating: authorities > 1,
			})
		}
	}
	slices.SortStableFunc(out, func(a, b ContextState) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), a.Issued.Compare(b.Issued))
	})
	return out
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// revocationSkew is the largest expected difference between the clocks of two controls.
const revocationSkew = time.Minute

// Revoke revokes all contexts of a name that were issued until now, and ends the calls made with them. It returns those
// that were not revoked before. The name need not be known: a context can be newer than the backup that the cluster
// was rebuilt from.
//
// The admin contexts that controls create for their own data directories can be revoked too. Each control then creates
// a new one at once: otherwise an operator who revokes every context would have no access left, and a reader of the
// data directory has the keys of the cluster anyway.
func (c *Contexts) Revoke(ctx context.Context, name string) (revoked []ContextState, known bool, err error) {
	if err := identity.CheckName(name); err != nil {
		return nil, false, fmt.Errorf("%w: %w", store.ErrInvalid, err)
	}
	audit.Describe(ctx, "context %q", name)
	now := c.now()
	// IssueUser postdates a certificate past the name's last revocation and the CA's creation.
	until := later(now.Add(revocationSkew), later(c.RevokedUntil(name).Add(time.Second), c.ca.Created()))
	for _, issued := range c.List() {
		if issued.Name != name {
			continue
		}
		known = true
		if issued.Issued.After(until) {
			until = issued.Issued
		}
		if !issued.Revoked {
			issued.Revoked = true
			revoked = append(revoked, issued)
		}
	}
	r := store.Revocation{Name: name, Until: until, Ends: until.Add(identity.MaxContextLifetime)}
	if err := c.store.RevokeContext(ctx, r, now); err != nil {
		return nil, false, err
	}
	c.EndRevokedCalls()
	c.logger.Info("revoked a context", "name", name)
	return revoked, known, nil
}

// RevokedNames returns the sorted names that are revoked and have no context in [Contexts.List].
func (c *Contexts) RevokedNames() []string {
	listed := map[string]bool{}
	for _, issued := range c.List() {
		listed[issued.Name] = true
	}
	var names []string
	for _, r := range c.store.Revocations() {
		if !listed[r.Name] && !strings.HasPrefix(r.Name, replication.ControlRevocation("")) && c.now().Before(r.Ends) {
			names = append(names, r.Name)
		}
	}
	return names
}

// RevokedUntil returns the time until which the issued contexts of a name are revoked; zero: none are.
func (c *Contexts) RevokedUntil(name string) time.Time {
	r, _ := c.store.Revocation(name)
	return r.Until
}

// revoked reports whether a certificate with this name and time of issue is revoked. The zero time, for a call that an
// older control forwarded without it, counts as revoked if any context of the name is.
func (c *Contexts) revoked(name string, issued time.Time) bool {
	r, known := c.store.Revocation(name)
	return known && !issued.After(r.Until)
}

// Check returns [ErrContextRevoked] for a user whose certificate was revoked.
func (c *Contexts) Check(peer identity.Peer) error {
	if peer.Role.IsUser() && c.revoked(peer.Name, peer.Issued) {
		return fmt.Errorf("%s: %w", peer.Name, ErrContextRevoked)
	}
	return nil
}

// BeginCall returns a context for a user's call that ends when the user's certificate is revoked. The caller must
// call end when the call is over.
func (c *Contexts) BeginCall(ctx context.Context, peer identity.Peer) (_ context.Context, end func()) {
	ctx, end = c.calls.Add(ctx, peer)
	if c.Check(peer) != nil { // revoked after the caller was checked, before the call was added
		c.EndRevokedCalls()
	}
	return ctx, end
}

func (c *Contexts) EndRevokedCalls() { c.calls.EndIf(c.Check) }
