package ingress

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/pyserve/pyserve/control/gateway/translate"
)

// classAnnotation preceded spec.ingressClassName.
const classAnnotation = "kubernetes.io/ingress.class"

// Config has the keys under "ingress" in the chart's values.yaml, which documents them. The zero
// value serves only PyServe's classes, without annotations.
type Config struct {
	Compatibility            string   `json:"compatibility,omitempty"`
	Classes                  []string `json:"classes,omitempty"`
	PublishStatus            bool     `json:"publishStatus,omitempty"`
	NginxConfig              string   `json:"nginxConfig,omitempty"`
	ExternalNames            bool     `json:"externalNames,omitempty"`
	SSLPassthrough           bool     `json:"sslPassthrough,omitempty"`
	DefaultSSLCertificate    string   `json:"defaultSSLCertificate,omitempty"`
	DefaultBackendService    string   `json:"defaultBackendService,omitempty"`
	WatchIngressWithoutClass bool     `json:"watchIngressWithoutClass,omitempty"`

	// Gateway serves Classes, and its namespace has the copy of NginxConfig.
	Gateway types.NamespacedName `json:"-"`
	// Incomplete is as in package nginx.
	Incomplete bool `json:"-"`
}

// Nginx is the Compatibility with ingress-nginx.
const Nginx = "nginx"

// ParseConfig parses and validates the values of the chart that is installed in a namespace.
func ParseConfig(text, namespace string) (*Config, error) {
	c := &Config{Gateway: types.NamespacedName{Namespace: namespace, Name: "ingress"}}
	if err := yaml.UnmarshalStrict([]byte(text), c); err != nil {
		return nil, err
	}
	return c, c.Validate()
}

// Validate returns an error if the values are invalid, or contradict each other.
func (c *Config) Validate() error {
	names := map[string]string{
		"defaultSSLCertificate": c.DefaultSSLCertificate, "defaultBackendService": c.DefaultBackendService,
	}
	if c.hasNginxConfig() {
		names["nginxConfig"] = c.NginxConfig
	}
	for key, value := range names {
		if parts := strings.Split(value, "/"); value != "" &&
			(len(parts) != 2 || slices.Contains(parts, "")) {
			return fmt.Errorf("%s must be NAMESPACE/NAME, not %q", key, value)
		}
	}

	foreign := len(c.Classes) > 0 || c.WatchIngressWithoutClass
	switch {
	case !slices.Contains([]string{"", "none", Nginx}, c.Compatibility):
		return fmt.Errorf("compatibility must be none or nginx, not %q", c.Compatibility)
	case foreign && (c.Compatibility != Nginx || c.NginxConfig == ""):
		return errors.New("classes and watchIngressWithoutClass require compatibility and nginxConfig")
	}
	return nil
}

func (c *Config) hasNginxConfig() bool { return c.NginxConfig != "" && c.NginxConfig != "none" }

// ClassOf returns the class that an Ingress names, or "".
func ClassOf(in *networkingv1.Ingress) string {
	return cmp.Or(ptr.Deref(in.Spec.IngressClassName, ""), in.Annotations[classAnnotation])
}

// ownClasses returns the Gateways of PyServe's classes, and the cluster's default class.
func ownClasses(
	classes []*networkingv1.IngressClass,
) (gateways map[string]types.NamespacedName, defaultClass string) {
	gateways = make(map[string]types.NamespacedName)
	var defaults []*networkingv1.IngressClass
	for _, class := range classes {
		if class.Annotations[networkingv1.AnnotationIsDefaultIngressClass] == "true" {
			defaults = append(defaults, class)
		}
		if class.Spec.Controller == translate.ControllerName {
			gateways[class.Name] = gatewayOf(class.Spec.Parameters)
		}
	}
	if len(defaults) > 0 { // the API server also selects the newest
		defaultClass = slices.MinFunc(defaults, func(a, b *networkingv1.IngressClass) int {
			return cmp.Or(b.CreationTimestamp.Compare(a.CreationTimestamp.Time),
				cmp.Compare(a.Name, b.Name))
		}).Name
	}
	return gateways, defaultClass
}

// selectIngresses returns an empty report for each Ingress that is to be served, oldest first.
func (c *Config) selectIngresses(
	classes []*networkingv1.IngressClass, ingresses []*networkingv1.Ingress,
) []Report {
	gateways, defaultClass := ownClasses(classes)
	reports := make([]Report, 0, len(ingresses))
	for _, in := range ingresses {
		class := ClassOf(in)
		if gateway, ok := gateways[cmp.Or(class, defaultClass)]; ok {
			reports = append(reports, Report{Ingress: in, Gateway: gateway, publishes: true})
		} else if slices.Contains(c.Classes, class) || class == "" && c.WatchIngressWithoutClass {
			reports = append(reports, Report{
				Ingress: in, Gateway: c.Gateway, class: class, foreign: true, publishes: c.PublishStatus,
			})
		}
	}

	slices.SortFunc(reports, func(x, y Report) int {
		a, b := x.Ingress, y.Ingress
		if order := a.CreationTimestamp.Compare(b.CreationTimestamp.Time); order != 0 {
			return order
		}
		if c.Compatibility == Nginx { // within one second, ingress-nginx prefers the last name
			a, b = b, a
		}
		if a.Namespace != b.Namespace {
			return cmp.Compare(a.Namespace+"/", b.Namespace+"/")
		}
		return cmp.Compare(a.Name, b.Name)
	})
	return reports
}

func gatewayOf(p *networkingv1.IngressClassParametersReference) types.NamespacedName {
	if p == nil || ptr.Deref(p.APIGroup, "") != gatewayv1.GroupName || p.Kind != "Gateway" ||
		p.Namespace == nil {
		return types.NamespacedName{}
	}
	return types.NamespacedName{Namespace: *p.Namespace, Name: p.Name}
}
