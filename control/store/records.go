package store

import (
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// State limits. A write that exceeds them is rejected.
const (
	// MaxFullRevisions is the number of revisions retained with their bundles and config files, including the
	// active revision.
	MaxFullRevisions = 200
	// maxHistoryBytes limits the total size of past revisions. If it is exceeded, the oldest revisions are
	// reduced to summaries even before MaxFullRevisions is reached.
	maxHistoryBytes = 512 << 20
	// maxSummaries is the number of older revisions retained as summaries.
	maxSummaries = 100_000

	// MaxDocumentBytes is the maximum size of a config file.
	MaxDocumentBytes = 16 << 20
	// MaxMessageBytes is the maximum size of a revision's message.
	MaxMessageBytes = 4 << 10
	maxNameBytes    = 256 // limit for authors, node names, token IDs and token kinds
	maxRecords      = 1_000_000
)

// Revision is an entry in the history.
type Revision struct {
	// Number is the revision number, starting at 1.
	Number uint64
	// Digest is the bundle digest.
	Digest bundle.Digest
	// Parent is the previously active revision, or zero.
	Parent  uint64
	Author  string
	Message string
	Created time.Time
	// Team is the team whose config changed, or empty for the cluster's config.
	Team string
	// Release is the signed statement that nodes verify. It is nil in a summary and must not be modified.
	Release *fleetv1.Release
	// Active is set if this was the newest revision when it was read.
	Active bool
}

// Snapshot is a revision with its bundle and config file. It must not be modified.
type Snapshot struct {
	Revision
	Bundle *bundle.Bundle
	// Document is the operator's YAML.
	Document []byte
}

// Proposal describes the next revision.
type Proposal struct {
	// Release contains the epoch and number from [Store.Next], and the bundle digest.
	Release *fleetv1.Release
	// Parent is the revision that the caller expects to be active, or 0.
	Parent uint64
	// Bundle is the content of the revision.
	Bundle *bundle.Bundle
	// Document is the bundle's source config, if any.
	Document []byte
	Author   string
	// Team has the same meaning as in [Revision].
	Team string
	// Message optionally describes the change.
	Message string
	// Request makes retries idempotent. If zero, a random ID is used.
	Request RequestID
}

func (r *Revision) toProto() *storev1.Revision {
	release := r.Release
	if release == nil {
		release = &fleetv1.Release{Revision: r.Number, Digest: r.Digest[:]}
	}
	return &storev1.Revision{
		Release: release, Parent: r.Parent, Author: r.Author, Message: r.Message, Created: timestamppb.New(r.Created),
		Team: r.Team,
	}
}

func revisionFrom(m *storev1.Revision) (Revision, error) {
	digest, err := bundle.ParseDigest(m.GetRelease().GetDigest())
	if err != nil {
		return Revision{}, err
	}
	created, err := timeFrom(m.GetCreated())
	if err != nil {
		return Revision{}, err
	}
	r := Revision{
		Number: m.GetRelease().GetRevision(), Digest: digest, Parent: m.GetParent(),
		Author: m.GetAuthor(), Message: m.GetMessage(), Created: created, Release: m.GetRelease(), Team: m.GetTeam(),
	}
	return r, r.check()
}

func (r *Revision) check() error {
	switch {
	case r.Number == 0 || r.Parent >= r.Number:
		return fmt.Errorf("revision %d cannot follow revision %d", r.Number, r.Parent)
	case len(r.Author) > maxNameBytes:
		return fmt.Errorf("author name exceeds %d bytes", maxNameBytes)
	case len(r.Message) > MaxMessageBytes:
		return fmt.Errorf("revision message exceeds %d bytes", MaxMessageBytes)
	case proto.Size(r.Release) > 1<<10:
		return errors.New("signed release record exceeds 1 KiB")
	}
	return nil
}

func (r Revision) summary() Revision {
	r.Release = nil
	return r
}

func checkName(what, name string) error {
	if name == "" || len(name) > maxNameBytes {
		return fmt.Errorf("%s must be 1 to %d bytes, got %d", what, maxNameBytes, len(name))
	}
	return nil
}

func hashFrom(raw []byte) ([32]byte, error) {
	if len(raw) != 32 {
		return [32]byte{}, fmt.Errorf("SHA-256 hash must be 32 bytes, got %d", len(raw))
	}
	return [32]byte(raw), nil
}

// timeFrom converts m to a time.Time. It rejects times that cannot be re-encoded, because everything in a
// command must also be encodable in a snapshot.
func timeFrom(m *timestamppb.Timestamp) (time.Time, error) {
	if err := m.CheckValid(); err != nil {
		return time.Time{}, fmt.Errorf("invalid time: %w", err)
	}
	return m.AsTime(), nil
}
