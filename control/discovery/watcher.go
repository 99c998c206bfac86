package discovery

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// firstResponseTimeout is the timeout for a source's first response, after which it is considered unreachable.
const firstResponseTimeout = 5 * time.Second

// List is a watched backend's endpoint list and its status.
type List struct {
	// Endpoints is the last valid list, sorted by address, or nil if there has been none. It must not be modified.
	Endpoints []model.Endpoint
	// Err is why the list is stale or empty. Since is the time of the first of the consecutive errors.
	Err   error
	Since time.Time
	// Version increases with each change. It is zero until the source has responded or timed out.
	Version uint64
}

// Watcher runs one watch for each backend in a set. It is safe for concurrent use.
type Watcher struct {
	sources Sources
	logger  *slog.Logger
	changed chan struct{} // capacity 1
	group   sync.WaitGroup

	mu      sync.Mutex // guards the fields below, and the lists of all watches
	watches map[string]*watch
	version uint64
}

type watch struct {
	list      List
	cancel    context.CancelFunc
	responded chan struct{} // closed once list.Version is set or the watch has ended
	grace     *time.Timer   // non-nil while the list consists of missing endpoints
}

// NewWatcher returns a Watcher with no watches. Call [Watcher.Stop] when done.
func NewWatcher(sources Sources, logger *slog.Logger) *Watcher {
	return &Watcher{sources: sources, logger: logger, changed: make(chan struct{}, 1), watches: map[string]*watch{}}
}

// Set replaces the watched backends, which are keyed by [model.DiscoveryKey]. It ignores `service` backends. If
// previous is not nil, Set calls it to get the initial state of each new watch.
func (w *Watcher) Set(backends map[string]*resourcev1.Backend, previous func(key string) List) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for key, old := range w.watches {
		if backends[key] == nil {
			old.cancel()
			old.stopGrace()
			if old.list.Version == 0 {
				close(old.responded)
			}
			delete(w.watches, key)
		}
	}
	for key, backend := range backends {
		if w.watches[key] != nil || backend.GetService() != "" {
			continue
		}
		ctx, cancel := context.WithCancel(context.Background())
		next := &watch{cancel: cancel, responded: make(chan struct{})}
		if previous != nil {
			next.list = previous(key)
		}
		w.watches[key] = next
		w.group.Go(func() { w.run(ctx, key, backend, next) })
	}
}

// Stop ends all watches and waits for them.
func (w *Watcher) Stop() {
	w.Set(nil, nil)
	w.group.Wait()
}

// Changed returns a channel that is signaled when an endpoint list changes. Signals are coalesced.
func (w *Watcher) Changed() <-chan struct{} { return w.changed }

// Lists returns the state of each watch, by key.
func (w *Watcher) Lists() map[string]List {
	w.mu.Lock()
	defer w.mu.Unlock()
	lists := make(map[string]List, len(w.watches))
	for key, watch := range w.watches {
		lists[key] = watch.list
	}
	return lists
}

// Await waits until each source has responded or timed out, which takes at most a few seconds.
func (w *Watcher) Await(ctx context.Context) error {
	w.mu.Lock()
	watches := maps.Clone(w.watches)
	w.mu.Unlock()
	for _, watch := range watches {
		select {
		case <-watch.responded:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func (w *Watcher) run(ctx context.Context, key string, backend *resourcev1.Backend, watch *watch) {
	source, err := w.sources.For(backend)
	if err != nil {
		w.change(key, watch, func() bool { return watch.fail(err) })
		return
	}
	timeout := time.AfterFunc(firstResponseTimeout, func() {
		w.change(key, watch, func() bool {
			return watch.list.Version == 0 && watch.fail(fmt.Errorf("no response within %s", firstResponseTimeout))
		})
	})
	defer timeout.Stop()
	source.Watch(ctx, backend, func(endpoints []model.Endpoint, err error) {
		if err == nil {
			endpoints = endpointlist.Normalize(append([]model.Endpoint{}, endpoints...))
			if len(endpoints) > model.MaxEndpoints {
				endpoints = slices.DeleteFunc(endpoints, model.Endpoint.IsPending)
			}
			if len(endpoints) > model.MaxEndpoints {
				err = fmt.Errorf("too many endpoints: %d (limit %d)", len(endpoints), model.MaxEndpoints)
			}
		}
		w.change(key, watch, func() bool {
			if _, empty := errors.AsType[EmptyError](err); err != nil && !empty && !errors.Is(err, ErrNoneReady) {
				watch.stopGrace() // the source must reconfirm that it has no endpoints
				return watch.fail(err)
			}
			return w.accept(key, watch, endpoints, err)
		})
	})
}

// change calls edit with mu held, unless the watch has ended. edit reports whether it changed the list.
func (w *Watcher) change(key string, watch *watch, edit func() bool) {
	w.mu.Lock()
	before := watch.list
	if w.watches[key] != watch || !edit() && before.Version > 0 {
		w.mu.Unlock()
		return
	}
	if before.Version == 0 {
		close(watch.responded)
	}
	w.version++
	watch.list.Version = w.version
	after := watch.list
	w.mu.Unlock()
	select {
	case w.changed <- struct{}{}:
	default:
	}
	switch _, empty := errors.AsType[EmptyError](after.Err); {
	case empty && before.Err != after.Err:
		w.logger.Warn("backend has no endpoints", "backend", key, "reason", after.Err)
	case before.Err == nil && after.Err != nil:
		w.logger.Warn("cannot discover endpoints; keeping the last list", "backend", key, "error", after.Err)
	case before.Err != nil && after.Err == nil:
		w.logger.Info("endpoint discovery has recovered", "backend", key, "endpoints", len(after.Endpoints))
	}
}

// fail records err and reports whether it differs from the previous error.
func (watch *watch) fail(err error) bool {
	old := watch.list.Err
	if old == nil {
		watch.list.Since = time.Now()
	}
	watch.list.Err = err
	return old == nil || old.Error() != err.Error()
}

// accept records an endpoint list from the discovery source and reports whether the watch's state changed.
// cause is nil, ErrNoneReady or an EmptyError. The caller holds mu.
func (w *Watcher) accept(key string, watch *watch, endpoints []model.Endpoint, cause error) bool {
	before := watch.list
	if errors.Is(cause, ErrNoneReady) {
		endpoints, cause = []model.Endpoint{}, nil
		watch.stopGrace()
	} else if len(endpoints) > 0 {
		endpoints = withoutStarting(endpoints, before.Endpoints)
		watch.stopGrace()
	} else if endpoints = missing(before.Endpoints); len(endpoints) > 0 && watch.grace == nil {
		var timer *time.Timer
		timer = time.AfterFunc(model.EmptySourceGrace, func() {
			w.change(key, watch, func() bool {
				if watch.grace != timer {
					return false
				}
				watch.list.Endpoints, watch.grace = []model.Endpoint{}, nil
				return true
			})
		})
		watch.grace = timer
	}
	changed := before.Endpoints == nil || !slices.Equal(before.Endpoints, endpoints)
	if watch.list.Endpoints = endpoints; cause != nil {
		return watch.fail(cause) || changed
	}
	watch.list.Err, watch.list.Since = nil, time.Time{}
	return before.Err != nil || changed
}

// withoutStarting removes the pending endpoints that the previous list lacks. They have no tunnels to
// keep, and health checks that fail during their start would delay their first request. Without a
// previous list, any of them may have tunnels.
func withoutStarting(endpoints, previous []model.Endpoint) []model.Endpoint {
	return slices.DeleteFunc(endpoints, func(e model.Endpoint) bool {
		if !e.IsPending() || previous == nil {
			return false
		}
		_, known := slices.BinarySearchFunc(previous, e, func(a, b model.Endpoint) int {
			return strings.Compare(a.Address, b.Address)
		})
		return !known
	})
}

// missing returns the endpoints to keep after the source reports an empty list. It drops terminating endpoints,
// whose removal is expected.
func missing(endpoints []model.Endpoint) []model.Endpoint {
	kept := []model.Endpoint{}
	for _, e := range endpoints {
		if e.State == model.EndpointActive || e.State == model.EndpointMissing {
			e.State = model.EndpointMissing
			kept = append(kept, e)
		}
	}
	return kept
}

func (watch *watch) stopGrace() {
	if watch.grace != nil {
		watch.grace.Stop()
		watch.grace = nil
	}
}
