// Package docker watches the local Docker daemon for containers labeled pyserve.service and reports their
// addresses and states. The control plane, or a standalone node, then adds the containers to services. Labels
// never create routes.
//
// Call [New], then [Watcher.Run] in a goroutine.
package docker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	retryDelay = time.Second
	// resyncInterval is the interval between full listings, which detect a hung daemon and lost events.
	resyncInterval = 15 * time.Second
	// batchDelay is the interval between reports while inspections are running.
	batchDelay = 50 * time.Millisecond
	// maxText limits the strings in a report, in bytes.
	maxText = 300
)

// Watcher watches one Docker daemon. Its methods other than Run are safe for concurrent use.
type Watcher struct {
	socket     string
	standalone bool
	logger     *slog.Logger
	client     *client
	report     atomic.Pointer[fleetv1.DockerReport]
	changed    chan struct{} // capacity 1

	// Owned by Run.
	members   map[string]*member // by container ID
	inspector *inspector         // replaced with each connection
	listed    bool
}

// member is a container that is, or recently was, ready for requests.
type member struct {
	*container
	stopping     bool
	missingSince time.Time // zero unless all containers vanished at once
}

// New returns a Watcher for the Docker daemon at a unix:// address. Set standalone if the node does not share
// its containers with other hosts.
func New(address string, standalone bool, logger *slog.Logger) (*Watcher, error) {
	socket, err := socketPath(address)
	if err != nil {
		return nil, err
	}
	w := &Watcher{
		socket: socket, standalone: standalone, logger: logger, client: newClient(socket),
		changed: make(chan struct{}, 1), members: map[string]*member{},
	}
	w.report.Store(&fleetv1.DockerReport{})
	return w, nil
}

// Report returns the containers, or nil if w is nil. The caller must not modify the result.
func (w *Watcher) Report() *fleetv1.DockerReport {
	if w == nil {
		return nil
	}
	return w.report.Load()
}

// Changed returns a channel that is signaled when the report changes, or nil if w is nil. Signals are coalesced.
func (w *Watcher) Changed() <-chan struct{} {
	if w == nil {
		return nil
	}
	return w.changed
}

// Run watches the daemon until ctx is done. While the daemon is unreachable, the report keeps the last known
// containers.
func (w *Watcher) Run(ctx context.Context) {
	defer w.client.transport.CloseIdleConnections()
	for {
		err := w.follow(ctx)
		if ctx.Err() != nil {
			return
		}
		w.publish(err)
		if backoff.Sleep(ctx, retryDelay) != nil {
			return
		}
	}
}

// follow lists the containers and applies events until an error occurs.
func (w *Watcher) follow(ctx context.Context) error {
	var reader sync.WaitGroup
	defer reader.Wait()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	if err := w.client.negotiate(ctx); err != nil {
		return err
	}
	stream, err := w.client.events(ctx) // subscribe before listing, so that no change is missed
	if err != nil {
		return err
	}
	defer stream.Close()
	events := make(chan event)
	reader.Go(func() { stop(readEvents(ctx, stream, events)) })
	w.inspector = newInspector(w.client)
	defer w.inspector.stop()
	resync := time.NewTicker(resyncInterval)
	defer resync.Stop()
	var batch <-chan time.Time // non-nil while the results of a listing are being coalesced
	for err = w.resync(ctx); err == nil; {
		idle := len(w.inspector.running) == 0
		w.listed = w.listed || idle && (len(w.members) > 0 || len(w.inspector.failed) == 0)
		if idle || w.listed && batch == nil { // a partial first list would remove members
			w.publish(w.inspector.failure())
		}
		select {
		case e := <-events:
			w.apply(ctx, e)
		case i := <-w.inspector.results:
			if w.inspector.finish(i) {
				w.update(i)
			} else if i.firstFailure {
				resync.Reset(retryDelay)
			}
			if batch == nil {
				batch = time.After(batchDelay)
			}
		case <-batch:
			batch = nil
		case <-resync.C:
			if resync.Reset(resyncInterval); w.listed || idle {
				err = w.resync(ctx)
			}
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	return err
}

func readEvents(ctx context.Context, stream io.Reader, events chan<- event) error {
	decoder := json.NewDecoder(stream)
	for {
		var e event
		if err := decoder.Decode(&e); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return errors.New("event stream closed by daemon")
		} else if err != nil {
			return fmt.Errorf("read events: %w", err)
		}
		if strings.HasPrefix(e.Action, "exec_") { // each health check emits three exec events
			continue
		}
		select {
		case events <- e:
		case <-ctx.Done():
			return nil
		}
	}
}

// resync inspects the listed containers and removes the other members. If the list is suddenly empty and no
// events explain the change, the members are kept for a grace period.
func (w *Watcher) resync(ctx context.Context) error {
	ids, err := w.client.list(ctx)
	if err != nil {
		return err
	}
	for _, id := range ids {
		if w.inspector.running[id] == nil {
			w.inspector.start(ctx, id, true)
		}
	}
	slices.Sort(ids)
	maps.DeleteFunc(w.inspector.failed, func(id string, _ error) bool { return !slices.Contains(ids, id) })
	maps.DeleteFunc(w.members, func(id string, m *member) bool {
		if _, running := slices.BinarySearch(ids, id); running {
			return false
		}
		if m.missingSince.IsZero() {
			m.missingSince = time.Now()
		}
		return len(ids) > 0 || m.stopping || time.Since(m.missingSince) >= model.EmptySourceGrace
	})
	return nil
}

// apply handles an event. Draining starts at the stop signal, because by the die event the container's requests
// have already failed.
func (w *Watcher) apply(ctx context.Context, e event) {
	id := e.Actor.ID
	_, labeled := e.Actor.Attributes[serviceLabel]
	switch m, running := w.members[id], w.inspector.running[id]; {
	case id == "", !labeled && m == nil && running == nil:
	case e.Action == "kill":
		if signal := e.Actor.Attributes["signal"]; m != nil {
			m.stopping = m.stopping || m.stopsAt(signal)
		} else if running != nil {
			running.signals = append(running.signals, signal)
		}
	case e.Action == "die", e.Action == "destroy":
		delete(w.members, id)
		w.inspector.forget(id)
	default:
		if m != nil && e.Action == "start" {
			m.stopping = false
		}
		w.inspector.start(ctx, id, false)
	}
}

// update applies the result of an inspection.
func (w *Watcher) update(i *inspection) {
	switch old, c := w.members[i.id], i.container; {
	case !c.isMember():
		delete(w.members, i.id)
	case old == nil || !old.stopping || old.State.StartedAt != c.State.StartedAt:
		w.members[i.id] = &member{container: c, stopping: slices.ContainsFunc(i.signals, c.stopsAt)}
	}
}

// publish updates the report and logs the changes.
func (w *Watcher) publish(failure error) {
	old, next := w.report.Load(), &fleetv1.DockerReport{Listed: w.listed}
	for _, m := range w.members {
		next.Containers = append(next.Containers, w.describe(m))
	}
	slices.SortFunc(next.GetContainers(), func(a, b *fleetv1.Container) int {
		return cmp.Or(strings.Compare(a.GetService(), b.GetService()), strings.Compare(a.GetName(), b.GetName()))
	})
	if n := len(next.GetContainers()); n > model.MaxContainers {
		failure, next.Containers = fmt.Errorf("%d containers exceed the limit of %d", n, model.MaxContainers), old.GetContainers()
		next.Listed = old.GetListed()
	}
	if failure != nil {
		next.Error, next.ErrorSince = visible.Short(failure.Error(), maxText), cmp.Or(old.GetErrorSince(), timestamppb.Now())
	}
	if proto.Equal(old, next) {
		return
	}
	w.report.Store(next)
	select {
	case w.changed <- struct{}{}:
	default:
	}
	w.logChanges(old, next)
}

func (w *Watcher) describe(m *member) *fleetv1.Container {
	service := m.Config.Labels[serviceLabel]
	c := &fleetv1.Container{Name: visible.Short(strings.TrimPrefix(m.Name, "/"), maxText),
		Service: visible.Short(service, maxText)}
	address, err := m.address(w.standalone)
	if err = cmp.Or(endpointlist.CheckService(service), err); err != nil {
		c.Problem = visible.Short(err.Error(), maxText)
		return c
	}
	c.Address = visible.Short(address, maxText)
	switch {
	case m.State.Health.Status == "unhealthy": // it keeps its tunnels
		c.State = uint32(model.EndpointPending)
	case m.stopping:
		c.State = uint32(model.EndpointTerminating)
	case !m.missingSince.IsZero():
		c.State = uint32(model.EndpointMissing)
	}
	return c
}

func (w *Watcher) logChanges(old, next *fleetv1.DockerReport) {
	switch {
	case next.GetError() != "" && old.GetError() == "":
		w.logger.Warn("cannot read from Docker; keeping the last known state and retrying",
			"socket", w.socket, "error", next.GetError())
	case next.GetError() == "" && (old.GetError() != "" || !old.GetListed()):
		w.logger.Info("connected to Docker", "socket", w.socket, "api", w.client.prefix[2:], "containers",
			len(next.GetContainers()))
	}
	known := map[string]string{}
	for _, c := range old.GetContainers() {
		known[c.GetName()] = c.GetProblem()
	}
	for _, c := range next.GetContainers() {
		if c.GetProblem() != "" && c.GetProblem() != known[c.GetName()] {
			w.logger.Warn("ignoring container", "container", c.GetName(), "reason", c.GetProblem())
		}
	}
}
