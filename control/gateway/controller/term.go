package controller

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/gateway/controlplane"
	"github.com/pyserve/pyserve/control/gateway/provision"
)

// crdInterval is the interval between checks for missing CRDs.
const crdInterval = 5 * time.Second

// term is the state of a leader.
type term struct {
	*Controller
	client    client.Client
	caches    caches
	endpoints *endpointSource
	plane     *controlplane.Server
	group     sync.WaitGroup

	changed  signal // an input of the translation may have changed
	observed signal // a status may have to change
	snapshot atomic.Pointer[snapshot]

	mu       sync.Mutex
	changes  map[reference]bool // since the last translation
	gateways map[types.UID]*gateway
}

// reference names an object that matters only if another object refers to it. The zero value stands for any other input.
type reference struct{ kind, namespace, name string }

// runTerm leads until ctx is done or a missing CRD is installed.
func (c *Controller) runTerm(ctx context.Context) error {
	logger := c.options.Logger
	served, missing, err := c.servedKinds(ctx)
	if err != nil {
		return err
	}
	t := &term{
		Controller: c, caches: caches{}, changed: newSignal(), observed: newSignal(),
		changes: map[reference]bool{}, gateways: map[types.UID]*gateway{},
	}
	t.endpoints = newEndpointSource(t.caches)
	writer, informers, err := c.connect(served)
	if err != nil {
		return err
	}
	t.client = writer
	if err := t.caches.watch(ctx, informers, served, t.handleEvent); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer t.group.Wait()
	defer cancel()
	var startErr error
	t.group.Go(func() { startErr = informers.Start(ctx); cancel() })
	for _, k := range missing {
		logger.Warn("ignoring a kind until its CRD is installed in version v1; install the CRDs of Gateway API 1.6",
			"kind", kindOf(k.object))
		t.group.Go(func() {
			for backoff.Sleep(ctx, crdInterval) == nil {
				if version, err := c.servedVersion(ctx, k); err == nil && version != "" {
					logger.Info("a CRD was installed; reading all objects again", "kind", kindOf(k.object))
					cancel()
				}
			}
		})
	}
	if !informers.WaitForCacheSync(ctx) {
		t.group.Wait()
		return startErr
	}

	logger.Info("leading")
	c.leads.Set(1)
	defer c.leads.Set(0)
	t.plane = controlplane.NewServer(controlplane.Options{
		Dir: c.options.Dir, Endpoints: t.endpoints, Version: c.options.Version, Logger: logger,
	})
	c.forwarder.setLocal(t.plane.ServeConn)
	defer c.forwarder.setLocal(nil)
	t.group.Go(func() { t.writeStatuses(ctx) })
	t.translateChanges(ctx)
	return nil
}

// handleEvent wakes the goroutines that an informer's event concerns. It never blocks.
func (t *term) handleEvent(before, after client.Object) {
	if before != nil && after != nil && before.GetResourceVersion() == after.GetResourceVersion() {
		return // listed again
	}
	for _, object := range []client.Object{before, after} {
		switch o := object.(type) {
		case *discoveryv1.EndpointSlice:
			t.endpoints.notify(o)
		case *corev1.Pod:
			t.observed.send()
		case *corev1.Secret, *corev1.Service, *appsv1.Deployment, *policyv1.PodDisruptionBudget:
			if owner := metav1.GetControllerOfNoCopy(o); owner != nil && o.GetLabels()[provision.Label] != "" {
				if g := t.gateway(owner.UID); g != nil {
					g.wake.send()
				}
				if before == nil {
					t.recordChange(reference{}) // the object may already be obsolete
				}
				t.observed.send()
			}
		}
	}
	t.classify(before, after)
}

// classify passes an event to the translation or to the statuses, if it concerns them.
func (t *term) classify(before, after client.Object) {
	object := cmp.Or(after, before)
	switch object.(type) {
	case *discoveryv1.EndpointSlice, *corev1.Pod, *appsv1.Deployment, *policyv1.PodDisruptionBudget:
		return
	case *corev1.Secret, *corev1.ConfigMap, *corev1.Service, *corev1.Namespace:
		t.recordChange(reference{kindOf(object), object.GetNamespace(), object.GetName()})
		return
	}
	if before != nil && after != nil && hasSameSpec(before, after) {
		t.observed.send()
	} else {
		t.recordChange(reference{})
	}
}

// hasSameSpec reports whether two versions of an object with a generation have the same translation.
func hasSameSpec(a, b client.Object) bool {
	switch a.(type) {
	case *networkingv1.Ingress, *networkingv1.IngressClass:
		if !maps.Equal(a.GetAnnotations(), b.GetAnnotations()) {
			return false
		}
	}
	return a.GetUID() == b.GetUID() && a.GetGeneration() == b.GetGeneration()
}

func (t *term) recordChange(r reference) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.changes[r] = true
	t.changed.send()
}

// translateChanges translates after each relevant change, until ctx is done. Changes that arrive during a translation
// form the next batch.
func (t *term) translateChanges(ctx context.Context) {
	translator := newTranslator(t.caches, t.options.Defaults, t.client.Get)
	if t.options.Ingress != nil {
		translator.ingresses.Config = *t.options.Ingress
	}
	for retry := time.Duration(0); ; {
		started := time.Now()
		s, err := translator.translate(ctx)
		if s != nil {
			t.translations.Observe(time.Since(started).Seconds())
			t.updateGateways(ctx, s.targets)
			t.snapshot.Store(s)
			t.observed.send()
		}

		if err == nil {
			retry = 0
			if !t.awaitChange(ctx, func(r reference) bool { return translator.isOutdated(s, r) }) {
				return
			}
			continue
		}
		if ctx.Err() == nil {
			t.options.Logger.Warn("cannot read an object; retrying", "error", err)
		}
		retry = backoff.Next(retry, firstRetry, maxRetry)
		if !t.changed.wait(ctx, retry) {
			return
		}
		t.takeChanges()
	}
}

// awaitChange waits for a change that matters. It returns false if ctx is done.
func (t *term) awaitChange(ctx context.Context, matters func(reference) bool) bool {
	for t.changed.wait(ctx, 0) {
		if slices.ContainsFunc(t.takeChanges(), matters) {
			return true
		}
	}
	return false
}

func (t *term) takeChanges() []reference {
	t.mu.Lock()
	defer t.mu.Unlock()
	changes := slices.Collect(maps.Keys(t.changes))
	t.changes = map[reference]bool{}
	return changes
}

// updateGateways starts, updates and stops the Gateways' goroutines.
func (t *term) updateGateways(ctx context.Context, targets map[types.UID]target) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for uid, g := range t.gateways {
		if _, ok := targets[uid]; !ok {
			g.stop()
			delete(t.gateways, uid)
		}
	}
	for uid, target := range targets {
		g := t.gateways[uid]
		if g == nil {
			g = t.startGateway(ctx, target)
			t.gateways[uid] = g
		}
		g.update(target)
	}
}

// gateway returns nil unless the Gateway has one of PyServe's classes.
func (t *term) gateway(uid types.UID) *gateway {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.gateways[uid]
}
