package store

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// minUploadBytes is the size above which a revision is uploaded in parts. Smaller revisions remain
	// readable by versions without upload support.
	minUploadBytes = 1 << 20
	// partBytes is the size of an upload part. Other writes wait for at most one part to replicate, which takes
	// a quarter of a second at 1 MB/s.
	partBytes = 256 << 10
	// uploadVersion is the first command and snapshot version that supports uploads.
	uploadVersion = 7
)

// upload accumulates the parts of the next revision. The zero value means no upload.
type upload struct {
	sum   sum      // hash of the complete upload
	parts [][]byte // append-only, so snapshots can share it
	size  int      // total size of parts
}

var errPartsMissing = errors.New("incomplete revision upload")

// addPart stores a part. The first part of a new upload discards the current one, which bounds memory use.
func (s *state) addPart(c *storev1.UploadPart) error {
	h, err := hashFrom(c.GetSha256())
	if err != nil {
		return err
	}
	if c.GetParent() != s.activeNumber() {
		return fmt.Errorf("%w: revision %d (expected %d)", ErrConflict, s.activeNumber(), c.GetParent())
	}
	next, data := s.upload, c.GetData()
	if next.sum != h {
		next = upload{sum: h}
	}
	held := uint64(next.size)
	if len(data) == 0 || c.GetOffset() > held {
		return errPartsMissing
	}
	if known := held - c.GetOffset(); known < uint64(len(data)) {
		data = data[known:]
	} else {
		return nil
	}
	if next.size += len(data); next.size > maxCommandBytes {
		return fmt.Errorf("revision too large (limit %d MiB)", maxCommandBytes>>20)
	}
	next.parts = append(next.parts, data)
	s.upload = next
	return nil
}

// commitUpload activates the uploaded revision.
func (s *state) commitUpload(c *storev1.CommitUpload) error {
	if _, err := s.checkNext(c.GetRevision()); err != nil {
		return err
	}
	m, err := s.upload.revision(c.GetSha256())
	if err != nil {
		return err
	}
	m.Revision = c.GetRevision()
	return s.commit(m)
}

// revision returns the uploaded revision if it is complete and its SHA-256 hash equals want.
func (u upload) revision(want []byte) (*storev1.CommitRevision, error) {
	encoded := bytes.Join(u.parts, nil)
	if h := sha256.Sum256(encoded); !bytes.Equal(want, h[:]) {
		return nil, errPartsMissing
	}
	m := &storev1.CommitRevision{}
	if err := proto.Unmarshal(encoded, m); err != nil {
		return nil, fmt.Errorf("read uploaded revision: %w", err)
	}
	return m, nil
}

// needsUpload reports whether a revision should be uploaded in parts. Without replication, a single entry is
// faster.
func (s *Store) needsUpload(c *storev1.CommitRevision) bool {
	return proto.Size(c) > minUploadBytes && s.Replica.replicated() && s.Replica.ClusterVersion() >= uploadVersion
}

// uploadRevision stores a revision in parts, letting other writes and heartbeats interleave, and activates
// it. It resumes an interrupted upload of the same revision, for example after a leader change.
func (s *Store) uploadRevision(ctx context.Context, request RequestID, c *storev1.CommitRevision) error {
	parts, last, err := splitRevision(c)
	if err != nil {
		return err
	}
	end, err := s.beginUpload(ctx)
	if err != nil {
		return err
	}
	defer end()
	if err := s.upload(ctx, parts, last.GetSha256()); err != nil {
		return err
	}
	return s.Replica.writeLocal(ctx, &storev1.Command{
		RequestId: request[:], Action: &storev1.Command_CommitUpload{CommitUpload: last},
	})
}

// beginUpload serializes uploads, which would otherwise replace each other's parts. The caller calls end when
// it no longer needs the parts.
func (s *Store) beginUpload(ctx context.Context) (end func(), err error) {
	select {
	case s.uploading <- struct{}{}:
		return func() { <-s.uploading }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// upload proposes the parts of a revision that the store does not have yet.
func (s *Store) upload(ctx context.Context, parts []*storev1.UploadPart, sha256 []byte) error {
	held := s.machine.uploaded(sha256)
	for _, part := range parts {
		if part.GetOffset()+uint64(len(part.GetData())) <= held {
			continue
		}
		if err := s.Replica.propose(ctx, &storev1.Command{Action: &storev1.Command_UploadPart{UploadPart: part}}); err != nil {
			return err
		}
	}
	return nil
}

// splitRevision returns a revision's parts and the command that activates them. The parts are independent of
// time, author and epoch, so that a new leader can resume the upload.
func splitRevision(c *storev1.CommitRevision) ([]*storev1.UploadPart, *storev1.CommitUpload, error) {
	revision := c.GetRevision()
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(&storev1.CommitRevision{
		Document: c.GetDocument(), Removed: c.GetRemoved(), Upserted: c.GetUpserted(), Bodies: c.GetBodies(),
	})
	if err != nil {
		return nil, nil, fmt.Errorf("encode revision: %w", err)
	}
	h := sha256.Sum256(encoded)
	var parts []*storev1.UploadPart
	for data := range slices.Chunk(encoded, partBytes) {
		parts = append(parts, &storev1.UploadPart{
			Sha256: h[:], Parent: revision.GetParent(), Offset: uint64(len(parts) * partBytes), Data: data,
		})
	}
	return parts, &storev1.CommitUpload{Revision: revision, Sha256: h[:]}, nil
}

// uploaded returns the number of bytes stored so far for an upload.
func (m *machine) uploaded(h []byte) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if !bytes.Equal(m.state.upload.sum[:], h) {
		return 0
	}
	return uint64(m.state.upload.size)
}
