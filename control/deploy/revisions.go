package deploy

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/diff"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ErrNoRevision is returned for a revision that does not exist, or of which only the history entry is kept.
var ErrNoRevision = errors.New("pyservectl history lists all revisions")

// Revisions reads the stored revisions. It changes nothing.
type Revisions struct {
	store   *store.Store
	secrets *controlSecrets
	decoded atomic.Pointer[decodedRevision] // the active one
	// unrestricted is the revision that was active at the start, if it does not restrict access as its document asks.
	unrestricted atomic.Pointer[store.Snapshot]
}

// NewRevisions returns a Revisions.
func NewRevisions(o Options) *Revisions {
	return &Revisions{store: o.Store, secrets: &controlSecrets{store: o.Store, logger: o.Logger}}
}

// Secret returns the control-only secret with this SHA-256, or nil.
func (r *Revisions) Secret(sum []byte) []byte { return r.secrets.get(sum) }

// decodedRevision is a revision with its decoded resources.
type decodedRevision struct {
	revision  *store.Snapshot
	resources *model.Resources
}

// List returns the revisions, newest first, at most limit; 0: all.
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
			Active: revision.Active, Whole: revision.Release != nil,
		})
	}
	return out
}

// Document returns the document of a revision; 0 means the active one. revision is 0 if there is none.
func (r *Revisions) Document(number uint64) (document []byte, revision uint64, digest string, err error) {
	found := r.store.Active()
	if number != 0 {
		if found, err = r.get(number); err != nil {
			return nil, 0, "", err
		}
	}
	if found == nil {
		return nil, 0, "", nil
	}
	return found.Document, found.Number, found.Bundle.Digest().String(), nil
}

// get returns a revision with its bundle, or [ErrNoRevision].
func (r *Revisions) get(number uint64) (*store.Snapshot, error) {
	found, err := r.store.Get(number)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil, fmt.Errorf("there is no revision %d; %w", number, ErrNoRevision)
	case errors.Is(err, store.ErrNotKept):
		return nil, fmt.Errorf("revision %d is too old: only its entry in the history is kept; %w", number, ErrNoRevision)
	}
	return found, err
}

// activeNumber returns the number of the active revision; 0: there is none.
func (r *Revisions) activeNumber() uint64 {
	if active := r.store.Active(); active != nil {
		return active.Number
	}
	return 0
}

// Resources decodes a revision; nil has no resources. The active revision is decoded once: that takes most of a second
// for 100,000 routes, and a dashboard needs it every two seconds.
func (r *Revisions) Resources(revision *store.Snapshot) (*model.Resources, error) {
	if revision == nil {
		return &model.Resources{}, nil
	}
	if known := r.decoded.Load(); known != nil && known.revision == revision {
		return known.resources, nil
	}
	decoded, err := revision.Bundle.Decode()
	if err != nil {
		return nil, fmt.Errorf("decode the bundle of revision %d: %w", revision.Number, err)
	}
	decoded.Secrets = config.SecretsOf(revision.Document, decoded)
	decoded.ControlSecrets = r.secrets.of(revision.Bundle)
	if revision == r.store.Active() {
		r.decoded.Store(&decodedRevision{revision, decoded})
	}
	return decoded, nil
}

// CheckRestrictions logs if the active revision lacks restrictions of access that its document asks for. Version 0.1.0 stored such
// documents, and so only the revision at the start can be one.
func (r *Revisions) CheckRestrictions(logger *slog.Logger) {
	active := r.store.Active()
	if active == nil {
		return
	}
	served, err := r.Resources(active)
	if err != nil || len(config.MissingRestrictions(active.Document, served)) == 0 {
		return // the error is reported where the resources are needed
	}
	r.unrestricted.Store(active)
	logger.Warn(r.RestrictionNote())
}

// RestrictionNote returns a warning while such a revision is active; otherwise it is empty.
func (r *Revisions) RestrictionNote() string {
	if one := r.unrestricted.Load(); one != nil && one == r.store.Active() {
		return fmt.Sprintf("revision %d does not restrict access as its document asks, because an earlier version has applied it: pyservectl get config > FILE, "+
			"change what pyservectl validate FILE reports, and apply it", one.Number)
	}
	return ""
}

// cacheActive keeps the resources from which the target was built, if it is still the active revision.
func (r *Revisions) cacheActive(resources *model.Resources, t *fleet.Target) {
	if active := r.store.Active(); active != nil && active.Number == t.Release.GetRevision() && active.Bundle.Digest() == t.Bundle.Digest() {
		r.decoded.Store(&decodedRevision{active, resources})
	}
}

// Routes returns the active routes, sorted by name.
func (r *Revisions) Routes() ([]*operatorv1.RouteSummary, error) {
	resources, err := r.Resources(r.store.Active())
	if err != nil {
		return nil, err
	}
	return resources.RouteSummaries(), nil
}

// Diff compares a document with a revision; 0 means the active one.
func (r *Revisions) Diff(document Document, revision uint64) (*operatorv1.DiffResponse, error) {
	old := r.store.Active()
	if revision != 0 {
		var err error
		if old, err = r.get(revision); err != nil {
			return nil, err
		}
	}
	resources, problems := config.Parse(document.Data, r.filesOf(document), config.AllowEmpty)
	response := &operatorv1.DiffResponse{}
	for _, p := range problems {
		response.Problems = append(response.Problems, problemMessage(p))
	}
	if old != nil {
		response.Revision = old.Number
	}
	if resources == nil {
		return response, nil
	}
	var err error
	response.Changes, err = r.changes(old, resources)
	return response, err
}

// Compare returns what changed from one revision to another; 0 is the state before the first.
func (r *Revisions) Compare(from, to uint64) ([]*operatorv1.Change, error) {
	var old *store.Snapshot
	if from != 0 {
		var err error
		if old, err = r.get(from); err != nil {
			return nil, err
		}
	}
	next, err := r.get(to)
	if err != nil {
		return nil, err
	}
	resources, err := r.Resources(next)
	if err != nil {
		return nil, err
	}
	return r.changes(old, resources)
}

var changeActions = map[diff.Action]operatorv1.ChangeAction{
	diff.Created: operatorv1.ChangeAction_CHANGE_ACTION_CREATED,
	diff.Changed: operatorv1.ChangeAction_CHANGE_ACTION_CHANGED,
	diff.Removed: operatorv1.ChangeAction_CHANGE_ACTION_REMOVED,
}

// activeHasNewerOptions reports whether the active revision needs options that 0.1.0 does not have.
func (r *Revisions) activeHasNewerOptions() bool {
	active := r.store.Active()
	return active != nil && active.Bundle.MissingOptions(nil) != nil
}

// addsSecrets reports whether next takes texts from files that the active document shows. Both have the same digest.
func (r *Revisions) addsSecrets(next *model.Resources) bool {
	if len(next.Secrets) == 0 {
		return false
	}
	active, err := r.Resources(r.store.Active())
	return err == nil && !active.Secrets.Cover(next.Secrets)
}

// HideSecrets removes the secrets from a node's explanation: a node does not know which of the texts that it sends are secret.
func (r *Revisions) HideSecrets(m *operatorv1.ExplainResponse) {
	secrets, err := r.secretsOf(m.GetRevision())
	if err != nil { // control has lost the revision or no longer keeps it, so any text may be secret
		m.Policies = nil
		if m.Forward != nil {
			m.Forward.Headers = nil
			m.Forward.Path, _, _ = strings.Cut(m.Forward.Path, "?")
		}
		return
	}
	for i, line := range m.GetForward().GetHeaders() {
		m.Forward.Headers[i] = secrets.HideField(line)
	}
	if m.Forward != nil {
		m.Forward.Path = secrets.HideTarget(m.Forward.Path)
	}
	for i, line := range m.GetPolicies() {
		m.Policies[i] = secrets.HidePolicy(line)
	}
}

func (r *Revisions) secretsOf(number uint64) (model.Secrets, error) {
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
	resources, err := r.Resources(revision)
	if err != nil {
		return nil, err
	}
	return resources.Secrets, nil
}

// changes returns the differences between a revision and new resources.
func (r *Revisions) changes(old *store.Snapshot, next *model.Resources) ([]*operatorv1.Change, error) {
	current, err := r.Resources(old)
	if err != nil {
		return nil, err
	}
	var out []*operatorv1.Change
	for _, change := range diff.Resources(current, next) {
		out = append(out, &operatorv1.Change{
			Action: changeActions[change.Action], Kind: string(change.Kind), Name: change.Name, Details: change.Details,
		})
	}
	return out, nil
}

// filesOf returns the files that a document names. For a file that was not sent with it, control uses the one that the
// active document has under the same name: control never returns private keys, so an operator who edits the document
// may not have them.
func (r *Revisions) filesOf(d Document) config.Files {
	held := sync.OnceValue(r.activeFiles)
	return func(name string) ([]byte, error) {
		if data, ok := d.Files[name]; ok {
			return data, nil
		}
		if data, ok := held()[name]; ok {
			return data, config.ErrStored
		}
		return nil, errors.New("it was not sent with the document, and control has no file of that name")
	}
}

// activeFiles returns the files that the active document names.
func (r *Revisions) activeFiles() map[string][]byte {
	active := r.store.Active()
	resources, err := r.Resources(active)
	if active == nil || err != nil {
		return nil // every other use of the active revision reports the error
	}
	return config.StoredFiles(active.Document, resources)
}

// StoredFiles returns those of the names for which control holds a file. It does not return the content.
func (r *Revisions) StoredFiles(names []string) []string {
	var known []string
	held := r.activeFiles()
	for _, name := range names {
		if config.IsStored(held, name) {
			known = append(known, name)
		}
	}
	return known
}
