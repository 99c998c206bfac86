package apply

import (
	"fmt"
	"slices"
	"sync"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Owner is a view of the revisions restricted to one team's config or the cluster's config.
type Owner struct {
	revisions *Revisions
	team      string
}

// Of returns a team's view, or the cluster's view if team is empty.
func (r *Revisions) Of(team string) Owner { return Owner{r, team} }

// config returns the owner's config in a revision, or nil if there is none. revision may be nil.
func (o Owner) config(revision *store.Snapshot) (*teams.Config, error) {
	if revision == nil {
		return nil, nil
	}
	if o.team != "" {
		if t, err := o.revisions.teams.Get(o.team); err != nil || revision.Number <= t.CreatedAfter {
			return nil, err
		}
	}
	decoded, err := o.revisions.decode(revision)
	if err != nil {
		return nil, err
	}
	return decoded.state[o.team], nil
}

// resources is like config, but returns empty resources if there is no config.
func (o Owner) resources(revision *store.Snapshot) (*model.Resources, error) {
	c, err := o.config(revision)
	if c == nil {
		return &model.Resources{}, err
	}
	return c.Resources, nil
}

// Resources returns the resources of the owner's active config, before they are merged with other owners'
// configs.
func (o Owner) Resources() (*model.Resources, error) { return o.resources(o.revisions.store.Active()) }

// List returns up to limit revisions, newest first. Zero means no limit. A team sees only its own revisions, and
// its newest revision is reported as active.
func (o Owner) List(limit int) ([]*operatorv1.RevisionSummary, error) {
	if o.team == "" {
		return o.revisions.List(limit), nil
	}
	t, err := o.revisions.teams.Get(o.team)
	if err != nil {
		return nil, err
	}
	rows := slices.DeleteFunc(o.revisions.List(0), func(r *operatorv1.RevisionSummary) bool {
		return !t.Made(r.GetTeam(), r.GetRevision())
	})
	if len(rows) > 0 {
		rows[0].Active, rows[0].Whole = true, true
	}
	if limit > 0 {
		rows = rows[:min(limit, len(rows))]
	}
	return rows, nil
}

// Document returns the owner's config file in a revision. If number is 0, it selects the active revision. The returned
// revision is 0 if the owner has no config.
func (o Owner) Document(number uint64) (document []byte, revision uint64, digest string, err error) {
	found := o.revisions.store.Active()
	if number != 0 {
		if found, err = o.revisions.get(number); err != nil {
			return nil, 0, "", err
		}
	}
	if found == nil {
		return nil, 0, "", nil
	}
	if document, err = o.revisions.document(found); err != nil {
		return nil, 0, "", err
	}
	if o.team != "" || teams.IsJoined(document) { // otherwise skip decoding, which may fail
		c, err := o.config(found)
		if c == nil {
			return nil, 0, "", err
		}
		document = c.Document
	}
	return document, found.Number, found.Bundle.Digest().String(), nil
}

// Compare returns the changes between two revisions. A team sees only the changes to its own config.
func (o Owner) Compare(from, to uint64) ([]*operatorv1.Change, error) {
	if o.team == "" {
		return o.revisions.Compare(from, to)
	}
	old, next, err := o.revisions.pair(from, to)
	if err != nil {
		return nil, err
	}
	resources, err := o.resources(next)
	if err != nil {
		return nil, err
	}
	return o.changes(old, resources)
}

// changes returns the differences between the owner's config in a revision and new resources.
func (o Owner) changes(old *store.Snapshot, next *model.Resources) ([]*operatorv1.Change, error) {
	current, err := o.resources(old)
	if err != nil {
		return nil, err
	}
	return changesBetween(current, next, o.revisions.sites), nil
}

// StoredFiles returns the subset of names that refer to the owner's stored files. It never returns file contents.
func (o Owner) StoredFiles(names []string) []string {
	var known []string
	held := o.activeFiles()
	for _, name := range names {
		if config.IsStored(held, name) {
			known = append(known, name)
		}
	}
	return known
}

// activeFiles returns the files that the owner's active config references.
func (o Owner) activeFiles() map[string][]byte {
	active := o.revisions.store.Active()
	c, _ := o.config(active) // the errors are reported elsewhere
	if c != nil && o.revisions.published.Load() != nil {
		document, _ := o.revisions.document(active)
		return config.StoredFiles(document, c.Resources)
	}
	return storedFiles(c)
}

// storedFiles returns the files that a config references. c may be nil.
func storedFiles(c *teams.Config) map[string][]byte {
	if c == nil {
		return nil
	}
	return config.StoredFiles(c.Document, c.Resources)
}

// filesOf returns the files that a config references. A file that was not uploaded resolves to the file of the same
// name in the owner's active config, because private keys are never returned and an operator editing the config may
// not have them.
func (r *Revisions) filesOf(d Document) config.Files {
	return withStored(d.Files, r.Of(d.Team).activeFiles)
}

func withStored(uploaded map[string][]byte, stored func() map[string][]byte) config.Files {
	held := sync.OnceValue(stored)
	return func(name string) ([]byte, error) {
		if data, ok := uploaded[name]; ok {
			return data, nil
		}
		if data, ok := held()[name]; ok {
			return data, config.ErrStored
		}
		return nil, config.ErrNotSent
	}
}

// parse parses a config for its owner. The result is nil if any problem is an error.
func (r *Revisions) parse(d Document, tolerate ...config.Tolerance) (*teams.Config, config.Problems) {
	if d.Team != "" && len(d.Data) > teams.MaxDocumentBytes {
		message := fmt.Sprintf("config too large: %d KiB (limit %d KiB per team)", len(d.Data)>>10, teams.MaxDocumentBytes>>10)
		return nil, config.Problems{{Line: 1, Message: message}}
	}
	if d.Team != "" {
		tolerate = append(slices.Clip(tolerate), config.ForTeam)
	}
	resources, problems := config.Parse(d.Data, r.filesOf(d), tolerate...)
	switch {
	case resources == nil:
		return nil, problems
	case resources.Guards.Team != "" && resources.Guards.Team != d.Team:
		return nil, config.Problems{wrongTeam(resources.Guards, d.Team)}
	case d.Team == "":
		return &teams.Config{Document: d.Data, Resources: resources}, problems
	}
	if reserved := config.CheckTeamKeys(d.Data); len(reserved) > 0 {
		return nil, reserved
	}
	return teams.NewConfig(d.Team, d.Data, resources), problems
}

// wrongTeam returns the error for a config that names a team other than the caller's. pyservectl selects the team
// that a config names, so only other clients get this error.
func wrongTeam(g model.Guards, caller string) config.Problem {
	message := fmt.Sprintf("the config belongs to team %s, not team %s", g.Team, caller)
	if caller == "" {
		message = fmt.Sprintf("the config belongs to team %s and cannot replace the cluster's config: "+
			"use --team %[1]s, or the gRPC metadata %s: %[1]s", g.Team, operatorv1.TeamKey)
	}
	return config.Problem{Line: g.TeamLine, Path: "team", Message: message}
}

// partsOf returns the active routes derived from a team's route. Commands for that route also apply to them.
func (r *Revisions) partsOf(route string) []string {
	if r.teams.Owner(route) == "" {
		return nil
	}
	active, err := r.Resources(r.store.Active())
	if err != nil {
		return nil // the error is reported elsewhere
	}
	return teams.PartsOf(active, route)
}
