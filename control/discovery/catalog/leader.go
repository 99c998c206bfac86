package catalog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/discovery"
	"github.com/pyserve/pyserve/control/journal"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	// tickInterval is the resolution of TTLs, and the polling interval for leadership changes.
	tickInterval = 500 * time.Millisecond
	// passInterval is the minimum time between passes over the endpoint lists. Changes in between are coalesced.
	passInterval = 50 * time.Millisecond
	// listWriteRate limits each list's Raft log writes, in bytes per second. 10,000 IPv4 endpoints take about
	// 30 KB.
	listWriteRate = 128 << 10
	// concurrentWrites is the maximum number of endpoint lists written at once. Concurrent writes let Raft batch
	// them.
	concurrentWrites = 16
	// retention is how long an unused endpoint list is kept, for nodes that are slow to switch to the next
	// revision.
	retention = 5 * time.Minute
)

// Run keeps the stored lists current whenever this control node is the leader, until ctx is done.
func (c *Catalog) Run(ctx context.Context) {
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		changed := c.Store.Changed()
		if c.Store.IsLeader() {
			c.lead(ctx, ticker.C)
		}
		if _, ok := c.Store.Replica.Leader(); ok {
			c.sawLeader()
		}
		select {
		case <-changed:
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

func (c *Catalog) sawLeader() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leaderSeen = c.Now()
}

// leader holds the state of one leadership term. It is owned by a single goroutine.
type leader struct {
	*Catalog
	watcher *discovery.Watcher
	// stored holds the watcher's version number for each endpoint list as last written to the store, by key.
	stored map[string]uint64
	// notBefore holds the earliest time at which each endpoint list may next be written to the store, by key.
	notBefore map[string]time.Time
	term      term
}

// write is a pending change to one member list.
type write struct {
	key     string
	version uint64 // version of the watcher's list, or zero
	edit    func(*storev1.MemberList) (*storev1.MemberList, error)
	size    int
	err     error
}

func (c *Catalog) lead(ctx context.Context, tick <-chan time.Time) {
	l := &leader{
		Catalog: c, watcher: discovery.NewWatcher(c.Sources, c.Logger), stored: map[string]uint64{},
		notBefore: map[string]time.Time{}, term: newTerm(c.Now(), c.records.current()),
	}
	defer l.watcher.Stop()
	nodesChanged, stop := c.Fleet.Watch()
	defer stop()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		clear(c.failures)
		clear(c.lastUsed)
	}()
	for c.Store.IsLeader() {
		storeChanged := c.Store.Changed()
		c.sawLeader()
		deferred := l.pass(ctx)
		if backoff.Sleep(ctx, passInterval) != nil {
			return
		}
		if deferred {
			continue
		}
		select {
		case <-l.watcher.Changed():
		case <-nodesChanged:
		case <-storeChanged:
		case <-tick:
		case <-ctx.Done():
			return
		}
	}
}

// pass stores the endpoint lists that have changed. It reports whether any write was deferred by the rate limit.
func (l *leader) pass(ctx context.Context) (deferred bool) {
	used, s := l.inUse(), l.records.current()
	l.watcher.Set(used, func(key string) discovery.List { return s.byKey[key].watchState() })
	lists := l.watcher.Lists()
	maps.DeleteFunc(l.stored, func(key string, _ uint64) bool { return lists[key].Version == 0 })
	failures := map[string]failure{}
	var writes []*write
	for key, list := range lists {
		if list.Err != nil {
			failures[key] = failure{visible.Short(list.Err.Error(), maxReason), list.Since}
		}
		// Store nothing until the source returns a list: nodes may still have a list from before a restore.
		if list.Version != l.stored[key] && list.Endpoints != nil {
			writes = append(writes, &write{key: key, version: list.Version, edit: replaceWith(list)})
		}
	}
	writes = append(writes, l.serviceWrites(s, used)...)
	writes = append(writes, l.unusedLists(s, used)...)

	now := time.Now()
	maps.DeleteFunc(l.notBefore, func(_ string, at time.Time) bool { return !at.After(now) })
	due := slices.DeleteFunc(slices.Clone(writes), func(w *write) bool { return !l.notBefore[w.key].IsZero() })
	ForEach(due, concurrentWrites, func(w *write) { w.size, w.err = l.records.update(ctx, w.key, w.edit) })
	for _, w := range due {
		if w.err != nil {
			l.notBefore[w.key] = now.Add(time.Second)
			failures[w.key] = failure{"cannot store the endpoint list: " + w.err.Error(), l.Now()}
			continue
		}
		l.notBefore[w.key] = now.Add(time.Duration(w.size) * time.Second / listWriteRate)
		l.stored[w.key] = w.version
	}
	if ctx.Err() == nil && l.Store.IsLeader() {
		l.setFailures(failures, writes, due)
		l.journalChanges(s, due)
	}
	return len(due) < len(writes)
}

// ForEach calls do for each item, up to limit at a time, and waits for all calls to return.
func ForEach[T any](items []T, limit int, do func(T)) {
	var group sync.WaitGroup
	slots := make(chan struct{}, limit)
	for _, item := range items {
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			do(item)
		})
	}
	group.Wait()
}

// maxReason is the maximum length of a source's error message, in bytes.
const maxReason = 500

// watchState returns the state that a watch resumes from. r may be nil.
func (r *record) watchState() (list discovery.List) {
	if r == nil {
		return list
	}
	list.Endpoints = r.signed.Endpoints
	if reason := r.list.GetError(); reason != "" {
		list.Err, list.Since = errors.New(reason), r.list.GetErrorSince().AsTime()
	}
	return list
}

// replaceWith returns the edit that stores a watched endpoint list. Of consecutive source errors, only the first
// is stored, so that the next leader knows how long the list has been stale.
func replaceWith(list discovery.List) func(*storev1.MemberList) (*storev1.MemberList, error) {
	return func(old *storev1.MemberList) (*storev1.MemberList, error) {
		if old != nil && (old.GetError() != "") == (list.Err != nil) &&
			slices.EqualFunc(old.GetMembers(), list.Endpoints, func(m *storev1.Member, e model.Endpoint) bool {
				return m.GetAddress() == e.Address && m.GetWeight() == e.Weight && m.GetState() == uint32(e.State)
			}) {
			return old, nil
		}
		next := &storev1.MemberList{Members: make([]*storev1.Member, len(list.Endpoints))}
		for i, e := range list.Endpoints {
			next.Members[i] = &storev1.Member{Address: e.Address, Weight: e.Weight, State: uint32(e.State)}
		}
		if list.Err != nil {
			next.Error, next.ErrorSince = visible.Short(list.Err.Error(), maxReason), timestamppb.New(list.Since)
		}
		return next, nil
	}
}

// unusedLists returns the writes that remove the member lists that have been unused for longer than retention. A
// service's list is kept while it has members.
func (l *leader) unusedLists(s *snapshot, used backends) (writes []*write) {
	now := l.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.lastUsed, func(key string, _ time.Time) bool { return s.byKey[key] == nil })
	for key, r := range s.byKey {
		if used[key] != nil || l.lastUsed[key].IsZero() || isService(key) && len(r.members()) > 0 {
			l.lastUsed[key] = now
		} else if now.Sub(l.lastUsed[key]) > retention {
			writes = append(writes, &write{key: key, edit: func(old *storev1.MemberList) (*storev1.MemberList, error) {
				if old != r.list {
					return old, nil
				}
				return nil, nil
			}})
		}
	}
	return writes
}

func isService(key string) bool { return strings.HasPrefix(key, endpointlist.ServicePrefix) }

// setFailures replaces the known failures, and journals new failures and recoveries.
func (l *leader) setFailures(next map[string]failure, writes, due []*write) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range writes {
		if old, ok := l.failures[w.key]; ok && next[w.key].reason == "" && !slices.Contains(due, w) {
			next[w.key] = old // not retried yet
		}
	}
	for key, f := range next {
		if old, ok := l.failures[key]; ok {
			next[key] = failure{f.reason, old.since}
		} else {
			l.Journal.Add(journal.DiscoveryStale, key, f.reason)
		}
	}
	for key := range l.failures {
		if _, ok := next[key]; !ok {
			l.Journal.Add(journal.DiscoveryRecovered, key, "endpoint list is no longer stale")
		}
	}
	l.failures = next
}

// journalChanges adds an event for each service change. Other lists can change constantly, so they get an
// event only when the source loses all endpoints.
func (l *leader) journalChanges(before *snapshot, writes []*write) {
	after := l.records.current()
	for _, w := range writes {
		old, next := before.byKey[w.key], after.byKey[w.key]
		switch {
		case w.size == 0 || next == nil:
		case isService(w.key):
			if text := describeChange(old.members(), next.members()); text != "" {
				l.Journal.Add(journal.ServiceChanged, w.key, text)
			}
		case isMissing(next) && !isMissing(old):
			l.Journal.Add(journal.DiscoveryEmpty, w.key,
				fmt.Sprintf("the source reports no endpoints; keeping the healthy ones for %s", model.EmptySourceGrace))
		}
	}
}

func isMissing(r *record) bool {
	return len(r.members()) > 0 && r.members()[0].GetState() == uint32(model.EndpointMissing)
}
