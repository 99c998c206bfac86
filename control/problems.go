package control

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/problems"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

const (
	// The leader checks for problems every checkInterval, and soon after a change, so that it knows when each began.
	checkInterval = 4 * time.Second
	// checkPause times the duration of a check is the minimum pause, which bounds the cost in a large cluster.
	checkPause = 20
	// checkQueryTimeout bounds all of a check's queries to nodes.
	checkQueryTimeout = time.Second
)

// Observe records traffic and problems until ctx is done.
func (c *Control) Observe(ctx context.Context) {
	var poller sync.WaitGroup
	defer poller.Wait()
	poller.Go(func() { c.Traffic.Run(ctx) })
	for ctx.Err() == nil {
		changed, began := c.store.Changed(), time.Now()
		if c.options.Managed != nil { // only periodic checks: changes are frequent, and a check delays each
			changed = nil
		}
		if c.Leadership.IsFollower() {
			c.monitor.Reset()
		} else {
			c.Problems(ctx, c.Traffic.Current(began))
		}
		select {
		case <-time.After(max(checkPause*time.Since(began), checkInterval/16)):
		case <-ctx.Done():
		}
		select {
		case <-changed:
		case <-time.After(checkInterval - time.Since(began)):
		case <-ctx.Done():
		}
	}
}

// Problems checks the cluster, and returns its problems and notices, which the caller must not modify.
func (c *Control) Problems(ctx context.Context, traffic *operatorv1.GetTrafficResponse) []*problems.Finding {
	s := &problems.State{Failed: map[string]error{}, Traffic: traffic}
	var err error
	if s.Backends, err = c.Backends.List(); err != nil {
		s.Failed[problems.RouteDown] = err
	}
	s.Now, s.Status, s.Controls = c.Now(), c.Status.Nodes(), c.Status.Controls()
	s.Config, _ = c.Revisions.Resources(c.store.Active()) // Backends.List has reported the error
	s.Certificates, s.Maintenance = c.Certificates.List(), c.OutOfService.InMaintenance()
	s.Rollout, s.Watches, s.Revisions = c.Waves.Status(), c.Rollouts.Watches.List(), c.Revisions.List(0)
	s.NodeSites, s.ControlSites = map[string][]*sitev1.MissingSite{}, map[string][]*sitev1.MissingSite{}
	s.IsLeader = c.Leadership.IsLeader()
	s.Standby = c.Standby.Reason()
	s.HostsURLFailure = c.Issuer.ListFailure()
	s.ControlGossip = map[string]string{}
	for _, server := range append(c.store.Replica.OtherServers(), c.announcer.Record()) {
		s.ControlGossip[server.Name] = server.GossipAddress
	}
	s.ConfigFileNotices = map[string]string{}
	s.ConfigFiles, s.Unreachable = map[string]string{}, map[string][]string{}
	for _, n := range c.fleet.Nodes() {
		s.Unreachable[n.Name] = n.Status.GetUnreachable()
		if reason := n.Status.GetConfigFileError(); n.Connected && reason != "" {
			s.ConfigFiles[n.Name] = reason
		}
		if notice := n.Status.GetConfigFileNotice(); n.Connected && notice != "" {
			s.ConfigFileNotices[n.Name] = notice
		}
		if n.Connected {
			s.Logins = append(s.Logins, n.Status.GetLogins()...)
		}
		if missing := n.Status.GetMissingSites(); n.Connected && missing != nil {
			s.NodeSites[n.Name] = missing
		}
	}
	s.Missed, s.Deploys, s.ConfigOf = c.missed(), c.latestDeploys(), c.configOf
	if slices.ContainsFunc(s.Backends, (*operatorv1.BackendSummary).GetFailOpen) {
		s.FailingOpen = c.failingOpen()
	}
	for _, e := range c.store.Entries(apply.DrainedPrefix) {
		drained := &fleetv1.DrainedBackend{}
		if proto.Unmarshal(e.Value, drained) == nil {
			s.Drained = append(s.Drained, drained.GetAddress())
		}
	}
	for name, report := range c.Sites.Reports() {
		s.ControlSites[name] = report.GetMissing()
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkQueryTimeout) // the result is shared
	defer cancel()
	s.Ask = func(node string, query *fleetv1.NodeCommand) *fleetv1.NodeResult {
		result, _ := c.Commands.Send(ctx, node, query)
		return result
	}
	return c.monitor.Update(s)
}

// failingOpen implements [problems.State.FailingOpen]. A node that fails open has one note about that.
func (c *Control) failingOpen() map[string]bool {
	nodes := map[string]bool{}
	for _, v := range c.Backends.LocalVerdicts() {
		if v.GetStatus().GetFailOpen() {
			nodes[v.GetNode()] = true
		}
	}
	for _, n := range c.fleet.Nodes() {
		if len(n.Status.GetNotes()) != 1 || n.DuplicateNote != "" {
			delete(nodes, n.Name)
		}
	}
	return nodes
}

// configOf implements [problems.State.ConfigOf]. After an error, no revision is named as a cause.
func (c *Control) configOf(revision uint64) (resources *model.Resources) {
	if active := c.store.Active(); active != nil && active.Number == revision {
		resources, _ = c.Revisions.Resources(active)
	} else if stored, err := c.store.Get(revision); err == nil {
		resources, _ = stored.Bundle.Decode()
	} else if staged := c.Waves.StagedBundle(); staged != nil && c.Waves.Status().GetRevision() == revision {
		resources, _ = staged.Decode()
	}
	return resources
}

// latestDeploys returns the latest deploy of each service, except for deleted teams.
func (c *Control) latestDeploys() []*problems.Deploy {
	return slices.DeleteFunc(c.Deploys.Latest(), func(d *problems.Deploy) bool {
		name, _, isTeam := strings.Cut(d.Service, "/")
		if !isTeam {
			return false
		}
		team, err := c.Teams.Get(name)
		return err != nil || !team.ExistedAt(d.Started)
	})
}

// disconnectDelay is how long it may take to notice that a node is cut off.
const disconnectDelay = 30 * time.Second

// missed returns the rollback or deploy that each node has missed, if it may still be serving.
func (c *Control) missed() map[string]string {
	missed, revisions := map[string]string{}, c.store.Revisions()
	deploys := sync.OnceValue(func() []*operatorv1.DeploySummary { return c.Deploys.History("") })
	for _, n := range c.presence.Nodes() {
		if n.Left || n.Connected && !n.Rejected {
			continue
		}
		if served := n.Applied.GetRevision(); c.Waves.WasRolledBack(served) || isUndone(revisions, served) {
			missed[n.Name] = fmt.Sprint("the rollback of revision ", served)
			continue
		}

		since := c.presence.DisconnectedSince(n)
		if n.Status.GetEndpointLists() != nil {
			since = since.Add(-disconnectDelay)
		}
		if n.Connected || c.Catalog.IsCurrent(n.Status.GetEndpointLists()) {
			continue
		}
		for _, d := range deploys() {
			unseen := d.GetRolledBack() && d.GetStarted().AsTime().After(c.presence.DisconnectedSince(n))
			if d.GetEnded().AsTime().After(since) && !unseen {
				missed[n.Name] = "a deploy"
			}
		}
	}
	return missed
}

// isUndone reports whether a later revision has returned to the config from before a revision.
func isUndone(revisions []store.Revision, number uint64) bool {
	at := slices.IndexFunc(revisions, func(r store.Revision) bool { return r.Number == number })
	if at <= 0 || revisions[0].Digest == revisions[at].Digest {
		return false
	}
	return slices.ContainsFunc(revisions[:at], func(later store.Revision) bool {
		return later.Restores > 0 && later.Restores < number ||
			at+1 < len(revisions) && later.Digest == revisions[at+1].Digest
	})
}
