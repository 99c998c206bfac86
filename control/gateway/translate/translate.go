// Package translate converts Gateway API objects to one PyServe config per Gateway, and to the objects' statuses. It
// performs no I/O, and its result depends only on the objects, not on their order.
package translate

import (
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/gateway-api/pkg/features"

	"github.com/pyserve/pyserve/config/model"
)

// ControllerName is the controllerName of the GatewayClasses that PyServe implements.
const ControllerName = "pyserve.io/gateway"

// Ports that a node uses itself, and that are therefore unavailable to listeners.
const (
	AdminPort  = 7410
	GossipPort = 7946
	// mainPort is server.port, which every config has. It serves no routes, so that any other port can be removed.
	mainPort = 7411
)

// Objects is a snapshot of a cluster's objects, in any order. Translation never modifies them. A caller that changes
// an object must replace it with a copy, as informers do, because a [Translator] caches by pointer.
type Objects struct {
	GatewayClasses     []*gatewayv1.GatewayClass
	Gateways           []*gatewayv1.Gateway
	ListenerSets       []*gatewayv1.ListenerSet
	HTTPRoutes         []*gatewayv1.HTTPRoute
	GRPCRoutes         []*gatewayv1.GRPCRoute
	TLSRoutes          []*gatewayv1.TLSRoute
	TCPRoutes          []*gatewayv1.TCPRoute
	ReferenceGrants    []*gatewayv1.ReferenceGrant
	BackendTLSPolicies []*gatewayv1.BackendTLSPolicy
	Namespaces         []*corev1.Namespace
	Services           []*corev1.Service
	Secrets            []*corev1.Secret
	ConfigMaps         []*corev1.ConfigMap

	// Lookup, if set, replaces Namespaces, Services, Secrets and ConfigMaps. It returns nil for a missing
	// object. Each translation calls it for every object that the result depends on, possibly several
	// times, and must get the same result each time.
	Lookup func(kind, namespace, name string) metav1.Object

	// ParameterErrors has a message for each GatewayClass or Gateway whose parametersRef is invalid. The key of a
	// class has no namespace. Such an object is not accepted.
	ParameterErrors map[types.NamespacedName]string

	// Proxies has the validated proxies of Gateways that have any.
	Proxies map[types.NamespacedName]Proxies

	// IngressRoutes and IngressCertificates are derived from Ingress objects. They have no status. Earlier
	// certificates take precedence.
	IngressRoutes       []*IngressRoute
	IngressCertificates []IngressCertificate
	IngressGateways     map[types.NamespacedName]*IngressGateway
}

// Result is the outcome of a translation. It is immutable, and safe for concurrent use.
type Result struct {
	// Gateways are the Gateways of PyServe's classes, sorted by namespace and name.
	Gateways []*Gateway
	// IngressProblems has the reasons why parts of an Ingress are not served, and warnings about
	// probable mistakes.
	IngressProblems map[types.NamespacedName][]string

	// IngressFailures has the Ingresses with a rule that is invalid, or beyond a limit.
	IngressFailures map[types.NamespacedName]bool

	statuses map[objectKey]statusSource
}

// Gateway is the data plane of one Gateway object.
type Gateway struct {
	Object *gatewayv1.Gateway
	Class  *gatewayv1.GatewayClass
	// Accepted is false if the Gateway as a whole is invalid. The config is valid regardless.
	Accepted bool
	// Resources is what the nodes serve. It shares its unchanged messages with the previous translation.
	// It is nil if Err is set, which is a bug in this package.
	Resources *model.Resources
	Err       error
	// Config generates the equivalent config file, for config.Parse with config.AllowEmpty.
	Config func() []byte
	// Files returns the files that Config references, by name.
	Files  func() map[string][]byte
	Digest string  // identifies Resources
	Ports  []int32 // the TCP ports to expose, sorted; the nodes listen on the same numbers
}

// State is the observed state of a Gateway's nodes.
type State struct {
	Addresses []gatewayv1.GatewayStatusAddress // with their Type set
	// Serving reports whether the nodes serve the config with [Gateway.Digest].
	Serving bool
	// Reason and Message explain why the Gateway is not programmed. If Reason is set, it is not programmed even if
	// Serving is true; Message alone is a remark. The default is Pending, or AddressNotAssigned if only the addresses are missing.
	Reason  gatewayv1.GatewayConditionReason
	Message string
}

// Object is a Kubernetes object. It is equivalent to controller-runtime's client.Object.
type Object interface {
	metav1.Object
	runtime.Object
}

// A Translator translates snapshots, and caches work between them. The zero value is ready to use. It is not safe
// for concurrent use.
type Translator struct {
	cache cache[any, cacheEntry]
	parts partCache
}

// Translate translates a snapshot.
func (t *Translator) Translate(objects *Objects) *Result {
	s := newSnapshot(objects, t)
	r := &Result{
		IngressProblems: map[types.NamespacedName][]string{},
		IngressFailures: map[types.NamespacedName]bool{},
		statuses:        make(map[objectKey]statusSource, len(objects.HTTPRoutes)),
	}
	gateways, parents := r.addGateways(s, objects)
	routes := routesOf(objects)
	for _, route := range routes {
		route.attach(s, parents)
	}
	policies := map[*gatewayv1.BackendTLSPolicy]*policyStatus{}
	for _, policy := range objects.BackendTLSPolicies {
		policies[policy] = &policyStatus{policy: policy, conditions: s.policyConditions(policy)}
		r.statuses[keyOf(policy)] = policies[policy]
	}
	for _, g := range gateways {
		g.render(s, g.placeRoutes(), objects.Proxies[nameOf(g.Object)])
		g.findHiddenRules(s)
		g.recordAttachments(policies)
		r.Gateways = append(r.Gateways, g.Gateway)
	}
	for _, route := range routes {
		if route.ingress == nil {
			r.statuses[keyOf(route.Object)] = route
			continue
		}
		if slices.ContainsFunc(route.attachments, (*attachment).hasFailed) {
			r.IngressFailures[nameOf(route)] = true
		}
		for _, p := range route.problems() {
			r.addIngressProblem(nameOf(route), p)
		}
	}
	t.cache.sweep()
	t.parts.sweep()
	return r
}

// addGateways validates PyServe's classes, Gateways and ListenerSets. It returns the Gateways, and everything that a
// route can attach to.
func (r *Result) addGateways(s *snapshot, objects *Objects) ([]*gateway, map[objectKey]*parent) {
	classes := map[string]*classStatus{}
	for _, class := range objects.GatewayClasses {
		if class.Spec.ControllerName == ControllerName {
			classes[class.Name] = &classStatus{class, parameterProblem(objects, class)}
			r.statuses[keyOf(class)] = classes[class.Name]
		}
	}
	var gateways []*gateway
	parents := map[objectKey]*parent{}
	for _, object := range slices.SortedFunc(slices.Values(objects.Gateways), compareNames) {
		if class := classes[string(object.Spec.GatewayClassName)]; class != nil {
			g := newGateway(s, object, class, parameterProblem(objects, object))
			gateways = append(gateways, g)
			parents[keyOf(object)], r.statuses[keyOf(object)] = g.own, g
		}
	}
	for _, set := range slices.SortedFunc(slices.Values(objects.ListenerSets), compareAge) {
		ref := set.Spec.ParentRef
		key := parentKey(set, gatewayv1.ParentReference{Group: ref.Group, Kind: ref.Kind, Namespace: ref.Namespace, Name: ref.Name})
		if p := parents[key]; p != nil && key.kind == kindGateway {
			added := p.gateway.addListenerSet(s, set)
			parents[keyOf(set)], r.statuses[keyOf(set)] = added, added
		}
	}
	for _, c := range objects.IngressCertificates {
		if p := parents[objectKey{kindGateway, c.Gateway.Namespace, c.Gateway.Name}]; p != nil {
			r.addIngressProblem(c.Ingress, p.gateway.addIngressCertificate(s, c))
		}
	}
	for _, g := range gateways {
		if settings := objects.IngressGateways[nameOf(g.Object)]; settings != nil {
			g.addIngressSettings(s, settings)
		}
		g.findOverlaps()
		g.markOffloaded(objects.Proxies[nameOf(g.Object)])
	}
	return gateways, parents
}

func parameterProblem(objects *Objects, o Object) *problem {
	if message, ok := objects.ParameterErrors[nameOf(o)]; ok {
		return problemf(gatewayv1.GatewayReasonInvalidParameters, "%s", message)
	}
	return nil
}

func (r *Result) addIngressProblem(ingress types.NamespacedName, p *problem) {
	if p != nil && !slices.Contains(r.IngressProblems[ingress], p.message) {
		r.IngressProblems[ingress] = append(r.IngressProblems[ingress], p.message)
	}
}

// SupportedFeatures returns the features that GatewayClasses report, sorted by name.
func SupportedFeatures() []gatewayv1.SupportedFeature {
	names := features.SetsToNamesSet(
		features.GatewayCoreFeatures, features.GatewayExtendedFeatures, features.ReferenceGrantCoreFeatures,
		features.HTTPRouteCoreFeatures, features.HTTPRouteExtendedFeatures,
		features.GRPCRouteCoreFeatures, features.GRPCRouteExtendedFeatures,
		features.TLSRouteCoreFeatures, features.TLSRouteExtendedFeatures,
		features.BackendTLSPolicyCoreFeatures, features.BackendTLSPolicyExtendedFeatures,
	).Insert(features.SupportTCPRoute)
	var supported []gatewayv1.SupportedFeature
	for _, name := range slices.Sorted(maps.Keys(names)) {
		supported = append(supported, gatewayv1.SupportedFeature{Name: gatewayv1.FeatureName(name)})
	}
	return supported
}
