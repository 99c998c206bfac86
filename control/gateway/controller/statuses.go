package controller

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/controller-runtime/pkg/client"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/gateway/ingress"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

const (
	// statusDelay lets a config reach the nodes before statuses compete with it for CPU time, and batches changes.
	statusDelay = 50 * time.Millisecond
	// roundTime is how long a backlog of writes delays the statuses of newer changes.
	roundTime        = 500 * time.Millisecond
	concurrentWrites = 8
	// eventInterval is the interval at which warnings are repeated. The API server deletes Events after an hour.
	eventInterval = 30 * time.Minute
)

// write is a status update, the creation of an Event, an update of the copy of ingress-nginx's
// settings, or the deletion of an obsolete object.
type write struct {
	object client.Object
	delete bool
}

// key identifies the version of the object that the write is based on. Events have only a name.
func (w write) key() string {
	return w.object.GetName() + "/" + string(w.object.GetUID()) + "/" + w.object.GetResourceVersion()
}

// writeStatuses writes the differences between the latest snapshot and the API server, until ctx is done. A conflict
// needs no retry of its own: the newer object arrives in the cache, and starts another round.
func (t *term) writeStatuses(ctx context.Context) {
	var retry time.Duration
	var finished map[string]bool
	for t.observed.wait(ctx, cmp.Or(retry, eventInterval)) && backoff.Sleep(ctx, statusDelay) == nil {
		s := t.snapshot.Load()
		if s == nil {
			continue
		}
		writes := s.writes(t.caches, func(target target) progress { return t.gateway(target.Object.UID).progress(target) })
		started := time.Now()
		superseded := func() bool { return ctx.Err() != nil || len(t.observed) > 0 && time.Since(started) > roundTime }
		var errs []error
		finished, errs = runWrites(writes, finished, superseded, func(w write) (bool, error) { return t.send(ctx, w) })
		if retry = backoff.Next(retry, time.Second, maxRetry); len(errs) == 0 {
			retry = 0
		} else if ctx.Err() == nil {
			t.options.Logger.Warn("cannot write to the Kubernetes API; retrying", "failures", len(errs), "error", errs[0])
		}
	}
}

// runWrites sends the writes that were not finished before, in order and concurrently, until superseded returns true.
// It returns the keys of those that are finished now.
func runWrites(writes []write, before map[string]bool, superseded func() bool, send func(write) (finished bool, err error),
) (finished map[string]bool, errs []error) {
	var mu sync.Mutex
	var group sync.WaitGroup
	slots := make(chan struct{}, concurrentWrites)
	finished = make(map[string]bool)
	record := func(key string, done bool, err error) {
		mu.Lock()
		defer mu.Unlock()
		if finished[key] = done; err != nil {
			errs = append(errs, err)
		}
	}
	for _, w := range writes {
		if key := w.key(); before[key] {
			record(key, true, nil)
		} else if !superseded() {
			slots <- struct{}{}
			group.Go(func() {
				done, err := send(w)
				record(key, done, err)
				<-slots
			})
		}
	}
	group.Wait()
	return finished, errs
}

// send performs a write. finished reports that another write with the same key would be futile.
func (t *term) send(ctx context.Context, w write) (finished bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	object := w.object.DeepCopyObject().(client.Object) // the response is decoded into it
	if object.GetResourceVersion() == "" {              // an Event, or the first copy of the settings
		err = t.client.Create(ctx, object)
	} else if _, ok := object.(*corev1.ConfigMap); ok {
		err = t.client.Update(ctx, object)
	} else if w.delete {
		t.options.Logger.Info("deleting an object of a Gateway's previous class", "kind", kindOf(object),
			"namespace", object.GetNamespace(), "name", object.GetName())
		err = t.client.Delete(ctx, object, client.Preconditions{UID: new(object.GetUID())})
	} else {
		err = t.client.Status().Update(ctx, object)
	}
	if t.countWrite(kindOf(object), err) == "error" {
		return false, fmt.Errorf("%s %s: %w", kindOf(object), client.ObjectKeyFromObject(w.object), err)
	}
	// The version stays if an older CRD has pruned the difference.
	return err != nil || w.delete || object.GetResourceVersion() != w.object.GetResourceVersion(), nil
}

func (c *Controller) countWrite(kind string, err error) (result string) {
	switch result = "error"; {
	case err == nil:
		result = "ok"
	case apierrors.IsConflict(err), apierrors.IsNotFound(err), apierrors.IsAlreadyExists(err),
		apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause):
		result = "conflict"
	}
	c.writes.WithLabelValues(kind, result).Inc()
	return result
}

// writes returns the writes that are due, for the most recently changed objects first.
func (s *snapshot) writes(c caches, progressOf func(target) progress) (writes []write) {
	states := make(map[types.NamespacedName]translate.State, len(s.targets))
	// The status of a Gateway that was serving is held back while a change is on its way, so that it neither flaps nor
	// claims too much.
	held := make(map[types.NamespacedName]bool)
	for _, t := range s.targets {
		name := client.ObjectKeyFromObject(t.Object)
		state, transient := stateOf(c, t, progressOf(t))
		states[name] = state
		held[name] = transient && t.Accepted && wasServing(get[*gatewayv1.Gateway](c, name.Namespace, name.Name))
	}
	stateOf, now := func(g *translate.Gateway) translate.State { return states[client.ObjectKeyFromObject(g.Object)] }, time.Now()
	for _, k := range kinds {
		if k.version != gatewayVersion || k.resource == "referencegrants" || c[kindOf(k.object)] == nil {
			continue
		}
		for _, object := range typed[client.Object](c[kindOf(k.object)].List()) {
			if updated := s.result.StatusUpdate(object, stateOf, now); updated != nil && !held[gatewayOf(object)] {
				writes = append(writes, write{object: updated})
			}
		}
	}
	for _, r := range s.ingresses {
		current := get[*networkingv1.Ingress](c, r.Ingress.Namespace, r.Ingress.Name)
		if current == nil || current.UID != r.Ingress.UID || current.Generation != r.Ingress.Generation {
			continue
		}
		r.Ingress = current
		if updated := r.StatusUpdate(states[r.Gateway].Addresses); updated != nil {
			writes = append(writes, write{object: updated})
		}
		for _, warning := range r.Warnings(s.result) {
			writes = append(writes, write{object: newEvent(current, warning, metav1.NewTime(now))})
		}
	}
	if s.settingsCopy != nil {
		writes = append(writes, write{object: s.settingsCopy})
	}
	for _, object := range s.obsolete {
		writes = append(writes, write{object: object, delete: true})
	}
	slices.SortFunc(writes, func(a, b write) int {
		x, y := a.object.GetResourceVersion(), b.object.GetResourceVersion() // decimal numbers
		return cmp.Or(cmp.Compare(len(y), len(x)), cmp.Compare(y, x))
	})
	return writes
}

// wasServing reports whether a status says that the nodes serve a config. g may be nil.
func wasServing(g *gatewayv1.Gateway) bool {
	const programmed = string(gatewayv1.GatewayConditionProgrammed)
	return g != nil && (meta.IsStatusConditionTrue(g.Status.Conditions, programmed) || slices.ContainsFunc(g.Status.Listeners,
		func(l gatewayv1.ListenerStatus) bool { return meta.IsStatusConditionTrue(l.Conditions, programmed) }))
}

// gatewayOf returns the Gateway whose nodes an object's status describes, if any.
func gatewayOf(object client.Object) types.NamespacedName {
	switch o := object.(type) {
	case *gatewayv1.Gateway:
		return client.ObjectKeyFromObject(o)
	case *gatewayv1.ListenerSet:
		namespace := ptr.Deref(o.Spec.ParentRef.Namespace, gatewayv1.Namespace(o.Namespace))
		return types.NamespacedName{Namespace: string(namespace), Name: string(o.Spec.ParentRef.Name)}
	}
	return types.NamespacedName{}
}

// newEvent returns an Event whose name follows from its content, so that it is created once per eventInterval even if
// the leader changes.
func newEvent(in *networkingv1.Ingress, warning ingress.Warning, now metav1.Time) *corev1.Event {
	sum := sha256.Sum256(fmt.Appendln(nil, in.UID, in.Generation, warning, now.Truncate(eventInterval).Unix()))
	return &corev1.Event{
		ObjectMeta: metav1.ObjectMeta{Namespace: in.Namespace, Name: fmt.Sprintf("pyserve.%x", sum[:10])},
		InvolvedObject: corev1.ObjectReference{
			APIVersion: networkingv1.SchemeGroupVersion.String(), Kind: "Ingress", Namespace: in.Namespace, Name: in.Name, UID: in.UID,
		},
		Type: corev1.EventTypeWarning, Reason: warning.Reason, Message: warning.Message,
		Source: corev1.EventSource{Component: "pyserve-gateway"}, FirstTimestamp: now, LastTimestamp: now, Count: 1,
	}
}
