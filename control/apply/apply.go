// Package apply turns a config into the revision that nodes serve. It implements apply, rollback, the
// revision history and epochs, and the overrides that persist across revisions: backend drains and route
// maintenance.
//
// [Rollouts] drives the two-phase state machine in control/apply/rollout. It then either activates the
// revision immediately or hands it to control/apply/waves. Both paths end in [Activator]. Under the
// safe strategy, it first refuses predicted harm, and [Watches] then rolls the revision back if it performs worse.
package apply

import (
	"context"
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/sites"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/traffic"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Options are shared by all types in the package.
type Options struct {
	// Name identifies this control node as the author of automatic rollbacks.
	Name       string
	Ledger     *traffic.Ledger
	Store      *store.Store
	Fleet      *fleet.Fleet
	CA         *identity.CA
	Leadership *replication.Leadership
	Lock       *replication.Lock
	Presence   *nodes.Presence
	Journal    *journal.Journal
	Sites      *sites.Manager
	Logger     *slog.Logger
	Now        func() time.Time
	// Managed makes this control node supersede every other control node's epoch.
	Managed bool
	// DeployedRoutes returns the routes that a deploy has changed since a time, and Backends the health of
	// the active routes' backends. Only Rollouts uses them.
	DeployedRoutes func(since time.Time) []string
	Backends       func() ([]*operatorv1.BackendSummary, error)
	// PrepareEndpoints delivers the endpoint lists that a revision needs. Only Rollouts uses it.
	PrepareEndpoints func(ctx context.Context, next *model.Resources, dryRun bool) (warnings []string,
		refusal string, err error)
	// MovedToLocalCA returns the names whose ACME certificates next replaces. Only Rollouts uses it.
	MovedToLocalCA func(next *model.Resources) []string
	// PrepareCertificates delivers the local CA's certificates for a team's or the cluster's
	// change, and warns of certificates that it drops. Only Rollouts uses it.
	PrepareCertificates func(ctx context.Context, next *model.Resources, team string,
		dryRun bool) (warnings []string,
		err error)

	ClusterName *ClusterName
	TeamChecker *TeamChecker
}

// Document is a config file with the files that it references.
type Document struct {
	Data  []byte
	Files map[string][]byte
	// Team is the config's owner, or empty for the cluster's config.
	Team string
}
