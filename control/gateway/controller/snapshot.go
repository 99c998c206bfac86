package controller

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/ingress"
	"github.com/pyserve/pyserve/control/gateway/provision"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// snapshot is the desired state that follows from the cached objects. It is immutable.
type snapshot struct {
	result    *translate.Result
	ingresses []ingress.Report
	// settingsCopy is the ConfigMap ingress.CopyName if it must be written, or nil.
	settingsCopy *corev1.ConfigMap
	targets      map[types.UID]target
	obsolete     []client.Object // provisioned for a class that the Gateway no longer has
	// references has the result of each lookup, which is nil for a missing object.
	references map[reference]client.Object
}

// target is the desired state of one Gateway.
type target struct {
	*translate.Gateway
	// parameters is nil if nothing is to be provisioned. Nodes that already run are left alone, and still get configs.
	parameters *provision.Parameters
}

// uses reports whether a change of the object can change the snapshot.
func (s *snapshot) uses(r reference) bool {
	_, found := s.references[r]
	return found || r == reference{}
}

// translator computes snapshots. It is not safe for concurrent use.
type translator struct {
	caches   caches
	contents contents
	defaults *provision.Parameters

	gateways  translate.Translator
	ingresses ingress.Converter
	routes    map[types.UID]client.Object // the Ingresses and routes of the last translation
	// hasSnapshot is false while the nodes may serve a previous leader's configs, whose references
	// are unknown.
	hasSnapshot bool

	// These describe the lookups of the current attempt.
	references map[reference]client.Object
	unloaded   []reference
}

func newTranslator(c caches, defaults *provision.Parameters, read reader) *translator {
	return &translator{
		caches: c, defaults: defaults,
		contents: contents{c, read, map[reference]content{}, map[reference]int{}},
	}
}

// translate computes a snapshot, and loads the objects that it needs. After an error, the snapshot
// has the previous version of an object, or treats it as missing (see [translator.resolve]), or is nil.
func (t *translator) translate(ctx context.Context) (*snapshot, error) {
	// All attempts use the same routes, so that a stream of new ones cannot postpone the result.
	previous, references := t.routes, len(t.references)
	objects, ingresses := t.listObjects()
	readErr := t.contents.load(ctx, t.contents.outdated())
	t.findUnloaded(objects.Gateways, ingresses, previous)
	for {
		err := t.contents.load(ctx, t.unloaded)
		if err != nil && slices.ContainsFunc(t.unloaded, t.isUnknown) {
			return nil, err
		}
		readErr = cmp.Or(readErr, err)

		t.references, t.unloaded = make(map[reference]client.Object, references), nil
		if s := t.attempt(objects, ingresses); len(t.unloaded) == 0 {
			maps.DeleteFunc(t.contents.loaded, func(r reference, _ content) bool { return !s.uses(r) })
			maps.DeleteFunc(t.contents.failures, func(r reference, _ int) bool { return !s.uses(r) })
			t.hasSnapshot = true
			return s, readErr
		}
	}
}

// findUnloaded sets t.unloaded to what the changed Ingresses lack, if they are few. That saves an
// attempt with all Ingresses.
func (t *translator) findUnloaded(gateways []*gatewayv1.Gateway, ingresses []*networkingv1.Ingress,
	previous map[types.UID]client.Object,
) {
	t.references, t.unloaded = map[reference]client.Object{}, nil
	changed := slices.DeleteFunc(slices.Clone(ingresses), func(in *networkingv1.Ingress) bool {
		return previous[in.UID] == client.Object(in)
	})
	if len(changed) == 0 || len(changed) > len(ingresses)/10 {
		return
	}

	converter := ingress.Converter{Config: t.ingresses.Config}
	objects := &translate.Objects{Gateways: gateways}
	objects.Proxies = map[types.NamespacedName]translate.Proxies{}
	converter.Convert(objects, list[*networkingv1.IngressClass](t.caches), changed, t.lookup)
}

// isOutdated reports whether a change of an object is missing from the snapshot.
func (t *translator) isOutdated(s *snapshot, r reference) bool {
	used := s.references[r]
	if used == nil {
		return s.uses(r)
	}
	cached := t.caches.lookup(r.kind, r.namespace, r.name)
	return cached == nil || cached.GetResourceVersion() != used.GetResourceVersion()
}

// resolve is like [contents.lookup], but treats an unreadable object as missing if that causes no outage:
// no served config has its content, or it holds the settings of ingress-nginx, of which there is a copy.
func (t *translator) resolve(r reference) (object client.Object, known bool) {
	object, known = t.contents.lookup(r)
	if !t.contents.isUnreadable(r) {
		return object, known
	}
	if r.kind == "ConfigMap" && r.namespace+"/"+r.name == t.ingresses.Config.NginxConfig {
		return nil, true
	}
	return object, known || t.hasSnapshot
}

func (t *translator) isUnknown(r reference) bool {
	_, known := t.resolve(r)
	return !known
}

// lookup returns a Service, Secret, ConfigMap or Namespace, or nil, and records the reference. It
// also returns nil for an object that is not loaded, but then the attempt is discarded.
func (t *translator) lookup(kind, namespace, name string) metav1.Object {
	r := reference{kind, namespace, name}
	object, repeated := t.references[r]
	if !repeated {
		var known bool
		object, known = t.resolve(r)
		t.references[r] = object
		if !known {
			t.unloaded = append(t.unloaded, r)
		}
	}
	return object
}

// listObjects returns the objects that matter without a reference.
func (t *translator) listObjects() (translate.Objects, []*networkingv1.Ingress) {
	c, previous := t.caches, t.routes
	t.routes = make(map[types.UID]client.Object, len(previous))
	return translate.Objects{
		GatewayClasses:     list[*gatewayv1.GatewayClass](c),
		Gateways:           list[*gatewayv1.Gateway](c),
		ListenerSets:       list[*gatewayv1.ListenerSet](c),
		HTTPRoutes:         listRoutes[*gatewayv1.HTTPRoute](t, previous),
		GRPCRoutes:         listRoutes[*gatewayv1.GRPCRoute](t, previous),
		TLSRoutes:          listRoutes[*gatewayv1.TLSRoute](t, previous),
		TCPRoutes:          listRoutes[*gatewayv1.TCPRoute](t, previous),
		ReferenceGrants:    list[*gatewayv1.ReferenceGrant](c),
		BackendTLSPolicies: list[*gatewayv1.BackendTLSPolicy](c),
		Lookup:             t.lookup,
	}, listRoutes[*networkingv1.Ingress](t, previous)
}

// listRoutes is like list, but keeps the previous version of an object whose status is all that has
// changed. Translation caches by pointer, and would otherwise repeat its work after a status update.
func listRoutes[T client.Object](t *translator, previous map[types.UID]client.Object) []T {
	objects := list[T](t.caches)
	for i, o := range objects {
		if old, ok := previous[o.GetUID()].(T); ok && hasSameSpec(old, o) {
			objects[i] = old
		}
		t.routes[o.GetUID()] = objects[i]
	}
	return objects
}

// attempt computes a snapshot, which is invalid or nil if t.unloaded is not empty afterwards.
func (t *translator) attempt(listed translate.Objects, ingresses []*networkingv1.Ingress) *snapshot {
	objects := &listed
	objects.ParameterErrors = map[types.NamespacedName]string{}
	objects.Proxies = map[types.NamespacedName]translate.Proxies{}
	s := &snapshot{targets: map[types.UID]target{}, references: t.references}
	parameters := t.resolveParameters(objects, func(namespace, name string) *corev1.ConfigMap {
		found, _ := t.lookup("ConfigMap", namespace, name).(*corev1.ConfigMap)
		return found
	})
	s.ingresses = t.ingresses.Convert(objects, list[*networkingv1.IngressClass](t.caches),
		ingresses, t.lookup)
	if len(t.unloaded) > 0 {
		return nil
	}

	s.settingsCopy = t.ingresses.CopyUpdate()
	s.result = t.gateways.Translate(objects)
	for _, g := range s.result.Gateways {
		target := target{Gateway: g}
		if g.Accepted && g.Object.DeletionTimestamp == nil {
			target.parameters = parameters[g.Object.UID]
		}
		s.targets[g.Object.UID] = target
	}
	s.obsolete = t.findObsolete(objects.Gateways, s.targets)
	return s
}

// resolveParameters returns the valid parameters of the Gateways of PyServe's classes, and sets objects.ParameterErrors
// and objects.Proxies. For a deleted class whose Gateways have nodes, it adds a stand-in, which keeps their configs
// up to date.
func (t *translator) resolveParameters(objects *translate.Objects, configMaps provision.ConfigMaps,
) map[types.UID]*provision.Parameters {
	classes := make(map[string]*provision.Parameters) // nil if invalid or another controller's
	for _, class := range objects.GatewayClasses {
		var err error
		if classes[class.Name] = nil; class.Spec.ControllerName == translate.ControllerName {
			if classes[class.Name], err = t.defaults.ForClass(class, configMaps); err != nil {
				objects.ParameterErrors[client.ObjectKeyFromObject(class)] = err.Error()
			}
		}
	}
	parameters, deleted := make(map[types.UID]*provision.Parameters), make(map[string]bool)
	for _, g := range objects.Gateways {
		var err error
		name := string(g.Spec.GatewayClassName)
		if class, exists := classes[name]; class != nil {
			parameters[g.UID], err = class.ForGateway(g, configMaps)
		} else if !exists && t.isProvisioned(g) {
			deleted[name], err = true, fmt.Errorf("GatewayClass %s does not exist", name)
		}
		if err != nil {
			objects.ParameterErrors[client.ObjectKeyFromObject(g)] = err.Error()
		}
		if p := parameters[g.UID]; p != nil {
			objects.Proxies[client.ObjectKeyFromObject(g)] = p.Proxies()
		} else if deployment := getOwned[*appsv1.Deployment](t.caches, g, provision.Name(g)); deployment != nil {
			objects.Proxies[client.ObjectKeyFromObject(g)] = provision.LastProxies(deployment)
		}
	}
	for name := range deleted {
		objects.GatewayClasses = append(objects.GatewayClasses, &gatewayv1.GatewayClass{
			ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: gatewayv1.GatewayClassSpec{ControllerName: translate.ControllerName},
		})
	}
	return parameters
}

// isProvisioned reports whether the Gateway has keys or nodes for its current class.
func (t *translator) isProvisioned(g *gatewayv1.Gateway) bool {
	return getOwned[*corev1.Secret](t.caches, g, provision.SecretName(g)) != nil ||
		getOwned[*appsv1.Deployment](t.caches, g, provision.Name(g)) != nil
}

// getOwned returns a cached object if the Gateway controls it, or nil.
func getOwned[T client.Object](c caches, g *gatewayv1.Gateway, name string) (object T) {
	if o := c.lookup(kindOf(object), g.Namespace, name); o != nil && metav1.IsControlledBy(o, g) {
		return o.(T)
	}
	return object
}

// findObsolete returns the objects that were provisioned before their Gateway changed its class, or the class its
// controller. Those of deleted Gateways are left to the garbage collector, which honors --cascade=orphan.
// A class that does not exist may be a typo, which must not cost the Gateway its nodes and its address.
func (t *translator) findObsolete(gateways []*gatewayv1.Gateway, targets map[types.UID]target) (obsolete []client.Object) {
	owners := make(map[types.UID]*gatewayv1.Gateway, len(gateways))
	for _, g := range gateways {
		if get[*gatewayv1.GatewayClass](t.caches, "", string(g.Spec.GatewayClassName)) != nil {
			owners[g.UID] = g
		}
	}
	for _, kind := range []string{"Deployment", "Service", "PodDisruptionBudget", "Secret"} {
		for _, group := range t.caches[kind].ListIndexFuncValues(groupIndex) {
			items, _ := t.caches[kind].ByIndex(groupIndex, group)
			for _, o := range typed[client.Object](items) {
				owner, label := metav1.GetControllerOfNoCopy(o), o.GetLabels()[provision.Label]
				// An object whose name does not match its label is a user's copy, or has been edited.
				if owner == nil || owners[owner.UID] == nil || o.GetDeletionTimestamp() != nil ||
					o.GetName() != label && (kind != "Secret" || !strings.HasPrefix(o.GetName(), label)) {
					continue
				}
				g := owners[owner.UID]
				if _, ours := targets[g.UID]; !ours || o.GetName() != provision.Name(g) && o.GetName() != provision.SecretName(g) {
					obsolete = append(obsolete, o)
				}
			}
		}
	}
	return obsolete
}
