package controller

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/gateway/controlplane"
	"github.com/pyserve/pyserve/control/gateway/provision"
)

const (
	firstRetry = 250 * time.Millisecond
	maxRetry   = 10 * time.Second
	// reportedFailures is the number of consecutive failures after which an error appears in the Gateway's status.
	reportedFailures = 3
)

// gateway provisions one Gateway's objects and runs its control node.
type gateway struct {
	term   *term
	logger *slog.Logger
	wake   signal
	stop   context.CancelFunc

	// These belong to the goroutine.
	secretName string // of keys
	keys       map[string][]byte
	applied    map[string]applied // by kind

	mu      sync.Mutex
	target  target
	cluster *controlplane.Cluster // nil without keys; only the goroutine sets it
	version int                   // counts the changes of target that affect provisioning
	settled bool                  // err describes the current version
	err     error
}

// applied identifies a request and the object that resulted. Comparing with the result, rather than with the request,
// allows for defaults and admission webhooks.
type applied struct {
	request, result [sha256.Size]byte
	version         string // identifies the result if the cache lacks its content
}

func (t *term) startGateway(ctx context.Context, initial target) *gateway {
	g := &gateway{
		term: t, logger: t.options.Logger.With("gateway", client.ObjectKeyFromObject(initial.Object).String()),
		wake: newSignal(), applied: map[string]applied{}, target: initial,
	}
	ctx, g.stop = context.WithCancel(ctx)
	t.group.Go(func() { g.run(ctx) })
	return g
}

// update passes the config to the control node, and wakes the goroutine if the objects may have to change.
func (g *gateway) update(next target) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if old := g.target; old.Object.Generation != next.Object.Generation || !slices.Equal(old.Ports, next.Ports) ||
		!reflect.DeepEqual(old.parameters, next.parameters) {
		g.version++
		g.settled = false
		g.wake.send()
	}
	g.target = next
	g.sendConfig()
}

// sendConfig requires g.mu.
func (g *gateway) sendConfig() {
	if g.cluster != nil {
		g.cluster.SetConfig(controlplane.Config{
			Digest: g.target.Digest, Resources: g.target.Resources, Err: g.target.Err,
			Text: g.target.Config,
		})
	}
}

// setCluster replaces the control node, and closes the previous one.
func (g *gateway) setCluster(cluster *controlplane.Cluster) {
	g.mu.Lock()
	previous := g.cluster
	g.cluster = cluster
	g.sendConfig()
	g.mu.Unlock()
	if previous != nil {
		if err := previous.Close(); err != nil {
			g.logger.Warn("cannot stop the control node", "error", err)
		}
	}
}

func (g *gateway) run(ctx context.Context) {
	defer g.setCluster(nil)
	for failures := 0; ; {
		g.mu.Lock()
		target, version := g.target, g.version
		g.mu.Unlock()

		err := g.reconcile(ctx, target)
		var retry time.Duration
		if failures++; err == nil {
			failures = 0
		} else {
			retry = backoff.After(failures, firstRetry, maxRetry)
		}

		g.mu.Lock()
		if g.version == version && (err == nil || failures >= reportedFailures) {
			if err != nil && fmt.Sprint(g.err) != err.Error() {
				g.logger.Warn("cannot provision; retrying", "error", err)
			}
			g.settled, g.err = true, err
		}
		g.mu.Unlock()
		g.term.observed.send()
		if !g.wake.wait(ctx, retry) {
			return
		}
	}
}

// reconcile opens the control node and applies the objects that differ.
func (g *gateway) reconcile(ctx context.Context, target target) error {
	ctx, cancel := context.WithTimeout(ctx, 4*requestTimeout)
	defer cancel()
	owner := target.Object
	if g.secretName != provision.SecretName(owner) { // also after a change of class
		g.setCluster(nil)
		g.secretName, g.keys = provision.SecretName(owner), nil
	}
	if g.cluster == nil {
		if err := g.open(ctx, target); err != nil || g.cluster == nil {
			return err
		}
	}
	if owner.DeletionTimestamp != nil {
		return nil
	}
	// The nodes trust the keys in memory, so a deleted or edited Secret is restored from them.
	if err := g.apply(ctx, owner, provision.Secret(owner, g.keys)); err != nil || target.parameters == nil {
		return err
	}
	objects := provision.Build(provision.Input{
		Gateway: owner, Parameters: target.parameters, Ports: target.Ports, Control: g.term.options.Control,
		TokenKey: controlplane.JoinTokenKey, Token: g.keys[controlplane.JoinTokenKey],
	})
	err := errors.Join(g.apply(ctx, owner, objects.Deployment), g.apply(ctx, owner, objects.Budget))
	if objects.Service != nil {
		err = errors.Join(err, g.apply(ctx, owner, objects.Service))
	}
	return err
}

// open starts the control node with the keys from the Secret. If they are missing or invalid, it generates keys, which
// replaces the pods in a rolling update. It does nothing if it would need new keys but cannot provision.
func (g *gateway) open(ctx context.Context, target target) error {
	name := client.ObjectKeyFromObject(target.Object).String()
	secret := provision.Secret(target.Object, nil)
	stored, err := g.read(ctx, target.Object, secret) // a cached Secret might lack a previous leader's last write
	if err != nil {
		return err
	}
	var cluster *controlplane.Cluster
	if err = controlplane.ErrInvalidKeys; stored != nil {
		g.keys = stored.(*corev1.Secret).Data
		cluster, err = g.term.plane.Open(ctx, name, g.keys, g.term.observed.send)
	}
	if errors.Is(err, controlplane.ErrInvalidKeys) {
		if target.parameters == nil {
			return nil
		}
		if stored != nil {
			g.logger.Warn("replacing invalid keys, and the pods that use them", "secret", secret.Name, "error", err)
		}
		if g.keys, err = controlplane.GenerateKeys(name); err == nil {
			cluster, err = g.term.plane.Open(ctx, name, g.keys, g.term.observed.send)
		}
	}
	if err != nil {
		return fmt.Errorf("start the control node: %w", err)
	}
	g.setCluster(cluster)
	return nil
}

// read returns the API server's version of an object, or nil. It fails unless the Gateway controls the object or may adopt
// it: otherwise, whoever may create a Gateway could take over any Deployment, Service or Secret of its namespace.
func (g *gateway) read(ctx context.Context, owner *gatewayv1.Gateway, desired client.Object) (client.Object, error) {
	live := newObject(desired)
	if err := g.term.client.Get(ctx, client.ObjectKeyFromObject(desired), live); err != nil {
		return nil, client.IgnoreNotFound(err)
	}
	if metav1.GetControllerOfNoCopy(live) == nil && live.GetLabels()[provision.Label] == provision.Name(owner) {
		// The object was restored from a backup, or orphaned. If its Gateway is the one being deleted with
		// --cascade=orphan, which the cache may not show yet, adoption would have it garbage collected.
		current := new(gatewayv1.Gateway)
		if err := g.term.client.Get(ctx, client.ObjectKeyFromObject(owner), current); err != nil {
			return nil, err
		}
		if current.UID != owner.UID || current.DeletionTimestamp != nil {
			return nil, errors.New("the Gateway has been deleted")
		}
	} else if !metav1.IsControlledBy(live, owner) {
		return nil, fmt.Errorf("%s %s already exists and does not belong to this Gateway: delete it, or rename the Gateway",
			kindOf(live), live.GetName())
	}
	strip(live)
	return live, nil
}

func newObject(like client.Object) client.Object {
	return reflect.New(reflect.TypeOf(like).Elem()).Interface().(client.Object)
}

// apply applies an object, unless neither it nor the stored object has changed since the last time.
func (g *gateway) apply(ctx context.Context, owner *gatewayv1.Gateway, desired client.Object) error {
	kind, request := kindOf(desired), fingerprint(desired)
	last := g.applied[kind]
	isCurrent := func(o client.Object) bool {
		return o != nil && last.request == request &&
			(last.version == o.GetResourceVersion() || last.result == fingerprint(o))
	}
	if isCurrent(g.term.caches.lookup(kind, desired.GetNamespace(), desired.GetName())) {
		return nil
	}
	live, err := g.read(ctx, owner, desired)
	if err != nil || isCurrent(live) {
		return err
	}
	if live != nil {
		desired.SetUID(live.GetUID()) // a precondition
	}
	patch, err := json.Marshal(desired)
	if err != nil {
		return err
	}
	result := newObject(desired)
	result.SetNamespace(desired.GetNamespace())
	result.SetName(desired.GetName())
	err = g.term.client.Patch(ctx, result, client.RawPatch(types.ApplyPatchType, patch), client.ForceOwnership)
	if g.term.countWrite(kind, err); err != nil {
		return fmt.Errorf("apply %s %s: %w", kind, desired.GetName(), err)
	}
	if live == nil || live.GetResourceVersion() != result.GetResourceVersion() {
		g.logger.Info("applied an object", "kind", kind, "name", result.GetName())
	}
	strip(result)
	g.applied[kind] = applied{request, fingerprint(result), result.GetResourceVersion()}
	return nil
}

// fingerprint hashes an object without the fields that change while Kubernetes acts on it.
func fingerprint(o client.Object) [sha256.Size]byte {
	content, _ := runtime.DefaultUnstructuredConverter.ToUnstructured(o) // API types always convert
	for _, path := range [][]string{
		{"apiVersion"}, {"kind"}, {"status"}, {"metadata", "resourceVersion"}, {"metadata", "generation"},
		{"metadata", "finalizers"}, {"metadata", "annotations", "deployment.kubernetes.io/revision"},
	} {
		unstructured.RemoveNestedField(content, path...)
	}
	if annotations, _, _ := unstructured.NestedStringMap(content, "metadata", "annotations"); len(annotations) == 0 {
		unstructured.RemoveNestedField(content, "metadata", "annotations")
	}
	data, _ := json.Marshal(content)
	return sha256.Sum256(data)
}

// progress is what a gateway's goroutine and control node report about a target.
type progress struct {
	err   error // of provisioning
	nodes controlplane.Status
}

// progress returns the state Pending until the gateway has acted on the target. g may be nil.
func (g *gateway) progress(t target) progress {
	pending := progress{nodes: controlplane.Status{State: controlplane.Pending, Message: "waiting for the nodes"}}
	if g == nil {
		return pending
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.settled || g.target.Object.Generation != t.Object.Generation || g.target.Digest != t.Digest {
		return pending
	}
	if g.cluster == nil {
		return progress{g.err, controlplane.Status{State: controlplane.NoNodes, Message: "no nodes are provisioned"}}
	}
	return progress{g.err, g.cluster.Status()}
}
