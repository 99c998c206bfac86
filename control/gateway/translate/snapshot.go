package translate

import (
	"cmp"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

const (
	kindGateway          = "Gateway"
	kindHTTPRoute        = "HTTPRoute"
	kindGRPCRoute        = "GRPCRoute"
	kindTLSRoute         = "TLSRoute"
	kindTCPRoute         = "TCPRoute"
	kindReferenceGrant   = "ReferenceGrant"
	kindBackendTLSPolicy = "BackendTLSPolicy"
	kindService          = "Service"
	kindSecret           = "Secret"
	kindConfigMap        = "ConfigMap"
	kindNamespace        = "Namespace"
)

// coreKinds are the kinds of [Objects.Lookup].
var coreKinds = []string{kindService, kindSecret, kindConfigMap, kindNamespace}

type objectKey struct{ kind, namespace, name string }

func (k objectKey) String() string { return k.kind + " " + k.namespace + "/" + k.name }

// keyOf takes the kind from the Go type, because clients leave TypeMeta empty.
func keyOf(o Object) objectKey {
	return objectKey{reflect.TypeOf(o).Elem().Name(), o.GetNamespace(), o.GetName()}
}

func nameOf(o Object) types.NamespacedName {
	return types.NamespacedName{Namespace: o.GetNamespace(), Name: o.GetName()}
}

// referenceKey returns the target of a reference. If the target is not in the group want, the key's kind includes the
// group, and so equals no supported kind.
func referenceKey(from Object, want, group gatewayv1.Group, kind gatewayv1.Kind, namespace *gatewayv1.Namespace,
	name gatewayv1.ObjectName,
) objectKey {
	key := objectKey{string(kind), cmp.Or(string(ptr.Deref(namespace, "")), from.GetNamespace()), string(name)}
	if group != want {
		key.kind += "." + cmp.Or(string(group), "core")
	}
	return key
}

func parentKey(from Object, ref gatewayv1.ParentReference) objectKey {
	return referenceKey(from, gatewayv1.GroupName, ptr.Deref(ref.Group, gatewayv1.GroupName),
		ptr.Deref(ref.Kind, kindGateway), ref.Namespace, ref.Name)
}

// compareNames orders objects by "namespace/name".
func compareNames[T Object](a, b T) int {
	if a.GetNamespace() != b.GetNamespace() {
		return cmp.Compare(a.GetNamespace()+"/", b.GetNamespace()+"/")
	}
	return cmp.Compare(a.GetName(), b.GetName())
}

// compareAge orders objects by their precedence in conflicts: oldest first, and then by name.
func compareAge[T Object](a, b T) int {
	if order := a.GetCreationTimestamp().Compare(b.GetCreationTimestamp().Time); order != 0 {
		return order
	}
	return compareNames(a, b)
}

// snapshot resolves references, and records them as the dependencies of cached values.
type snapshot struct {
	// index has one entry per Service, Secret, ConfigMap and Namespace. ReferenceGrants are listed under their
	// namespace and an empty name, and BackendTLSPolicies under the name of their Service, in order of precedence.
	index     map[objectKey][]Object
	lookup    func(kind, namespace, name string) metav1.Object // nil if index is complete
	parts     *partCache
	cache     *cache[any, cacheEntry]
	computing *cacheEntry
}

type cacheEntry struct {
	value        any
	dependencies []dependency
}

type dependency struct {
	key     objectKey
	objects []Object
}

func newSnapshot(objects *Objects, last *Translator) *snapshot {
	s := &snapshot{
		index:  map[objectKey][]Object{},
		lookup: objects.Lookup,
		parts:  &last.parts,
		cache:  &last.cache,
	}
	if s.lookup == nil {
		addAll(s, objects.Namespaces)
		addAll(s, objects.Services)
		addAll(s, objects.Secrets)
		addAll(s, objects.ConfigMaps)
	}
	for _, grant := range slices.SortedFunc(slices.Values(objects.ReferenceGrants), compareNames) {
		s.add(objectKey{kindReferenceGrant, grant.Namespace, ""}, grant)
	}
	for _, policy := range slices.SortedFunc(slices.Values(objects.BackendTLSPolicies), compareAge) {
		for _, target := range policy.Spec.TargetRefs {
			if target.Group == "" && target.Kind == kindService {
				s.add(objectKey{kindBackendTLSPolicy, policy.Namespace, string(target.Name)}, policy)
			}
		}
	}
	return s
}

func addAll[T Object](s *snapshot, objects []T) {
	for _, o := range objects {
		s.add(keyOf(o), o)
	}
}

func (s *snapshot) add(key objectKey, o Object) { s.index[key] = append(s.index[key], o) }

func (s *snapshot) list(key objectKey) []Object {
	objects := s.index[key]
	if o := s.lookUp(key); o != nil {
		objects = []Object{o}
	}
	if s.computing != nil {
		s.computing.dependencies = append(s.computing.dependencies, dependency{key, objects})
	}
	return objects
}

// lookUp returns an object that is not in the index, or nil.
func (s *snapshot) lookUp(key objectKey) (o Object) {
	if s.lookup != nil && slices.Contains(coreKinds, key.kind) {
		o, _ = s.lookup(key.kind, key.namespace, key.name).(Object)
	}
	return o
}

// hasChanged reports whether a lookup has a different result now.
func (s *snapshot) hasChanged(d dependency) bool {
	if o := s.lookUp(d.key); o != nil {
		return len(d.objects) != 1 || d.objects[0] != o
	}
	return !slices.Equal(s.index[d.key], d.objects)
}

// get returns the object with the given key, or nil.
func get[T Object](s *snapshot, key objectKey) (object T) {
	if found := s.list(key); len(found) > 0 {
		object, _ = found[0].(T)
	}
	return object
}

// memoize returns the result of compute, which may depend only on key and on lookups in s. The result is reused while
// those lookups return the same objects.
func memoize[V any](s *snapshot, key any, compute func() V) V {
	outer := s.computing
	entry := s.cache.get(key)
	if entry == nil || slices.ContainsFunc(entry.dependencies, s.hasChanged) {
		entry = new(cacheEntry)
		s.computing = entry
		entry.value = compute()
		s.computing = outer
		s.cache.put(key, entry)
	}

	if outer != nil {
		outer.dependencies = append(outer.dependencies, entry.dependencies...)
	}
	return entry.value.(V)
}

// checkGrant verifies that an object may reference a core object.
func (s *snapshot) checkGrant(object Object, to objectKey) *problem {
	from := keyOf(object)
	if from.namespace == to.namespace {
		return nil
	}
	for _, o := range s.list(objectKey{kindReferenceGrant, to.namespace, ""}) {
		spec := &o.(*gatewayv1.ReferenceGrant).Spec
		if slices.ContainsFunc(spec.From, func(f gatewayv1.ReferenceGrantFrom) bool {
			return f.Group == gatewayv1.GroupName && string(f.Kind) == from.kind && string(f.Namespace) == from.namespace
		}) && slices.ContainsFunc(spec.To, func(t gatewayv1.ReferenceGrantTo) bool {
			return t.Group == "" && string(t.Kind) == to.kind && (t.Name == nil || string(*t.Name) == to.name)
		}) {
			return nil
		}
	}
	return problemf(gatewayv1.RouteReasonRefNotPermitted, "no ReferenceGrant allows %ss in namespace %s to reference %s",
		from.kind, from.namespace, to)
}

// namespaceFilter returns a function that reports whether owner admits objects from a namespace. An invalid selector
// admits none.
func (s *snapshot) namespaceFilter(owner Object, from gatewayv1.FromNamespaces, selector *metav1.LabelSelector,
) func(string) bool {
	matcher, err := metav1.LabelSelectorAsSelector(selector)
	return func(name string) bool {
		switch from {
		case gatewayv1.NamespacesFromAll:
			return true
		case gatewayv1.NamespacesFromSame:
			return name == owner.GetNamespace()
		case gatewayv1.NamespacesFromSelector:
			namespace := get[*corev1.Namespace](s, objectKey{kind: kindNamespace, name: name})
			return err == nil && namespace != nil && matcher.Matches(labels.Set(namespace.Labels))
		}
		return false
	}
}
