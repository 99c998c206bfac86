package controller

import (
	"fmt"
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
	// references has the ConfigMaps with parameters. An empty name stands for all objects of the kind in the namespace.
	references map[reference]bool
}

// target is the desired state of one Gateway.
type target struct {
	*translate.Gateway
	// parameters is nil if nothing is to be provisioned. Nodes that already run are left alone, and still get configs.
	parameters *provision.Parameters
}

// uses reports whether a change of the object can change the snapshot.
func (s *snapshot) uses(r reference) bool {
	return r == reference{} || s.references[r] || s.references[reference{r.kind, r.namespace, ""}] ||
		s.result.Uses(r.kind, r.namespace, r.name)
}

// translator computes snapshots. It is not safe for concurrent use.
type translator struct {
	caches   caches
	defaults *provision.Parameters

	gateways  translate.Translator
	ingresses ingress.Converter
}

func (t *translator) translate() *snapshot {
	c := t.caches
	objects := &translate.Objects{
		GatewayClasses:     list[*gatewayv1.GatewayClass](c),
		Gateways:           list[*gatewayv1.Gateway](c),
		ListenerSets:       list[*gatewayv1.ListenerSet](c),
		HTTPRoutes:         list[*gatewayv1.HTTPRoute](c),
		GRPCRoutes:         list[*gatewayv1.GRPCRoute](c),
		TLSRoutes:          list[*gatewayv1.TLSRoute](c),
		TCPRoutes:          list[*gatewayv1.TCPRoute](c),
		ReferenceGrants:    list[*gatewayv1.ReferenceGrant](c),
		BackendTLSPolicies: list[*gatewayv1.BackendTLSPolicy](c),
		Namespaces:         list[*corev1.Namespace](c),
		Services:           list[*corev1.Service](c),
		Secrets:            list[*corev1.Secret](c),
		ConfigMaps:         list[*corev1.ConfigMap](c),
		ParameterErrors:    map[types.NamespacedName]string{},
		Proxies:            map[types.NamespacedName]translate.Proxies{},
	}
	s := &snapshot{targets: map[types.UID]target{}, references: map[reference]bool{}}
	parameters := t.resolveParameters(objects, func(namespace, name string) *corev1.ConfigMap {
		s.references[reference{"ConfigMap", namespace, name}] = true
		return get[*corev1.ConfigMap](c, namespace, name)
	})
	s.ingresses = t.ingresses.Convert(objects, list[*networkingv1.IngressClass](c), list[*networkingv1.Ingress](c),
		func(kind, namespace, name string) metav1.Object {
			s.references[reference{kind, namespace, name}] = true
			return c.lookup(kind, namespace, name)
		})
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
