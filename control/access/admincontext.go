package access

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/control/access/identity"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
)

// AdminFile is the administrator's context in the data directory. The first start creates it.
const AdminFile = "admin.yaml"

// AdminName is the name in the certificate of [AdminFile].
const AdminName = "admin"

// minAdminLifetime is how much longer an admin context must be valid at the start; otherwise it is replaced.
const minAdminLifetime = 90 * 24 * time.Hour

// AdminContext keeps [AdminFile] valid.
type AdminContext struct {
	options    Options
	store      *store.Store
	ca         *identity.CA
	leadership *replication.Leadership
	contexts   *Contexts
	unlisted   atomic.Bool // the store may not have a record of the context yet

	mu sync.Mutex // held while the file is written
}

// NewAdminContext returns an AdminContext. It does not write the file.
func NewAdminContext(o Options, c *Contexts) *AdminContext {
	return &AdminContext{options: o, store: o.Store, ca: o.CA, leadership: o.Leadership, contexts: c}
}

// Init is Ensure at startup, when the store may lack the record of an existing file.
func (a *AdminContext) Init() error {
	if err := a.Ensure(); err != nil {
		return err
	}
	a.unlisted.Store(true)
	return nil
}

func (a *AdminContext) path() string { return filepath.Join(a.options.DataDir, AdminFile) }

// Ensure creates the file if it is missing, damaged, revoked, about to expire, or does not match the endpoints or the
// certificate authority.
func (a *AdminContext) Ensure() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	path := a.path()
	current, damage := identity.LoadContext(path)
	if damage == nil && a.valid(current) {
		return nil
	}
	if errors.As(damage, new(*datafile.VersionError)) {
		a.options.Logger.Error("the administrator's context is left to the newer version that wrote it", "file", path, "error", damage)
		return nil
	}
	admin, err := a.ca.NewContext(AdminName, a.leadership.Endpoints(), a.contexts.RevokedUntil(AdminName))
	if err != nil {
		return err
	}
	if damage == nil {
		admin.Unknown = current.Unknown
	}
	defer a.unlisted.Store(true)
	if _, missing := os.Lstat(path); damage != nil && !errors.Is(missing, fs.ErrNotExist) {
		quarantine(a.options.Logger, path, describeCorruption(path))
	}
	return admin.Save(path)
}

func (a *AdminContext) valid(admin *identity.Context) bool {
	until, err := admin.ExpiresAt()
	issued, _, errIssued := admin.Issued()
	return err == nil && errIssued == nil && !a.contexts.revoked(AdminName, issued) &&
		a.ca.IsCurrent(admin) && admin.Cluster == a.ca.ClusterID() &&
		slices.Equal(admin.Endpoints, a.leadership.Endpoints()) &&
		until.Sub(a.options.Now()) > minAdminLifetime
}

// SetEndpoints updates the endpoints in the file, if it exists.
func (a *AdminContext) SetEndpoints(endpoints []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	admin, err := identity.LoadContext(a.path())
	if err != nil || admin.Cluster != a.ca.ClusterID() || slices.Equal(admin.Endpoints, endpoints) {
		return
	}
	admin.Endpoints = endpoints
	if err := admin.Save(a.path()); err != nil {
		a.options.Logger.Warn("cannot update the endpoints in the admin context", "file", a.path(), "error", err)
	}
}

// Register stores a record of the context, so that it is listed and can be revoked. It does nothing when that is done.
func (a *AdminContext) Register(ctx context.Context) {
	if !a.unlisted.Load() || !a.store.Replica.CaughtUp() {
		return
	}
	admin, err := identity.LoadContext(a.path())
	if err != nil {
		return // the next start creates it anew
	}
	expires, err := admin.ExpiresAt()
	issued, hash, errIssued := admin.Issued()
	if err != nil || errIssued != nil {
		return
	}
	if slices.ContainsFunc(a.store.Contexts(), func(known store.Context) bool { return known.KeyHash == hash }) {
		a.unlisted.Store(false)
		return
	}
	record := store.Context{
		KeyHash: hash, Name: AdminName, Role: identity.RoleAdmin.String(), Issued: issued, Expires: expires, Author: replication.ControlAuthor(a.options.Name),
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if err := a.store.PutContext(ctx, record); err != nil {
		a.options.Logger.Debug("cannot list the admin context of the data directory yet; trying again", "error", err)
		return
	}
	a.unlisted.Store(false)
}

// describeCorruption says why a context file cannot be read. It does not use the parser's error, which may quote a part of
// the private key.
func describeCorruption(path string) string {
	info, err := os.Stat(path)
	var pathError *os.PathError
	switch {
	case errors.As(err, &pathError):
		return pathError.Err.Error()
	case !info.Mode().IsRegular():
		return "it is not a regular file"
	case info.Size() == 0:
		return "it is empty"
	}
	return fmt.Sprintf("its %d bytes are not a complete context", info.Size())
}
