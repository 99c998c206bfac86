package control

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/discovery/catalog"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/keyring"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/sites"
	"github.com/pyserve/pyserve/control/standby"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// MaxBackupBytes is the maximum size of a backup, excluding sites.
const MaxBackupBytes = 2 << 30

// maxListedNames is the maximum number of nodes or tokens in each list of a restore plan.
const maxListedNames = 20

// Backups writes and restores backups of the store.
type Backups struct {
	store        *store.Store
	ca           *identity.CA
	leadership   *replication.Leadership
	epochs       *apply.Epochs
	rollouts     *apply.Rollouts
	nodes        *nodes.Registry
	outOfService *apply.OutOfService
	caRotation   *access.CARotation
	admin        *access.AdminContext
	lock         *replication.Lock
	sites        *sites.Manager
	standby      *standby.Standby
	dataDir      string
	logger       *slog.Logger
	watchTeams   func() (reconcile func(ctx context.Context, historyLost bool) error, err error)
}

// Write writes a backup, encrypted with the storage encryption key.
func (b *Backups) Write(ctx context.Context, to io.Writer) error {
	if b.store.IsLeader() {
		if err := b.leadership.Confirm(ctx); err != nil {
			return err
		}
	}
	info, err := b.write(ctx, to)
	if err != nil {
		return err
	}
	audit.Describe(ctx, "revision %d, %d nodes", info.Revision, info.Nodes)
	return nil
}

func (b *Backups) write(ctx context.Context, to io.Writer) (store.BackupInfo, error) {
	if !b.sites.InBackup() { // keep the backup readable by earlier releases
		return b.store.Backup(b.ca.ClusterID(), to)
	}
	return store.Attachments{Store: b.store}.Backup(b.ca.ClusterID(), to, func(w io.Writer) error {
		return b.sites.WriteArchive(ctx, w)
	})
}

// TempFile creates a file in the data directory to receive a backup. It is deleted on close.
func (b *Backups) TempFile() (*os.File, error) { return store.UnlinkedFile(b.dataDir) }

// Read reads a backup and returns a restore plan, without changing anything. sealKey holds the contents of
// the backup's seal.key; if it is empty, the current key is used.
func (b *Backups) Read(
	ctx context.Context, from io.ReaderAt, size int64, sealKey []byte,
) (*store.Restoration, *operatorv1.RestorePlan, error) {
	var keys []byte
	if len(sealKey) > 0 {
		parsed, err := identity.ParseKeys(sealKey)
		if err != nil {
			return nil, nil, fmt.Errorf("%w: parse the backup's seal.key: %w", store.ErrInvalid, err)
		}
		keys = slices.Concat(parsed...)
	}
	r, err := store.Attachments{Store: b.store}.ReadBackup(b.ca.ClusterID(), from, size, keys, b.readSites)
	if err != nil {
		return nil, nil, err
	}
	audit.Describe(ctx, "the backup of %s with revision %d", r.Info.Created.UTC().Format("2006-01-02 15:04:05"), r.Info.Revision)
	plan := &operatorv1.RestorePlan{
		Created: timestamppb.New(r.Info.Created), Revision: r.Info.Revision,
		Returning: r.RestoredNodes[:min(len(r.RestoredNodes), maxListedNames)], ReturningCount: uint32(len(r.RestoredNodes)),
		Merge: &operatorv1.RestoreMerge{
			Contexts: uint32(r.Contexts), Revocations: uint32(r.Revocations), Tokens: uint32(r.Tokens),
			AuditEntries: uint32(r.AuditEntries),
			RevokedNodes: abbreviateNames(r.RevokedNodes), RevokedTokens: abbreviateNames(r.RevokedTokens),
		},
		Warnings: b.warnings(r), CanTest: b.standby.CanTest(),
	}
	if r.Info.Revision > 0 {
		plan.Digest = r.Info.Digest
	}
	if active := b.store.Active(); active != nil {
		plan.ActiveRevision, plan.ActiveDigest = active.Number, active.Digest.String()
	}
	return r, plan, nil
}

func (b *Backups) readSites(r *store.Restoration, archive io.Reader) error {
	if restored := r.Bundle(); restored != nil {
		return b.sites.ReadArchive(restored.Sites(), archive)
	}
	return nil
}

func abbreviateNames(names []string) []string {
	if more := len(names) - maxListedNames; more > 0 {
		return append(names[:maxListedNames:maxListedNames], fmt.Sprintf("and %d more", more))
	}
	return names
}

// warnings returns warnings about the data that restoring r cannot recover.
func (b *Backups) warnings(r *store.Restoration) (warnings []string) {
	add := func(format string, args ...any) { warnings = append(warnings, fmt.Sprintf(format, args...)) }
	if r.Info.Format < store.BackupFormat {
		add("backup format %d (release 0.1.0 or 0.2.0) lacks the release key ID, so the restore cannot "+
			"check that identity/%s is current", r.Info.Format, identity.ReleaseFile)
		if !r.HasEntries {
			add("the backup also lacks ACME certificates and accounts, backend drains and maintenance: " +
				"release 0.1.0 had none, or the cluster did not use them")
		}
	}
	if !r.HistoryLost {
		return warnings
	}
	add("this cluster has lost its history, so revocations newer than the backup (%s) are gone: repeat every later "+
		"context revoke, token revoke and node revoke. Later token uses, node registrations and audit entries are "+
		"gone too. Contexts created later still work but are not listed; context revoke accepts their names",
		r.Info.Created.UTC().Format(time.RFC3339))
	if b.hasNewerCA(r) && !bytes.Equal(r.CAs[0].Certificate, b.ca.Certificates()[0]) {
		add("the backup has a newer CA than identity/, and the restore switches to it; copy identity/ again afterwards")
	}
	const staleKey = "identity/%s differs from the key in use at the time of the backup; unless it is newer, " +
		"it is a retired key: run pyservectl keys rotate %s"
	if ring := r.GossipKeys; ring != nil && !bytes.Equal(ring.Keys[0], b.ca.GossipKeys()[0]) {
		add(staleKey, identity.GossipFile, "gossip")
	}
	if id := r.Info.ReleaseKeyID; id != "" && id != keyring.KeyID(b.ca.ReleaseSeeds()[0]) {
		add(staleKey, identity.ReleaseFile, "signing")
	}
	return warnings
}

// hasNewerCA reports whether the backup's CA rotation is at least as far along as the identity directory's.
// Keeping an outdated CA would accept contexts that the rotation invalidated, and reject all newer
// certificates.
func (b *Backups) hasNewerCA(r *store.Restoration) bool {
	if len(r.CAs) == 0 {
		return false
	}
	own, saved := b.ca.Certificates(), r.CAs[0].Certificate
	if bytes.Equal(saved, own[0]) {
		return len(r.CAs) <= len(own)
	}
	ca, err := x509.ParseCertificate(saved)
	return err == nil && identity.IssuedAt(ca).After(b.ca.Created())
}

// Restore merges a backup into the store and activates its revision in a new epoch, so that all nodes accept
// it.
func (b *Backups) Restore(ctx context.Context, r *store.Restoration) (*operatorv1.RestoreResult, error) {
	return b.restore(ctx, r, false)
}

// RestoreCopy is like Restore, but the result leaves the original cluster alone; see package standby.
func (b *Backups) RestoreCopy(ctx context.Context, r *store.Restoration) (*operatorv1.RestoreResult, error) {
	return b.restore(ctx, r, true)
}

func (b *Backups) restore(ctx context.Context, r *store.Restoration, test bool) (*operatorv1.RestoreResult, error) {
	release, err := b.lock.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	defer b.nodes.Freeze()()
	if err := b.rollouts.CheckRestore(r.Active()); err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	if restored := r.Bundle(); restored != nil {
		for _, id := range restored.Sites() {
			if err := cmp.Or(b.sites.EnsureLocal(ctx, id), b.sites.Replicate(ctx, id)); err != nil {
				return nil, fmt.Errorf("nothing was changed: %w", err)
			}
		}
	}
	reconcileTeams, err := b.watchTeams()
	if err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	if err := b.standby.Begin(ctx, r, test); err != nil {
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	warnings := b.warnings(r)
	r.MergeService = func(current, saved []byte) ([]byte, error) { return catalog.MergeEntries(current, saved, time.Now()) }
	r.UseCAs = r.HistoryLost && b.hasNewerCA(r)
	renamed, err := b.outOfService.CloseSuccessorsIn(ctx, r.Bundle())
	var epoch uint64
	if err == nil {
		epoch, err = b.epochs.Restore(ctx, r)
	}
	if errors.Is(err, store.ErrNotLeader) {
		return nil, fmt.Errorf("nothing was changed: %w", replication.ErrNotLeader)
	}
	if err != nil {
		return nil, err
	}
	if err := b.outOfService.ReleaseNames(ctx, renamed); err != nil {
		b.logger.Warn("route inherits maintenance mode from a renamed route", "error", err)
	}
	result := &operatorv1.RestoreResult{Epoch: epoch, CopyReason: b.standby.CopyReason()}
	if active := b.store.Active(); active != nil {
		result.Revision, result.Digest = active.Number, active.Digest.String()
	}
	b.logger.Warn("restored a backup", "created", r.Info.Created, "revision", result.Revision, "epoch", epoch)
	for _, warning := range warnings { // older versions of pyservectl do not print them
		b.logger.Warn("the restore may be incomplete", "reason", warning)
	}
	// The backup may have invalidated admin.yaml, which the operator's next command needs.
	if err := errors.Join(b.caRotation.Apply(), b.admin.Ensure()); err != nil {
		return nil, fmt.Errorf("backup restored, but the data directory cannot be updated: %w", err)
	}
	if err := reconcileTeams(audit.WithoutNote(context.WithoutCancel(ctx)), r.HistoryLost); err != nil {
		return nil, fmt.Errorf("backup restored, but the teams' services may exceed their grants: %w", err)
	}
	return result, nil
}
