package ingress

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/nginx"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// conversion is the result for one Ingress, regardless of other Ingresses. It is immutable.
type conversion struct {
	conversionKey
	in          *networkingv1.Ingress
	lookups     []lookupResult
	annotations *nginx.Annotations
	hosts       []string               // of the rules, in their order
	paths       map[string][]*location // by host
	// defaults has the location of each host's other requests, and catchAll the one for all hosts.
	defaults map[string]*location
	catchAll *location
	// certificates has the certificates by host with compatibility, and otherwise as listed.
	certificates []translate.IngressCertificate
	warnings     []Warning
	// refused is set if the Ingress must not be served; warnings has the reasons.
	refused bool
}

// conversionKey holds what a conversion depends on, apart from the Ingress and lookups.
type conversionKey struct {
	gateway  types.NamespacedName
	settings *nginx.Settings
	refusal  string // a reason that lies outside the Ingress
}

type lookupResult struct {
	kind, namespace, name string
	object                metav1.Object
}

// location is a path of an Ingress on one host.
type location struct {
	owner     *conversion
	name      string // unique among the paths of one rule
	path      string // as ingress-nginx reads it
	pathType  networkingv1.PathType
	isDefault bool
	service   string // "" without a backend

	// route is set with compatibility, and action without. Neither is used if the owner is refused.
	route  *nginx.Route
	action translate.IngressAction
}

func (l *location) isExact() bool { return l.pathType == networkingv1.PathTypeExact }

// isLoose reports whether the author may expect /wp-login to cover /wp-login.php. ingress-nginx treats the
// path as a Prefix.
func (l *location) isLoose() bool {
	return l.pathType == networkingv1.PathTypeImplementationSpecific && !strings.HasSuffix(l.path, "/")
}

// isCurrent reports whether converting the same Ingress again would have the same result.
func (c *conversion) isCurrent(key conversionKey, lookup nginx.Lookup) bool {
	return c.conversionKey == key && !slices.ContainsFunc(c.lookups, func(l lookupResult) bool {
		return lookup(l.kind, l.namespace, l.name) != l.object
	})
}

// builder holds the state of one convert call.
type builder struct {
	*conversion
	config *Config
	source nginx.Lookup
}

func convert(in *networkingv1.Ingress, key conversionKey, config *Config, lookup nginx.Lookup) *conversion {
	c := &conversion{
		conversionKey: key, in: in, paths: map[string][]*location{}, defaults: map[string]*location{},
	}
	b := &builder{conversion: c, config: config, source: lookup}
	settings := key.settings
	if in.UID == baseUID { // ingress-nginx applies no global defaults to unknown hosts
		settings = settings.WithoutDefaults()
	}
	c.annotations = nginx.Read(in, settings, b.lookup)

	for _, rule := range in.Spec.Rules {
		if err := translate.CheckHost(rule.Host); err != nil && rule.Host != "" {
			b.warnf(ReasonInvalid, "%v", err)
			continue
		}
		if !slices.Contains(c.hosts, rule.Host) {
			c.hosts = append(c.hosts, rule.Host)
		}
		if rule.HTTP != nil {
			b.addPaths(rule.Host, rule.HTTP.Paths)
		}
	}
	b.addDefaults()
	if b.compatible() {
		b.chooseCertificates()
	} else {
		b.listCertificates()
	}

	b.addMessages()
	return c
}

func (c *conversion) compatible() bool { return c.settings.Enabled() }

func (b *builder) lookup(kind, namespace, name string) metav1.Object {
	result := lookupResult{kind, namespace, name, b.source(kind, namespace, name)}
	if !slices.Contains(b.lookups, result) {
		b.lookups = append(b.lookups, result)
	}
	return result.object
}

func (b *builder) warnf(reason, format string, args ...any) {
	if w := (Warning{reason, fmt.Sprintf(format, args...)}); !slices.Contains(b.warnings, w) {
		b.warnings = append(b.warnings, w)
	}
}

func (b *builder) addMessages() {
	a := b.annotations
	if b.refusal != "" {
		a.Refusals = append(a.Refusals, b.refusal)
	}
	if b.refused = a.Refusals != nil; b.refused {
		b.warnings = nil // they describe a served Ingress
		for _, reason := range a.Refusals {
			b.warnf(ReasonUnsupportedAnnotations, "%s: %s", refusalEffect(a.Canary != nil), reason)
		}
		return
	}

	for _, message := range a.Differences {
		b.warnf(ReasonDiffers, "%s", message)
	}
	for _, message := range a.Remarks {
		b.warnf(ReasonIgnored, "%s", message)
	}
}

func refusalEffect(isCanary bool) string {
	if isCanary {
		return "the canary gets no requests"
	}
	return "responds with 503"
}

func (b *builder) addPaths(host string, paths []networkingv1.HTTPIngressPath) {
	if !b.compatible() { // the first of equal paths wins, and /foo/ must precede /foo
		paths = slices.SortedStableFunc(slices.Values(paths), func(a, b networkingv1.HTTPIngressPath) int {
			return cmp.Compare(trailingSlashes(b.Path), trailingSlashes(a.Path))
		})
	}
	for i, p := range paths {
		l := &location{
			owner: b.conversion, name: strconv.Itoa(i), path: cmp.Or(p.Path, "/"),
			pathType: ptr.Deref(p.PathType, networkingv1.PathTypeImplementationSpecific),
		}
		if b.compatible() && p.Backend.Service == nil {
			b.warnf(ReasonInvalid, "path %q is ignored, because its backend is not a Service", l.path)
			continue
		}
		b.setBackend(l, host, &p.Backend)
		b.paths[host] = append(b.paths[host], l)
	}
}

func trailingSlashes(path string) int { return len(path) - len(strings.TrimRight(path, "/")) }

// addDefaults adds the locations for requests that match no path.
func (b *builder) addDefaults() {
	backend := b.in.Spec.DefaultBackend
	if b.compatible() && backend != nil && backend.Service == nil {
		b.warnf(ReasonInvalid, "the default backend is ignored, because it is not a Service")
		backend = nil
	}
	newDefault := func(host string) *location {
		l := &location{
			owner: b.conversion, name: "0", path: "/", pathType: networkingv1.PathTypePrefix,
			isDefault: true,
		}
		if b.compatible() {
			l.name = "default"
		}
		b.setBackend(l, host, backend)
		return l
	}

	for _, host := range b.hosts {
		hasRoot := slices.ContainsFunc(b.paths[host], func(l *location) bool {
			return l.path == "/" && !l.isExact()
		})
		if host != "" && (b.compatible() && !hasRoot || !b.compatible() && backend != nil) {
			b.defaults[host] = newDefault(host)
		}
	}
	isBase := b.compatible() && b.in.UID == baseUID
	if isBase || backend != nil && (!b.compatible() || len(b.in.Spec.Rules) == 0) {
		b.catchAll = newDefault("")
	}
}

// setBackend sets what happens to a location's requests. backend is nil for those that no rule matches.
func (b *builder) setBackend(l *location, host string, backend *networkingv1.IngressBackend) {
	if backend != nil && backend.Service != nil {
		l.service = backend.Service.Name
	}
	if !b.compatible() {
		if b.annotations.Refusals == nil {
			l.action = b.plainAction(l.path, backend)
		}
		return
	}

	target := nginx.Location{
		Host: host, Path: l.path, Service: l.service, Status: http.StatusServiceUnavailable,
	}
	target.CatchAll = l.isDefault && host == ""
	if b.annotations.IsRegex(l.path) {
		regex, err := pathRegex(l.path)
		if target.Regex = regex; err != nil {
			b.annotations.Refusals = append(b.annotations.Refusals, fmt.Sprintf("path %q: %v", l.path, err))
			return
		}
	}

	switch {
	case backend != nil:
		port := backend.Service.Port
		target.Port = cmp.Or(port.Name, strconv.Itoa(int(port.Number)))
		if target.Backend = b.resolve(l.service, target.Port); target.Backend == nil {
			// A refusal must not wait for the Service.
			assumed := target
			assumed.Backend = translate.Options{"kubernetes": b.in.Namespace + "/" + l.service}
			if l.route = b.annotations.Route(assumed); b.config.Incomplete {
				return
			}
		}
	case b.config.DefaultBackendService != "":
		target.Backend, target.Plain = b.resolveDefault(), true
	default:
		target.Status = http.StatusNotFound
	}
	l.route = b.annotations.Route(target)
}

// resolve returns the entry of backends for a port of a Service, or nil.
func (b *builder) resolve(name, port string) translate.Options {
	service, ok := b.lookup("Service", b.in.Namespace, name).(*corev1.Service)
	if !ok {
		b.warnf(ReasonNotFound, "the Service %s does not exist, so its paths respond with 503", name)
		return nil
	}
	i := slices.IndexFunc(service.Spec.Ports, func(p corev1.ServicePort) bool {
		return cmp.Or(p.Protocol, corev1.ProtocolTCP) == corev1.ProtocolTCP &&
			(strconv.Itoa(int(p.Port)) == port || p.TargetPort.String() == port || p.Name == port)
	})
	if service.Spec.Type == corev1.ServiceTypeExternalName {
		return b.resolveExternal(service, i, port)
	}
	if i < 0 {
		b.warnf(ReasonInvalid, "the Service %s has no port %s, so its paths respond with 503", name, port)
		return nil
	}
	return nginx.Backend(service, service.Spec.Ports[i])
}

// resolveExternal resolves an ExternalName Service, which need not list the port. i is the port's
// index, or -1.
func (b *builder) resolveExternal(service *corev1.Service, i int, port string) translate.Options {
	if i >= 0 {
		p := service.Spec.Ports[i]
		if port = strconv.Itoa(int(p.Port)); p.TargetPort.Type == intstr.Int && p.TargetPort.IntVal != 0 {
			port = p.TargetPort.String()
		}
	}
	host := service.Spec.ExternalName
	backend := translate.Options{"host": host, "port": port}

	err := cmp.Or(nginx.CheckDestination(host, port),
		translate.CheckIngressActions("", []translate.IngressAction{{Options: backend}}))
	if !b.config.ExternalNames { // it could name a Service in another namespace (CVE-2021-25740)
		err = errors.New("the type ExternalName requires the chart value ingress.externalNames")
	}
	if err != nil {
		refusal := fmt.Sprintf("Service %s: %v", service.Name, err)
		b.annotations.Refusals = append(b.annotations.Refusals, refusal)
		return nil
	}
	return backend
}

// resolveDefault returns the backend for requests that no Ingress serves, or nil.
func (b *builder) resolveDefault() translate.Options {
	namespace, name, _ := strings.Cut(b.config.DefaultBackendService, "/")
	service, ok := b.lookup("Service", namespace, name).(*corev1.Service)
	if !ok || len(service.Spec.Ports) == 0 {
		b.warnf(ReasonNotFound, "the Service %s of ingress.defaultBackendService does not exist, "+
			"or has no port",
			b.config.DefaultBackendService)
		return nil
	}
	return nginx.Backend(service, service.Spec.Ports[0])
}

// plainAction returns the action of a path without compatibility. An unusable backend gives 500.
func (b *builder) plainAction(path string, backend *networkingv1.IngressBackend) translate.IngressAction {
	port, err := b.port(backend)
	if err != nil {
		b.warnf(ReasonInvalid, "path %q responds with 500: %v", path, err)
		return respond(http.StatusInternalServerError)
	}
	return translate.IngressAction{
		Service: &gatewayv1.BackendObjectReference{Name: gatewayv1.ObjectName(backend.Service.Name),
			Port: &port},
	}
}

func respond(status int) translate.IngressAction {
	return translate.IngressAction{
		Options: translate.Options{"respond": translate.Options{"status": status}},
	}
}

// port returns the number of a backend's Service port.
func (b *builder) port(backend *networkingv1.IngressBackend) (int32, error) {
	ref := backend.Service
	if ref == nil {
		resource := ptr.Deref(backend.Resource, corev1.TypedLocalObjectReference{})
		return 0, fmt.Errorf("resource backends are not supported: replace %s %s with a Service", resource.Kind, resource.Name)
	}
	if ref.Port.Name == "" {
		return ref.Port.Number, nil
	}
	name := types.NamespacedName{Namespace: b.in.Namespace, Name: ref.Name}
	service, ok := b.lookup("Service", name.Namespace, name.Name).(*corev1.Service)
	if !ok {
		return 0, fmt.Errorf("the Service %s does not exist", name)
	}
	for _, p := range service.Spec.Ports {
		if p.Name == ref.Port.Name {
			return p.Port, nil
		}
	}
	return 0, fmt.Errorf("the Service %s has no port named %s", name, ref.Port.Name)
}
