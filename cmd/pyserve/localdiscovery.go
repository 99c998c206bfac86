package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	watch "github.com/pyserve/pyserve/control/discovery"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/agent/docker"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// localDiscovery feeds discovered endpoint lists directly to a standalone node.
type localDiscovery struct {
	node    *node.Node
	sources watch.Sources
	watcher *watch.Watcher
	docker  *docker.Watcher // nil without --docker
	// upgrading is set if this process replaces one that is still serving.
	upgrading bool
	// dockerResponded is closed once Docker has responded or failed.
	dockerResponded chan struct{}
	// served is the config that the next one's assertions are compared with. It is nil at startup.
	served *model.Resources

	mu       sync.Mutex // guards the fields below
	backends map[string]*resourcev1.Backend
	passed   map[string][]model.Endpoint // lists last passed to the node, by key
}

func newLocalDiscovery(n *node.Node, o sourceOptions, d *docker.Watcher, logger *slog.Logger) (*localDiscovery, error) {
	sources, err := o.open()
	if err != nil {
		return nil, err
	}
	return &localDiscovery{
		node: n, sources: sources, watcher: watch.NewWatcher(sources, logger), docker: d,
		dockerResponded: make(chan struct{}), passed: map[string][]model.Endpoint{},
	}, nil
}

// run forwards changes until ctx is done.
func (d *localDiscovery) run(ctx context.Context) {
	defer d.watcher.Stop()
	responded := sync.OnceFunc(func() { close(d.dockerResponded) })
	defer responded()
	for {
		select {
		case <-d.watcher.Changed():
		case <-d.docker.Changed():
			responded()
		case <-ctx.Done():
			return
		}
		d.pass()
	}
}

// apply fetches the endpoint lists for b and then activates b. If a newly added discovery source is unreachable,
// apply fails unless the node has no other config to serve. It also fails if test, which is called once b is
// prepared, does.
func (d *localDiscovery) apply(
	ctx context.Context, release *fleetv1.Release, b *bundle.Bundle, test func() error,
) (err error) {
	next := endpointlist.Backends(b)
	if err := d.check(b, next); err != nil {
		return err
	}
	d.mu.Lock()
	previous := d.backends
	d.mu.Unlock()
	both := maps.Clone(next)
	maps.Copy(both, previous)
	d.watch(both)
	defer func() {
		if err != nil {
			next = previous
		}
		d.watch(next)
	}()
	if err := d.watcher.Await(ctx); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(next)) {
		if err := d.unreadable(key); err != nil && previous[key] == nil && (d.upgrading || d.node.Applied() != nil) {
			return fmt.Errorf("cannot discover the endpoints of %s: %w", key, err)
		}
	}
	d.pass()
	generation, err := d.node.Prepare(release, b)
	if err != nil {
		return err
	}
	if err := test(); err != nil {
		d.node.Discard(generation)
		return err
	}
	d.node.Apply(generation)
	return nil
}

// check returns an error if b uses a discovery source that is not configured, or if a backend points to the
// Docker socket.
func (d *localDiscovery) check(b *bundle.Bundle, backends map[string]*resourcev1.Backend) error {
	for _, key := range slices.Sorted(maps.Keys(backends)) {
		if backends[key].GetService() == "" {
			if _, err := d.sources.For(backends[key]); err != nil {
				return fmt.Errorf("backend %s %w", key, err)
			}
		} else if d.docker == nil {
			return fmt.Errorf("backend %s requires --docker or a control node", key)
		}
	}
	if d.docker == nil {
		return nil
	}
	return d.docker.CheckBundle(b)
}

// unreadable returns an error if the discovery source for key has never supplied an endpoint list. For a
// service, it first waits for Docker's initial response.
func (d *localDiscovery) unreadable(key string) error {
	if strings.HasPrefix(key, endpointlist.ServicePrefix) {
		<-d.dockerResponded
		if report := d.docker.Report(); !report.GetListed() {
			return errors.New(report.GetError())
		}
	} else if list := d.watcher.Lists()[key]; list.Endpoints == nil {
		return list.Err
	}
	return nil
}

func (d *localDiscovery) watch(backends map[string]*resourcev1.Backend) {
	d.mu.Lock()
	d.backends = backends
	d.mu.Unlock()
	d.watcher.Set(backends, nil)
	d.pass()
}

// pass sends the changed endpoint lists to the node.
func (d *localDiscovery) pass() {
	d.mu.Lock()
	defer d.mu.Unlock()
	lists := map[string][]model.Endpoint{}
	for key, list := range d.watcher.Lists() {
		lists[key] = list.Endpoints
	}
	for _, c := range d.docker.Report().GetContainers() {
		key, address := endpointlist.ServicePrefix+c.GetService(), c.GetAddress()
		if strings.HasPrefix(address, ":") {
			address = "127.0.0.1" + address
		}
		if address != "" {
			lists[key] = append(lists[key], model.Endpoint{Address: address, State: model.EndpointState(c.GetState())})
		}
	}
	for key := range d.passed {
		if d.backends[key] == nil {
			delete(d.passed, key)
			d.node.SetEndpoints(key, nil)
		}
	}
	for key, backend := range d.backends {
		endpoints := lists[key]
		if backend.GetService() != "" {
			endpoints = endpointlist.Normalize(append([]model.Endpoint{}, endpoints...))
		}
		if !slices.Equal(endpoints, d.passed[key]) {
			d.passed[key] = endpoints
			d.node.SetEndpoints(key, endpoints)
		}
	}
}
