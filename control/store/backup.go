package store

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"maps"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/keyring"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// A backup consists of backupMagic, a header with a 4-byte length prefix, an encrypted snapshot, and a
// SHA-256 checksum of all the preceding bytes.
const (
	backupMagic = "pyserve backup\n"
	// BackupFormat is the format that this version writes. Format 2 adds the release key ID to the header.
	BackupFormat = 2
	// backupVersion is the minimum format that a reader must support to read new backups.
	backupVersion = 1
	maxHeader     = 4 << 10
)

// Errors returned when a backup is rejected. In each case the store is unchanged.
var (
	// ErrInvalidBackup means that a file is corrupt or not a backup.
	ErrInvalidBackup = errors.New("invalid backup")
	// ErrForeignBackup means that a backup belongs to another cluster.
	ErrForeignBackup = errors.New("backup belongs to another cluster")
	// ErrBackupKey means that a backup is encrypted with a different key.
	ErrBackupKey = errors.New("backup is corrupt or encrypted with another key; if it predates the last key rotation, " +
		"restore it with --seal-key FILE, using the identity/seal.key that was saved with it")
)

// BackupInfo describes a backup.
type BackupInfo struct {
	// Cluster is the cluster ID.
	Cluster string
	Created time.Time
	// Epoch, Revision and Digest identify the active revision. Revision is zero if there was none.
	Epoch, Revision uint64
	Digest          string
	// Nodes is the number of enrolled nodes.
	Nodes int
	// Format is the format version.
	Format int
	// ReleaseKeyID is the [keyring.KeyID] of the release key's seed. It is empty in format 1, or if the key
	// was never rotated.
	ReleaseKeyID string
}

// Backup writes an encrypted point-in-time copy of the state. cluster is the cluster ID.
func (s *Store) Backup(cluster string, to io.Writer) (BackupInfo, error) {
	s.machine.mu.RLock()
	c := s.machine.state.capture()
	s.machine.mu.RUnlock()
	c.seal = s.machine.seal
	c.sealKeys = nil // Restore keeps the current keys, and an old key must not expose its successor
	releaseKeys, err := parseReleaseKeys(c.kept.value(releaseKeysEntry))
	if err != nil {
		return BackupInfo{}, err
	}
	c.kept = c.kept.without(omittedPrefixes)
	c.upload, c.used = upload{}, 0 // so that earlier versions can restore the backup
	header := &storev1.BackupHeader{
		Version: backupVersion, Cluster: cluster, Created: timestamppb.New(s.now()), Epoch: c.epoch, Nodes: uint32(len(c.nodes)),
		Format: BackupFormat,
	}
	if releaseKeys != nil {
		header.ReleaseKeyId = keyring.KeyID(releaseKeys.Keys[0])
	}
	if c.active != nil {
		header.Revision, header.Digest = c.active.Number, c.active.Digest[:]
	}
	w := &hashingWriter{to: to, sum: sha256.New()}
	if err := writeBackupHeader(w, header); err != nil {
		return BackupInfo{}, err
	}
	if err := c.writeSealed(w); err != nil {
		return BackupInfo{}, err
	}
	if _, err := to.Write(w.sum.Sum(nil)); err != nil {
		return BackupInfo{}, fmt.Errorf("write backup: %w", err)
	}
	return infoOf(header), nil
}

type hashingWriter struct {
	to  io.Writer
	sum hash.Hash
}

func (s *hashingWriter) Write(p []byte) (int, error) {
	s.sum.Write(p)
	return s.to.Write(p)
}

func writeBackupHeader(w io.Writer, header *storev1.BackupHeader) error {
	raw, err := proto.Marshal(header)
	if err != nil {
		return fmt.Errorf("encode backup header: %w", err)
	}
	head := binary.BigEndian.AppendUint32([]byte(backupMagic), uint32(len(raw)))
	if _, err := w.Write(append(head, raw...)); err != nil {
		return fmt.Errorf("write backup: %w", err)
	}
	return nil
}

func infoOf(h *storev1.BackupHeader) BackupInfo {
	return BackupInfo{
		Cluster: h.GetCluster(), Created: h.GetCreated().AsTime(), Epoch: h.GetEpoch(), Revision: h.GetRevision(),
		Digest: fmt.Sprintf("%x", h.GetDigest()), Nodes: int(h.GetNodes()),
		Format: max(int(h.GetFormat()), 1), ReleaseKeyID: h.GetReleaseKeyId(),
	}
}

// CheckBackup verifies a backup of known size and returns its metadata. It does not need the key. It returns
// [ErrInvalidBackup] for a corrupt file, and also fails if the format is too new.
func CheckBackup(from io.Reader, size int64) (BackupInfo, error) {
	if size < int64(len(backupMagic)+sha256.Size) {
		return BackupInfo{}, fmt.Errorf("%w: too short (%d bytes)", ErrInvalidBackup, size)
	}
	sum := sha256.New()
	r := bufio.NewReader(io.TeeReader(io.LimitReader(from, size-sha256.Size), sum))
	header, err := readBackupHeader(r)
	if err != nil {
		return BackupInfo{}, err
	}
	if _, err := io.Copy(io.Discard, r); err != nil {
		return BackupInfo{}, fmt.Errorf("read backup: %w", err)
	}
	trailer := make([]byte, sha256.Size)
	if _, err := io.ReadFull(from, trailer); err != nil || !bytes.Equal(trailer, sum.Sum(nil)) {
		return BackupInfo{}, fmt.Errorf("%w: checksum mismatch", ErrInvalidBackup)
	}
	return infoOf(header), nil
}

func readBackupHeader(r io.Reader) (*storev1.BackupHeader, error) {
	head := make([]byte, len(backupMagic)+4)
	if _, err := io.ReadFull(r, head); err != nil || string(head[:len(backupMagic)]) != backupMagic {
		return nil, fmt.Errorf("%w: no backup header", ErrInvalidBackup)
	}
	length := binary.BigEndian.Uint32(head[len(backupMagic):])
	if length > maxHeader {
		return nil, fmt.Errorf("%w: header too large (%d bytes)", ErrInvalidBackup, length)
	}
	raw := make([]byte, length)
	if _, err := io.ReadFull(r, raw); err != nil {
		return nil, fmt.Errorf("%w: truncated", ErrInvalidBackup)
	}
	header := &storev1.BackupHeader{}
	if err := proto.Unmarshal(raw, header); err != nil {
		return nil, fmt.Errorf("%w: malformed header", ErrInvalidBackup)
	}
	if header.GetVersion() > BackupFormat {
		return nil, fmt.Errorf("read backup: %w", errTooNew)
	}
	if header.GetVersion() == 0 || header.GetCreated().CheckValid() != nil {
		return nil, fmt.Errorf("%w: empty header", ErrInvalidBackup)
	}
	return header, nil
}

// Restoration is a backup that has been read in full and is ready to be restored.
type Restoration struct {
	Info BackupInfo
	// Merge previews the effect of a restore, as of the time the backup was read.
	Merge
	// CAs and GossipKeys are the backup's CAs and gossip keys. CAs is nil if the CA was never rotated, and
	// GossipKeys is nil if the gossip key was never rotated.
	CAs        []CA
	GossipKeys *keyring.Ring
	// HasEntries reports whether the backed-up store ever held an [Entry].
	HasEntries bool
	// MergeService, if non-nil, combines a service's current entry with the backup's entry after a total loss.
	MergeService func(current, saved []byte) ([]byte, error)
	// UseCAs makes [Store.Restore] replace the current CAs with the backup's.
	UseCAs bool

	state *state
}

// Bundle returns the backup's active bundle, or nil if it has no revision.
func (r *Restoration) Bundle() *bundle.Bundle {
	if r.state.active == nil {
		return nil
	}
	return r.state.active.bundle
}

// Endpoints returns the API addresses of the control nodes at the time of the backup.
func (r *Restoration) Endpoints() (endpoints []string) {
	for _, server := range sorted(r.state.servers) {
		endpoints = append(endpoints, server.Endpoint)
	}
	return endpoints
}

// Active returns the backup's active revision, or nil if it has none.
func (r *Restoration) Active() *Snapshot {
	if v := r.state.active; v != nil {
		return &Snapshot{Revision: v.Revision, Bundle: v.bundle, Document: v.document}
	}
	return nil
}

// ReadBackup reads a backup of the cluster without modifying the store. keys holds the backup's encryption keys,
// concatenated; if nil, the current keys are used. It returns [ErrBackupKey] if no key decrypts the backup.
func (s *Store) ReadBackup(cluster string, from io.ReadSeeker, size int64, keys []byte) (*Restoration, error) {
	info, err := CheckBackup(from, size)
	if err != nil {
		return nil, err
	}
	if info.Cluster != cluster {
		return nil, fmt.Errorf("%w (%s, not %s): start a control node with a copy of that cluster's "+
			"identity directory in an empty --data-dir", ErrForeignBackup, info.Cluster, cluster)
	}
	if _, err := from.Seek(0, io.SeekStart); err != nil {
		return nil, fmt.Errorf("read backup: %w", err)
	}
	r := bufio.NewReader(io.LimitReader(from, size-sha256.Size))
	if _, err := readBackupHeader(r); err != nil {
		return nil, err
	}
	seal := s.machine.seal
	if keys != nil {
		if seal, err = newSealer(keys); err != nil {
			return nil, err
		}
	}
	sealed, err := seal.newReader(r)
	if errors.Is(err, errKeyMismatch) {
		return nil, ErrBackupKey
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalidBackup, err)
	}
	restored, err := readSnapshot(sealed, s.machine.archive)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalidBackup, err)
	}
	out := &Restoration{
		Info: info, CAs: restored.cas, GossipKeys: restored.gossip, HasEntries: restored.entryChanges > 0,
		state: restored,
	}
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	_, out.Merge = mergeAccess(s.machine.state, restored)
	return out, nil
}

// Restore replaces the revisions with those in the backup. It starts a new epoch that is greater than the
// current epoch, the backup's epoch, and served (the highest epoch reported by any node). sign re-signs the
// active release for the new epoch, so that nodes accept it whichever revision they are serving.
//
// Nodes, tokens, contexts, revocations, entries and the audit trail are merged: Restore never drops an audit
// entry, undoes a revocation or lowers a token's use count. The current keys, servers and request results are
// kept. The audit.Note in ctx is stored atomically with the restored state.
//
// It returns [ErrNotLeader] on a follower, and [ErrTooOld] if another control node could not read the backup.
// After any other error, [Store.Active] shows whether the restore took effect.
func (s *Store) Restore(
	ctx context.Context, r *Restoration, served uint64, sign func(epoch uint64, active *Snapshot) *fleetv1.Release,
) error {
	if err := s.Replica.Sync(ctx); err != nil {
		return err
	}
	e, err := s.Replica.leaderEngine()
	if err != nil {
		return err
	}
	// Pause writes, which would otherwise be lost when the state is replaced.
	resume, err := s.Replica.pauseWrites(e)
	if err != nil {
		return fmt.Errorf("restore backup: %w", err)
	}
	defer resume()
	next := new(*r.state) // a failed restore leaves r unchanged
	s.machine.mu.RLock()
	next.epoch = EpochAfter(max(s.machine.state.epoch, next.epoch, served), s.now())
	s.machine.state.carryOver(next)
	s.machine.mu.RUnlock()
	if err := r.mergeServices(next); err != nil {
		return fmt.Errorf("restore backup: %w", err)
	}
	if r.UseCAs {
		next.cas = r.CAs
	}
	markStored := next.appendAudit(ctx, s.now())
	if v := next.active; v != nil {
		again := *v
		again.Release = sign(next.epoch, &Snapshot{Revision: v.Revision, Bundle: v.bundle})
		next.active = &again
	}
	c := next.capture()
	// The followers receive the restored state as a snapshot.
	if err := s.Replica.checkVersion(c.version()); err != nil {
		return fmt.Errorf("restore backup: %w", err)
	}
	c.seal = s.machine.seal
	file, size, err := spool(s.Replica.options.Dir, c)
	if err != nil {
		return err
	}
	defer file.Close()
	err = e.raft.Restore(&raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Size: size}, file, restoreTimeout)
	if err != nil {
		return fmt.Errorf("restore backup: %w", s.Replica.asNotLeader(err))
	}
	markStored()
	return nil
}

// mergeServices adds the backup's members to the services in next, which heartbeats and Docker reports may have
// created before the restore.
func (r *Restoration) mergeServices(next *state) error {
	if !r.HistoryLost || r.MergeService == nil {
		return nil
	}
	for i, e := range next.kept {
		saved := r.state.kept.value(e.Key)
		if !strings.HasPrefix(e.Key, ServicePrefix) || saved == nil || bytes.Equal(saved, e.Value) {
			continue
		}
		merged, err := r.MergeService(e.Value, saved)
		if err != nil {
			return fmt.Errorf("merge the members of %s: %w", e.Key, err)
		}
		next.kept[i] = Entry{Key: e.Key, Value: merged, Changed: next.entryChanges}
	}
	return nil
}

// restoreTimeout is the maximum time to wait for a majority to receive the restored state.
const restoreTimeout = 2 * time.Minute

// carryOver merges the current state s into next, the state read from a backup.
func (s *state) carryOver(next *state) {
	access, merge := mergeAccess(s, next)
	next.nodes, next.tokens, next.trail = access.nodes, access.tokens, access.trail
	next.contexts, next.revocations = access.contexts, access.revocations
	next.servers = maps.Clone(s.servers)
	next.results = results{order: s.results.order, known: maps.Clone(s.results.known)}
	next.used = max(next.used, s.used)
	next.cas, next.gossip, next.seal = s.cas, s.gossip, s.seal
	if !merge.HistoryLost {
		next.kept = next.kept.without(outOfServicePrefixes)
	}
	s.addEntries(next)
}

// spool writes a snapshot to an unlinked file.
func spool(dir string, c *capture) (*os.File, int64, error) {
	file, err := UnlinkedFile(dir)
	if err != nil {
		return nil, 0, err
	}
	err = c.writeSealed(file)
	var size int64
	if err == nil {
		size, err = file.Seek(0, io.SeekCurrent)
	}
	if err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, 0, errors.Join(fmt.Errorf("write restored state: %w", err), file.Close())
	}
	return file, size, nil
}

// unlinkedPattern matches the names of files that are about to be unlinked. A crash can leave one behind.
const unlinkedPattern = ".unnamed-*.tmp"

// UnlinkedFile creates an anonymous file with mode 0600, which disappears when it is closed or the process
// exits.
func UnlinkedFile(dir string) (*os.File, error) {
	file, err := os.CreateTemp(dir, unlinkedPattern)
	if err != nil {
		return nil, fmt.Errorf("create temporary file: %w", err)
	}
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(fmt.Errorf("create temporary file: %w", err), file.Close())
	}
	return file, nil
}

// A backup with an attachment wraps a plain backup. The layout is: a header with format attachedFormat (which
// earlier releases reject as too new), the plain backup, the encrypted attachment, the plain backup's 8-byte
// offset and length, and attachedMagic.
const (
	attachedFormat = 3
	attachedMagic  = "pyserve attachment 1\n"
	attachedTail   = int64(16 + len(attachedMagic))
)

// Attachments writes and reads backups that also contain data from outside the store.
type Attachments struct{ Store *Store }

type countingWriter struct {
	to io.Writer
	n  uint64
}

func (w *countingWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	w.n += uint64(n)
	return n, err
}

// Backup is like [Store.Backup], but appends the output of attach.
func (a Attachments) Backup(cluster string, to io.Writer, attach func(io.Writer) error) (BackupInfo, error) {
	w := &countingWriter{to: to}
	if err := writeBackupHeader(w, &storev1.BackupHeader{Version: attachedFormat}); err != nil {
		return BackupInfo{}, err
	}
	start := w.n
	info, err := a.Store.Backup(cluster, w)
	if err != nil {
		return info, err
	}
	tail := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, start), w.n-start)
	sealed, err := a.Store.machine.seal.newWriter(to)
	if err != nil {
		return info, err
	}
	if err := errors.Join(attach(sealed), sealed.Close()); err != nil {
		return info, err
	}
	_, err = to.Write(append(tail, attachedMagic...))
	return info, err
}

// ReadBackup is like [Store.ReadBackup], but passes the attachment, if any, to read.
func (a Attachments) ReadBackup(
	cluster string, from io.ReaderAt, size int64, keys []byte, read func(*Restoration, io.Reader) error,
) (*Restoration, error) {
	tail := make([]byte, attachedTail)
	if n, _ := from.ReadAt(tail, max(0, size-attachedTail)); n < len(tail) || string(tail[16:]) != attachedMagic {
		if hasAttachedHeader(from) {
			return nil, fmt.Errorf("%w: truncated", ErrInvalidBackup)
		}
		return a.Store.ReadBackup(cluster, io.NewSectionReader(from, 0, size), size, keys)
	}
	start, length := int64(binary.BigEndian.Uint64(tail)), int64(binary.BigEndian.Uint64(tail[8:]))
	if start < 0 || start > size || length < 0 || length > size-attachedTail-start {
		return nil, fmt.Errorf("%w: malformed trailer", ErrInvalidBackup)
	}
	r, err := a.Store.ReadBackup(cluster, io.NewSectionReader(from, start, length), length, keys)
	if err != nil {
		return nil, err
	}
	seal := a.Store.machine.seal
	if keys != nil {
		if seal, err = newSealer(keys); err != nil {
			return nil, err
		}
	}
	attachment, err := seal.newReader(io.NewSectionReader(from, start+length, size-attachedTail-start-length))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalidBackup, err)
	}
	if err := read(r, attachment); err != nil {
		return nil, fmt.Errorf("restore sites: %w", err)
	}
	return r, nil
}

func hasAttachedHeader(from io.ReaderAt) bool {
	var want bytes.Buffer
	if writeBackupHeader(&want, &storev1.BackupHeader{Version: attachedFormat}) != nil {
		return false
	}
	got := make([]byte, want.Len())
	n, _ := from.ReadAt(got, 0)
	return bytes.Equal(got[:n], want.Bytes())
}
