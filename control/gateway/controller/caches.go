package controller

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	toolscache "k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/control/gateway/provision"
)

// kind is a kind of object that the controller watches.
type kind struct {
	version      schema.GroupVersion
	resource     string
	object, list runtime.Object
}

var gatewayVersion = schema.GroupVersion(gatewayv1.GroupVersion)

var kinds = []kind{
	{gatewayVersion, "gatewayclasses", &gatewayv1.GatewayClass{}, &gatewayv1.GatewayClassList{}},
	{gatewayVersion, "gateways", &gatewayv1.Gateway{}, &gatewayv1.GatewayList{}},
	{gatewayVersion, "listenersets", &gatewayv1.ListenerSet{}, &gatewayv1.ListenerSetList{}},
	{gatewayVersion, "httproutes", &gatewayv1.HTTPRoute{}, &gatewayv1.HTTPRouteList{}},
	{gatewayVersion, "grpcroutes", &gatewayv1.GRPCRoute{}, &gatewayv1.GRPCRouteList{}},
	{gatewayVersion, "tlsroutes", &gatewayv1.TLSRoute{}, &gatewayv1.TLSRouteList{}},
	{gatewayVersion, "tcproutes", &gatewayv1.TCPRoute{}, &gatewayv1.TCPRouteList{}},
	{gatewayVersion, "referencegrants", &gatewayv1.ReferenceGrant{}, &gatewayv1.ReferenceGrantList{}},
	{gatewayVersion, "backendtlspolicies", &gatewayv1.BackendTLSPolicy{}, &gatewayv1.BackendTLSPolicyList{}},
	{networkingv1.SchemeGroupVersion, "ingressclasses", &networkingv1.IngressClass{}, &networkingv1.IngressClassList{}},
	{networkingv1.SchemeGroupVersion, "ingresses", &networkingv1.Ingress{}, &networkingv1.IngressList{}},
	{corev1.SchemeGroupVersion, "namespaces", &corev1.Namespace{}, &corev1.NamespaceList{}},
	{corev1.SchemeGroupVersion, "services", &corev1.Service{}, &corev1.ServiceList{}},
	{corev1.SchemeGroupVersion, "secrets", &corev1.Secret{}, &corev1.SecretList{}},
	{corev1.SchemeGroupVersion, "configmaps", &corev1.ConfigMap{}, &corev1.ConfigMapList{}},
	{corev1.SchemeGroupVersion, "pods", &corev1.Pod{}, &corev1.PodList{}},
	{discoveryv1.SchemeGroupVersion, "endpointslices", &discoveryv1.EndpointSlice{}, &discoveryv1.EndpointSliceList{}},
	{appsv1.SchemeGroupVersion, "deployments", &appsv1.Deployment{}, &appsv1.DeploymentList{}},
	{policyv1.SchemeGroupVersion, "poddisruptionbudgets", &policyv1.PodDisruptionBudget{}, &policyv1.PodDisruptionBudgetList{}},
}

// kindOf returns the kind of a pointer to an API type. Decoded objects have no TypeMeta.
func kindOf(object any) string { return reflect.TypeOf(object).Elem().Name() }

// servedKinds returns the kinds to watch, and those whose CRDs are missing or too old.
func (c *Controller) servedKinds(ctx context.Context) (served, missing []kind, err error) {
	for _, k := range kinds {
		if k.version.Group == networkingv1.GroupName && c.options.Ingress == nil {
			continue
		}
		ok := true
		if k.version == gatewayVersion {
			if k.version.Version, err = c.servedVersion(ctx, k); err != nil {
				return nil, nil, err
			}
			ok = k.version.Version != ""
		}
		if ok {
			served = append(served, k)
		} else {
			missing = append(missing, k)
		}
	}
	return served, missing, nil
}

// servedVersion returns the version in which a Gateway API kind is served, or "". The schema of v1beta1 equals that of
// v1; ReferenceGrant had no other version before Gateway API 1.5. Discovery is not used, because it may be incomplete
// while an API server starts, and a kind that seems missing would remove its routes.
func (c *Controller) servedVersion(ctx context.Context, k kind) (string, error) {
	for _, version := range []string{"v1", "v1beta1"} {
		err := c.api.Get().AbsPath("/apis", k.version.Group, version, k.resource).Param("limit", "1").Do(ctx).Error()
		if !apierrors.IsNotFound(err) {
			return version, err
		}
	}
	return "", nil
}

// connect returns a client and a cache for the kinds.
func (c *Controller) connect(served []kind) (client.Client, cache.Cache, error) {
	scheme, mapper := runtime.NewScheme(), meta.NewDefaultRESTMapper(nil)
	for _, k := range append(served, kind{corev1.SchemeGroupVersion, "events", &corev1.Event{}, &corev1.EventList{}}) {
		scheme.AddKnownTypes(k.version, k.object, k.list)
		metav1.AddToGroupVersion(scheme, k.version)
		scope, resource := meta.RESTScopeNamespace, k.version.WithResource(k.resource)
		if slices.Contains([]string{"gatewayclasses", "ingressclasses", "namespaces"}, k.resource) {
			scope = meta.RESTScopeRoot
		}
		mapper.AddSpecific(k.version.WithKind(kindOf(k.object)), resource, resource, scope)
	}
	provisioned, err := labels.Parse(provision.Label)
	if err != nil {
		return nil, nil, err
	}
	informers, err := cache.New(c.options.Kubernetes, cache.Options{
		Scheme: scheme, Mapper: mapper, SyncPeriod: new(time.Duration(0)), NewInformer: newInformer,
		DefaultTransform: transform,
		ByObject: map[client.Object]cache.ByObject{
			&appsv1.Deployment{}:            {Label: provisioned},
			&policyv1.PodDisruptionBudget{}: {Label: provisioned},
			&corev1.Pod{}:                   {Label: provisioned},
			&corev1.Secret{}: {Field: fields.AndSelectors(
				fields.OneTermNotEqualSelector("type", "helm.sh/release.v1"),
				fields.OneTermNotEqualSelector("type", string(corev1.SecretTypeServiceAccountToken)),
			)},
		},
	})
	if err != nil {
		return nil, nil, err
	}
	writer, err := client.New(c.options.Kubernetes, client.Options{Scheme: scheme, Mapper: mapper})
	if err != nil {
		return nil, nil, err
	}
	return client.WithFieldOwner(writer, "pyserve-gateway"), informers, nil
}

// transform returns the form in which an object is cached.
func transform(object any) (any, error) {
	if m, ok := object.(*metav1.PartialObjectMetadata); ok {
		return stubOf(m), nil
	}
	strip(object)
	return object, nil
}

// strip removes large fields that the controller does not read.
func strip(object any) {
	switch o := object.(type) {
	case *networkingv1.Ingress: // a status update also writes its annotations
		o.ManagedFields = nil
	case *corev1.Pod:
		o.ManagedFields, o.Spec = nil, corev1.PodSpec{}
	case client.Object:
		o.SetManagedFields(nil)
		delete(o.GetAnnotations(), corev1.LastAppliedConfigAnnotation)
	}
}

// groupIndex groups EndpointSlices by their Service, and provisioned objects by their Gateway.
const groupIndex = "group"

func groupOf(object any) ([]string, error) {
	o, label := object.(client.Object), provision.Label
	if _, ok := o.(*discoveryv1.EndpointSlice); ok {
		label = discoveryv1.LabelServiceName
	}
	if name := o.GetLabels()[label]; name != "" {
		return []string{o.GetNamespace() + "/" + name}, nil
	}
	return nil, nil
}

func newInformer(source toolscache.ListerWatcher, object runtime.Object, resync time.Duration,
	_ toolscache.Indexers) toolscache.SharedIndexInformer {
	lw := toolscache.ToListerWatcherWithContext(source)
	list := lw.ListWithContext
	if _, ok := object.(*metav1.PartialObjectMetadata); ok {
		list = inTrimmedPages(list)
	}
	return toolscache.NewSharedIndexInformer(&toolscache.ListWatch{
		ListWithContextFunc:  retryUnavailable(list),
		WatchFuncWithContext: retryUnavailable(lw.WatchWithContext),
	}, object, resync, toolscache.Indexers{groupIndex: groupOf})
}

// inTrimmedPages limits the memory for a list of metadata. If the API server cannot stream a list,
// the informer collects all pages before it transforms any object.
func inTrimmedPages(list toolscache.ListWithContextFunc) toolscache.ListWithContextFunc {
	return func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
		options.Limit, options.ResourceVersion, options.ResourceVersionMatch = 100, "", ""
		response, err := list(ctx, options)
		if page, ok := response.(*metav1.PartialObjectMetadataList); ok && err == nil {
			for i := range page.Items {
				trim(&page.Items[i].ObjectMeta)
			}
		}
		return response, err
	}
}

// retryUnavailable repeats a request while the API server restarts. The informer's own backoff grows to a minute, and
// cannot be configured.
func retryUnavailable[T any](request func(context.Context, metav1.ListOptions) (T, error),
) func(context.Context, metav1.ListOptions) (T, error) {
	return func(ctx context.Context, options metav1.ListOptions) (T, error) {
		if options.ResourceVersion == "0" { // any age, which could revert the nodes to an older config
			options.ResourceVersion = ""
		}
		for {
			response, err := request(ctx, options)
			unavailable := utilnet.IsConnectionRefused(err) || apierrors.IsTooManyRequests(err) || apierrors.IsServiceUnavailable(err)
			if !unavailable || backoff.Sleep(ctx, retryPeriod) != nil {
				return response, err
			}
		}
	}
}

// caches holds the informers' stores by kind. Their objects are shared, and must not be modified.
// Secrets and ConfigMaps have no content; see [contents].
type caches map[string]toolscache.Indexer

// watch adds an informer for each kind. changed gets a nil object for a creation or deletion.
func (c caches) watch(ctx context.Context, informers cache.Cache, served []kind, changed func(before, after client.Object)) error {
	for _, k := range served {
		object := k.object.(client.Object)
		if isReadOnDemand(kindOf(object)) {
			object = &metav1.PartialObjectMetadata{
				TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: kindOf(object)},
			}
		}
		informer, err := informers.GetInformer(ctx, object)
		if err != nil {
			return fmt.Errorf("watch %s: %w", k.resource, err)
		}
		c[kindOf(k.object)] = informer.(toolscache.SharedIndexInformer).GetIndexer()
		_, err = informer.AddEventHandler(toolscache.ResourceEventHandlerFuncs{
			AddFunc:    func(object any) { changed(nil, object.(client.Object)) },
			UpdateFunc: func(before, after any) { changed(before.(client.Object), after.(client.Object)) },
			DeleteFunc: func(object any) {
				if missed, ok := object.(toolscache.DeletedFinalStateUnknown); ok {
					object = missed.Obj
				}
				if o, ok := object.(client.Object); ok {
					changed(o, nil)
				}
			},
		})
		if err != nil {
			return fmt.Errorf("watch %s: %w", k.resource, err)
		}
	}
	return nil
}

// lookup returns a cached object, or nil.
func (c caches) lookup(kind, namespace, name string) client.Object {
	if c[kind] == nil {
		return nil
	}
	item, _, _ := c[kind].GetByKey(toolscache.NewObjectName(namespace, name).String()) // stores never fail
	object, _ := item.(client.Object)
	return object
}

// get returns a cached object, or nil.
func get[T client.Object](c caches, namespace, name string) (object T) {
	object, _ = c.lookup(kindOf(object), namespace, name).(T)
	return object
}

// list returns the cached objects of a kind in any order, or nil if it is not watched.
func list[T client.Object](c caches) []T {
	if store := c[kindOf(*new(T))]; store != nil {
		return typed[T](store.List())
	}
	return nil
}

// listGroup returns the members of a group; see groupIndex.
func listGroup[T client.Object](c caches, namespace, name string) []T {
	items, _ := c[kindOf(*new(T))].ByIndex(groupIndex, namespace+"/"+name) // every store has the index
	return typed[T](items)
}

func typed[T any](items []any) []T {
	objects := make([]T, len(items))
	for i, item := range items {
		objects[i] = item.(T)
	}
	return objects
}
