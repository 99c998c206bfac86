package apply

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/sites"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ErrNoRevision is returned for a revision that does not exist, or that has been pruned so that only its history
// entry remains.
var ErrNoRevision = errors.New("see pyservectl history")

// Revisions provides read-only access to the stored revisions.
type Revisions struct {
	store   *store.Store
	secrets *controlSecrets
	sites   *sites.Manager
	cluster *ClusterName
	teams   teams.Registry
	checker *TeamChecker
	decoded atomic.Pointer[decodedRevision] // cached active revision
	// published is nil unless the revisions come from [Rollouts.Publish].
	published atomic.Pointer[publication]
	// unrestricted is the revision that was active at startup, if that revision lacks access restrictions that
	// its config specifies. Otherwise unrestricted is nil.
	unrestricted atomic.Pointer[store.Snapshot]
}

// NewRevisions returns a Revisions.
func NewRevisions(o Options) *Revisions {
	return &Revisions{
		store: o.Store, secrets: &controlSecrets{store: o.Store, logger: o.Logger}, teams: teams.Registry{Store: o.Store},
		checker: o.TeamChecker, cluster: o.ClusterName, sites: o.Sites,
	}
}

// Secret returns the control-plane secret with the given SHA-256 hash, or nil.
func (r *Revisions) Secret(sum []byte) []byte { return r.secrets.get(sum) }

// decodedRevision is a revision with its decoded resources.
type decodedRevision struct {
	revision  *store.Snapshot
	resources *model.Resources
	state     teams.State
}

// List returns up to limit revisions, newest first. Zero means no limit.
func (r *Revisions) List(limit int) []*operatorv1.RevisionSummary {
	revisions := r.store.Revisions()
	if limit > 0 {
		revisions = revisions[:min(limit, len(revisions))]
	}
	out := make([]*operatorv1.RevisionSummary, 0, len(revisions))
	for _, revision := range revisions {
		out = append(out, &operatorv1.RevisionSummary{
			Revision: revision.Number, Digest: revision.Digest.String(), Parent: revision.Parent,
			Author: revision.Author, Message: visible.Text(revision.Message), Created: timestamppb.New(revision.Created),
			Active: revision.Active, Team: revision.Team,
			Whole: revision.Release != nil && r.hasDocument(revision.Number),
		})
	}
	return out
}

// Document is [Owner.Document] for the cluster's config.
func (r *Revisions) Document(number uint64) (document []byte, revision uint64, digest string, err error) {
	return r.Of("").Document(number)
}

// get returns a revision with its bundle, or [ErrNoRevision].
func (r *Revisions) get(number uint64) (*store.Snapshot, error) {
	found, err := r.store.Get(number)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil, fmt.Errorf("revision %d not found; %w", number, ErrNoRevision)
	case errors.Is(err, store.ErrNotKept):
		return nil, tooOld(number)
	}
	return found, err
}

func tooOld(revision uint64) error {
	return fmt.Errorf("revision %d is too old: only its history entry is kept; %w", revision, ErrNoRevision)
}

// activeNumber returns the active revision's number, or zero.
func (r *Revisions) activeNumber() uint64 {
	if active := r.store.Active(); active != nil {
		return active.Number
	}
	return 0
}

// Resources decodes a revision, which may be nil. The active revision is cached, because decoding 100,000
// routes takes most of a second and the dashboard polls every two seconds.
func (r *Revisions) Resources(revision *store.Snapshot) (*model.Resources, error) {
	decoded, err := r.decode(revision)
	if err != nil {
		return nil, err
	}
	return decoded.resources, nil
}

func (r *Revisions) decode(revision *store.Snapshot) (*decodedRevision, error) {
	if revision == nil {
		return &decodedRevision{resources: &model.Resources{}}, nil
	}
	if known := r.decoded.Load(); known != nil && known.revision == revision {
		return known, nil
	}
	if p := r.published.Load(); p != nil && p.digest == revision.Digest {
		return &decodedRevision{revision, p.resources, publishedState(p.resources)}, nil
	}

	document, err := r.document(revision)
	if err != nil {
		return nil, err
	}
	resources, err := revision.Bundle.Decode()
	if err != nil {
		return nil, fmt.Errorf("decode bundle of revision %d: %w", revision.Number, err)
	}
	resources.ControlSecrets = r.secrets.of(revision.Bundle)
	state, err := teams.Split(document, resources, revision.Parent)
	if err != nil {
		return nil, fmt.Errorf("revision %d: %w", revision.Number, err)
	}
	decoded := &decodedRevision{revision, resources, state}
	if revision == r.store.Active() {
		r.decoded.Store(decoded)
	}
	return decoded, nil
}

// CheckRestrictions logs a warning if the active revision lacks access restrictions specified in its config.
// Only 0.1.0 stored such revisions, so checking at startup is sufficient.
func (r *Revisions) CheckRestrictions(logger *slog.Logger) {
	active := r.store.Active()
	if active == nil || teams.IsJoined(active.Document) {
		return
	}
	served, err := r.Resources(active)
	if err != nil || len(config.MissingRestrictions(active.Document, served)) == 0 {
		return // the error is reported where the resources are needed
	}
	r.unrestricted.Store(active)
	logger.Warn(r.RestrictionNote())
}

// RestrictionNote returns a warning while the revision flagged by CheckRestrictions is active, and ""
// otherwise.
func (r *Revisions) RestrictionNote() string {
	if one := r.unrestricted.Load(); one != nil && one == r.store.Active() {
		return fmt.Sprintf("revision %d does not enforce the access restrictions in its config, "+
			"because an older version applied it; run pyservectl get config > FILE, "+
			"fix the errors from pyservectl validate FILE, and reapply", one.Number)
	}
	return ""
}

// cacheActive caches the decoded resources in next if t is still the active revision.
func (r *Revisions) cacheActive(next nextRevision, t *fleet.Target) {
	if active := r.store.Active(); active != nil && active.Number == t.Release.GetRevision() &&
		active.Bundle.Digest() == t.Bundle.Digest() {
		r.decoded.Store(&decodedRevision{active, next.resources, next.state})
	}
}

// Routes returns the active routes, sorted by name.
func (r *Revisions) Routes() ([]*operatorv1.RouteSummary, error) {
	decoded, err := r.decode(r.store.Active())
	if err != nil {
		return nil, err
	}
	rows := decoded.resources.RouteSummaries()
	for _, row := range rows {
		row.Team = decoded.state.Owner(row.GetName())
	}
	return rows, nil
}

// Diff compares a config with a revision. Revision 0 selects the active revision.
func (r *Revisions) Diff(document Document, revision uint64) (*operatorv1.DiffResponse, error) {
	old := r.store.Active()
	if revision != 0 {
		var err error
		if old, err = r.get(revision); err != nil {
			return nil, err
		}
	}
	own, problems := r.parse(document, config.AllowEmpty)
	var joined *model.Resources
	if own != nil {
		var more config.Problems
		var err error
		if _, joined, more, err = r.join(own, r.filesOf(document)); err != nil {
			return nil, err
		}
		problems = append(problems, more...)
	}
	response := &operatorv1.DiffResponse{}
	for _, p := range problems {
		response.Problems = append(response.Problems, problemMessage(p))
	}
	if old != nil {
		response.Revision = old.Number
	}
	if own == nil {
		return response, nil
	}
	if p := r.cluster.mismatch(own.Resources.Guards); p != nil {
		response.Problems = append(response.Problems, p)
		return response, nil
	}
	if problems.HasErrors() {
		return response, nil
	}
	response.Problems = append(response.Problems, r.openings(document.Team, old, joined)...)
	var err error
	response.Changes, err = r.Of(document.Team).changes(old, own.Resources)
	return response, err
}

// Compare returns the changes between two revisions. If from is 0, it compares against an empty config.
func (r *Revisions) Compare(from, to uint64) ([]*operatorv1.Change, error) {
	old, next, err := r.pair(from, to)
	if err != nil {
		return nil, err
	}
	before, err := r.Resources(old)
	if err != nil {
		return nil, err
	}
	resources, err := r.Resources(next)
	if err != nil {
		return nil, err
	}
	return changesBetween(before, resources, r.sites), nil
}

// pair returns two revisions. old is nil if from is 0.
func (r *Revisions) pair(from, to uint64) (old, next *store.Snapshot, err error) {
	if from != 0 {
		if old, err = r.get(from); err != nil {
			return nil, nil, err
		}
	}
	next, err = r.get(to)
	return old, next, err
}

var changeActions = map[diff.Action]operatorv1.ChangeAction{
	diff.Created: operatorv1.ChangeAction_CHANGE_ACTION_CREATED,
	diff.Changed: operatorv1.ChangeAction_CHANGE_ACTION_CHANGED,
	diff.Removed: operatorv1.ChangeAction_CHANGE_ACTION_REMOVED,
}

// activeHasNewerOptions reports whether the active revision uses options added after 0.1.0.
func (r *Revisions) activeHasNewerOptions() bool {
	active := r.store.Active()
	return active != nil && active.Bundle.MissingOptions(nil) != nil
}

// addsSecrets reports whether next, which has the same digest as the active revision, moves inline values of
// the active config into files.
func (r *Revisions) addsSecrets(next *model.Resources) bool {
	if len(next.Secrets) == 0 {
		return false
	}
	active, err := r.Resources(r.store.Active())
	return err == nil && !active.Secrets.Cover(next.Secrets)
}

// RedactSecrets redacts secrets from a node's explain response. Nodes do not know which values are secret.
func (r *Revisions) RedactSecrets(m *operatorv1.ExplainResponse) {
	secrets, err := r.secretsOf(m.GetRevision(), m.GetRoute())
	if err != nil { // the revision is lost or pruned, so any value may be secret
		m.Policies = nil
		if m.Forward != nil {
			m.Forward.Headers = nil
			m.Forward.Path, _, _ = strings.Cut(m.Forward.Path, "?")
		}
		return
	}
	for i, line := range m.GetForward().GetHeaders() {
		m.Forward.Headers[i] = secrets.RedactHeader(line)
	}
	if m.Forward != nil {
		m.Forward.Path = secrets.RedactTarget(m.Forward.Path)
	}
	for i, line := range m.GetPolicies() {
		m.Policies[i] = secrets.RedactPolicy(line)
	}
}

// secretsOf returns the secrets of a route's owner. Other owners' secrets are excluded, because seeing a value
// redacted would let a caller confirm a guessed secret.
func (r *Revisions) secretsOf(number uint64, route string) (model.Secrets, error) {
	revision := r.store.Active()
	if number == 0 {
		return nil, nil
	}
	if number != r.activeNumber() {
		var err error
		if revision, err = r.get(number); err != nil {
			return nil, err
		}
	}
	decoded, err := r.decode(revision)
	if err != nil {
		return nil, err
	}
	return decoded.state.Resources(decoded.state.Owner(route)).Secrets, nil
}

func changesBetween(current, next *model.Resources, stored *sites.Manager) []*operatorv1.Change {
	var out []*operatorv1.Change
	changes := diff.Resources(current, next)
	diff.AddFiles(changes, next, stored.Manifest)
	for _, change := range changes {
		out = append(out, &operatorv1.Change{
			Action: changeActions[change.Action], Kind: string(change.Kind), Name: change.Name, Details: change.Details,
			Narrowed: change.Narrowed,
		})
	}
	return out
}

// StoredFiles is [Owner.StoredFiles] for the cluster's config.
func (r *Revisions) StoredFiles(names []string) []string { return r.Of("").StoredFiles(names) }
