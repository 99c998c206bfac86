package check

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/pyserve/pyserve/control/gateway/ingress"
)

// This file derives the chart's values from an installation of ingress-nginx.

// Values are values of the Helm chart.
type Values struct {
	Ingress struct {
		ingress.Config
		TLSOffloaded bool `json:"tlsOffloaded,omitempty"`
	} `json:"ingress"`
	Nodes struct {
		Service serviceValues `json:"service"`
	} `json:"nodes"`
}

type serviceValues struct {
	Type                     corev1.ServiceType `json:"type"`
	Annotations              map[string]string  `json:"annotations,omitempty"`
	LoadBalancerClass        *string            `json:"loadBalancerClass,omitempty"`
	LoadBalancerSourceRanges []string           `json:"loadBalancerSourceRanges,omitempty"`
}

// values returns the values with which PyServe serves the controller's Ingresses like it.
func (r *run) values(c *controller) *Values {
	config := ingress.Config{
		Compatibility: ingress.Nginx, NginxConfig: r.configMapName(c),
		SSLPassthrough:           c.isSet("enable-ssl-passthrough"),
		WatchIngressWithoutClass: c.isSet("watch-ingress-without-class"),
		DefaultSSLCertificate:    c.flags["default-ssl-certificate"],
		DefaultBackendService:    c.flags["default-backend-service"],
		ExternalNames: !c.isSet("disable-svc-external-name") &&
			slices.ContainsFunc(c.ingresses, r.usesExternalName),
	}
	config.Classes = slices.Sorted(slices.Values(c.classes))
	for _, in := range c.ingresses {
		class := ingress.ClassOf(in)
		if class == "" && r.objects.get == nil && !config.WatchIngressWithoutClass {
			r.notef("An Ingress without a class is assumed to get that of ingress-nginx when it " +
				"is applied.")
		} else if class != "" && class != "pyserve" && r.objects.get == nil &&
			!slices.Contains(c.classes, class) {
			r.notef("The class %s is assumed to be ingress-nginx's. If so, add it to "+
				"ingress.classes.", class)
		}
	}

	if namespace, name, ok := strings.Cut(config.DefaultSSLCertificate, "/"); ok &&
		r.objects.lookup("Secret", namespace, name) == nil && !r.objects.incomplete {
		r.notef("The Secret %s of --default-ssl-certificate does not exist, so both controllers use a "+
			"self-signed certificate.", config.DefaultSSLCertificate)
	}

	v := &Values{}
	v.Ingress.Config = config
	r.addService(v, c)
	return v
}

// configMapName returns the controller's ConfigMap as NAMESPACE/NAME, "none", or "" if it is unknown.
func (r *run) configMapName(c *controller) string {
	if name := cmp.Or(r.NginxConfig, c.flags["configmap"]); name != "" || c.podLabels != nil {
		return cmp.Or(name, "none")
	}
	if r.installed != nil && r.installed.NginxConfig != "" {
		return r.installed.NginxConfig
	}

	r.objects.lookup("ConfigMap", "ingress-nginx", "ingress-nginx-controller")
	for _, found := range all[*corev1.ConfigMap](r.objects) {
		if strings.HasSuffix(found.Name, "ingress-nginx-controller") {
			return nameOf(found)
		}
	}
	r.notef("The ConfigMap of ingress-nginx was not found, or may not be read, so its default " +
		"settings are assumed, and the values lack ingress.nginxConfig. It may have a global " +
		"login: name it with --nginx-config.")
	return ""
}

func (r *run) usesExternalName(in *networkingv1.Ingress) bool { return r.externalNameService(in) != "" }

// externalNameService returns the name of an Ingress's first ExternalName Service, or "".
func (r *run) externalNameService(in *networkingv1.Ingress) string {
	backends := []*networkingv1.IngressBackend{in.Spec.DefaultBackend}
	for _, rule := range in.Spec.Rules {
		if rule.HTTP != nil {
			for _, path := range rule.HTTP.Paths {
				backends = append(backends, &path.Backend)
			}
		}
	}
	for _, b := range backends {
		if b == nil || b.Service == nil {
			continue
		}
		service, ok := r.objects.lookup("Service", in.Namespace, b.Service.Name).(*corev1.Service)
		if ok && service.Spec.Type == corev1.ServiceTypeExternalName {
			return service.Name
		}
	}
	return ""
}

var (
	// internalAnnotation matches KEY=VALUE of the annotations that keep a load balancer off the internet.
	internalAnnotation = regexp.MustCompile(`(?i)(internal|private)[^=]*=(true|0\.0\.0\.0/0|subnet|enabled)|` +
		`=(internal|private|intranet|inner)$|disable-public-network=true`)
	// limitAnnotation matches those that also decide who can connect, and how.
	limitAnnotation = regexp.MustCompile(`(?i)^[^=]*(internal|private|scheme|source-ranges|prefix-lists|` +
		`security-group|allow|firewall|subnet|pool|proxy-?protocol|load-balancer-type|target-type)`)
	tlsAnnotation = regexp.MustCompile(`ssl|tls|cert|backend-protocol`)
	// toolAnnotation matches those that do not configure a load balancer.
	toolAnnotation = regexp.MustCompile(
		`^(kubectl\.kubernetes\.io|meta\.helm\.sh|argocd\.argoproj\.io)/|allocated-from`)
)

// services returns the Services through which clients reach the controller.
func (r *run) services(c *controller) (found []*corev1.Service) {
	for _, s := range all[*corev1.Service](r.objects) {
		selects := s.Namespace == c.namespace && len(s.Spec.Selector) > 0 &&
			labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(c.podLabels))
		named := (c.podLabels == nil || s.Namespace == c.namespace && len(s.Spec.Selector) == 0) &&
			(s.Labels["app.kubernetes.io/name"] == "ingress-nginx" ||
				strings.Contains(s.Name, "ingress-nginx-controller"))
		auxiliary := strings.HasSuffix(s.Name, "-admission") || strings.HasSuffix(s.Name, "-metrics") ||
			strings.HasSuffix(s.Name, "-defaultbackend")
		if (selects || named) && !auxiliary {
			found = append(found, s)
		}
	}
	return found
}

// limitsOf describes who can reach a Service. It returns nil for a public load balancer.
func limitsOf(s *corev1.Service) (limits []string) {
	if kind := cmp.Or(s.Spec.Type, corev1.ServiceTypeClusterIP); kind != corev1.ServiceTypeLoadBalancer {
		limits = append(limits, "has the type "+string(kind))
	}
	ranges := s.Spec.LoadBalancerSourceRanges
	for _, key := range slices.Sorted(maps.Keys(s.Annotations)) {
		if key == corev1.AnnotationLoadBalancerSourceRangesKey {
			ranges = append(slices.Clip(ranges), s.Annotations[key])
		} else if internalAnnotation.MatchString(key+"="+s.Annotations[key]) &&
			!toolAnnotation.MatchString(key) {
			limits = append(limits, "is internal ("+key+")")
		}
	}
	if ranges != nil {
		limits = append(limits, "admits only the source ranges "+strings.Join(ranges, ", "))
	}
	return limits
}

// addService sets the values for a Service that is no more public than the controller's.
func (r *run) addService(values *Values, c *controller) {
	v := &values.Nodes.Service
	services := r.services(c)
	if len(services) == 0 {
		r.notef("No Service of ingress-nginx was found. Before you change nodes.service.type, " +
			"check whether its load balancer is internal or has source ranges.")
		v.Type = corev1.ServiceTypeClusterIP
		return
	}
	for _, s := range services {
		if limits := limitsOf(s); limits != nil {
			r.notef("The Service %s %s.", nameOf(s), strings.Join(limits, ", and "))
		}
	}

	s := slices.MaxFunc(services, func(a, b *corev1.Service) int {
		return len(limitsOf(a)) - len(limitsOf(b))
	})
	if len(services) > 1 {
		r.notef("ingress-nginx has %d Services, and PyServe has one. The values follow %s.",
			len(services), nameOf(s))
	}
	*v = serviceValues{
		Type: cmp.Or(s.Spec.Type, corev1.ServiceTypeClusterIP), Annotations: map[string]string{},
		LoadBalancerClass:        s.Spec.LoadBalancerClass,
		LoadBalancerSourceRanges: s.Spec.LoadBalancerSourceRanges,
	}

	values.Ingress.TLSOffloaded = slices.ContainsFunc(s.Spec.Ports, isOffloaded)
	if values.Ingress.TLSOffloaded {
		r.notef("The load balancer of the Service %s terminates TLS.", nameOf(s))
	}

	var omitted []string
	for _, key := range slices.Sorted(maps.Keys(s.Annotations)) {
		switch pair := key + "=" + s.Annotations[key]; {
		case toolAnnotation.MatchString(key):
		case values.Ingress.TLSOffloaded && tlsAnnotation.MatchString(key):
			if v.Annotations[key] = s.Annotations[key]; strings.HasSuffix(key, "-ports") {
				v.Annotations[key] = "443" // PyServe's ports have other names
			}
		case !strings.HasPrefix(key, "external-dns.") &&
			(internalAnnotation.MatchString(pair) || limitAnnotation.MatchString(pair)):
			v.Annotations[key] = s.Annotations[key]
		default:
			omitted = append(omitted, key)
		}
	}
	if omitted != nil {
		r.notef("The values omit these annotations of the Service %s, since they may claim its "+
			"address or name. "+
			"Copy those that you need: %s.", nameOf(s), strings.Join(omitted, ", "))
	}
}

// isOffloaded reports whether a port for HTTPS leads to the controller's port for HTTP.
func isOffloaded(p corev1.ServicePort) bool {
	return p.Port == 443 && slices.Contains([]string{"http", "80"}, p.TargetPort.String())
}

// noteStreams lists the ports that ingress-nginx forwards without an Ingress.
func (r *run) noteStreams(c *controller) {
	for _, stream := range []struct{ flag, advice string }{
		{"tcp-services-configmap", "need an entry in the chart value ingress.tcpListeners, and a TCPRoute"},
		{"udp-services-configmap", "need another proxy, because PyServe does not forward UDP"},
	} {
		namespace, name, ok := strings.Cut(c.flags[stream.flag], "/")
		if !ok {
			continue
		}
		source, ok := r.objects.lookup("ConfigMap", namespace, name).(*corev1.ConfigMap)
		if !ok || len(source.Data) == 0 {
			continue
		}
		var ports []string
		for _, port := range slices.Sorted(maps.Keys(source.Data)) {
			ports = append(ports, fmt.Sprintf("%s (%s)", port, source.Data[port]))
		}
		r.notef("These ports of --%s %s: %s.", stream.flag, stream.advice, strings.Join(ports, ", "))
	}
}

// noteAddresses reports classes that are not all at one address today.
func (r *run) noteAddresses(controllers []*controller) {
	byClass := map[string][]string{}
	for _, c := range controllers {
		for _, in := range c.ingresses {
			class := ingress.ClassOf(in)
			for _, point := range in.Status.LoadBalancer.Ingress {
				if address := cmp.Or(point.IP, point.Hostname); class != "pyserve" &&
					!slices.Contains(byClass[class], address) {
					byClass[class] = append(byClass[class], address)
				}
			}
		}
	}

	var parts []string
	distinct := map[string]bool{}
	for _, class := range slices.Sorted(maps.Keys(byClass)) {
		addresses := strings.Join(slices.Sorted(slices.Values(byClass[class])), " and ")
		distinct[addresses] = true
		parts = append(parts, cmp.Or(class, "no class")+" at "+addresses)
	}
	if len(distinct) > 1 {
		r.notef("These classes have different addresses today: %s. PyServe serves all of "+
			"ingress.classes at one "+
			"address, so list only those that the same clients may reach.", strings.Join(parts, "; "))
	}
}
