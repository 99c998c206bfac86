package catalog

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Stale returns the sources whose lists are out of date, sorted by subject.
func (c *Catalog) Stale() (stale []*operatorv1.StaleSource) {
	add := func(subject, reason string, since time.Time) {
		stale = append(stale, &operatorv1.StaleSource{Subject: subject, Reason: reason, Since: timestamppb.New(since)})
	}
	leads := c.Store.IsLeader()
	if leads {
		c.staleContainers(add)
	}
	used := c.inUse()
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, f := range c.failures {
		add(key, f.reason, f.since)
	}
	for key := range used {
		if _, failed := c.failures[key]; !leads && !failed { // a follower serves this call only if it cannot reach a leader
			add(key, "the control nodes have no leader", c.leaderSeen)
		}
	}
	slices.SortFunc(stale, func(a, b *operatorv1.StaleSource) int { return strings.Compare(a.GetSubject(), b.GetSubject()) })
	return stale
}

// staleContainers calls add for each node that cannot report its containers.
func (c *Catalog) staleContainers(add func(subject, reason string, since time.Time)) {
	hasMembers := map[string]bool{}
	for key, r := range c.records.current().byKey {
		if isService(key) {
			for _, m := range r.members() {
				hasMembers[m.GetNode()] = true
			}
		}
	}
	for _, node := range dockerHosts(c.Presence.RegisteredNodes(), c.Presence.Forgotten) {
		switch report := node.Status.GetDocker(); {
		case node.Connected && report.GetError() != "":
			add("docker:"+node.Name, report.GetError(), report.GetErrorSince().AsTime())
		case !node.Connected && hasMembers[node.Name]:
			add("docker:"+node.Name, "the node is not connected", c.Presence.DisconnectedSince(node))
		}
	}
}
