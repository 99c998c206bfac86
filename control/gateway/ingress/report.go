package ingress

import (
	"fmt"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/translate"
)

// Reasons of warnings.
const (
	ReasonUnsupportedAnnotations = "UnsupportedAnnotations" // the Ingress is refused
	ReasonDiffers                = "Differs"                // from ingress-nginx
	ReasonIgnored                = "Ignored"
	ReasonConflict               = "Conflict"
	ReasonInvalid                = "Invalid"
	ReasonNotFound               = "NotFound"
	ReasonNoGateway              = "NoGateway"
)

// Warning is the content of an Event about an Ingress.
type Warning struct{ Reason, Message string }

// Report is the outcome for one Ingress that PyServe serves.
type Report struct {
	Ingress *networkingv1.Ingress
	// Gateway serves the Ingress. It is empty if the class names no Gateway.
	Gateway types.NamespacedName

	class     string
	foreign   bool // the class belongs to another controller
	publishes bool // PyServe writes the status
	converted *conversion
	warnings  []Warning
}

func (r *Report) warnf(reason, format string, args ...any) {
	r.warnings = append(r.warnings, Warning{reason, fmt.Sprintf(format, args...)})
}

// Warnings returns the reasons why the Ingress, or a part of it, is not served. result is the
// translation of the converted objects.
func (r Report) Warnings(result *translate.Result) []Warning {
	if r.Gateway.Name == "" {
		return []Warning{{ReasonNoGateway,
			"the IngressClass has no Gateway: set its parameters to the Gateway's " +
				"apiGroup, kind, namespace and name"}}
	}
	r.warnings = slices.Clone(r.warnings)
	serves := func(g *translate.Gateway) bool { return g.Accepted && nameOf(g.Object) == r.Gateway }
	if !slices.ContainsFunc(result.Gateways, serves) {
		r.warnf(ReasonNoGateway, "the Gateway %s of the IngressClass does not exist or is "+
			"not accepted", r.Gateway)
	}
	for _, problem := range result.IngressProblems[nameOf(r.Ingress)] {
		r.warnf(ReasonInvalid, "%s", problem)
	}
	return r.warnings
}

// IsRefused reports whether a part of the Ingress is not served, because that could expose it.
func (r Report) IsRefused() bool {
	return slices.ContainsFunc(r.warnings, func(w Warning) bool {
		return w.Reason == ReasonUnsupportedAnnotations
	})
}

// StatusUpdate returns a copy of the Ingress whose status has the Gateway's addresses, or nil if
// the status must stay. A refused Ingress keeps its status, because other tools would publish a new
// address, or withdraw the old one.
func (r Report) StatusUpdate(addresses []gatewayv1.GatewayStatusAddress) *networkingv1.Ingress {
	if r.IsRefused() || !r.publishes {
		return nil
	}

	var points []networkingv1.IngressLoadBalancerIngress
	for _, a := range addresses {
		switch ptr.Deref(a.Type, gatewayv1.IPAddressType) {
		case gatewayv1.IPAddressType:
			points = append(points, networkingv1.IngressLoadBalancerIngress{IP: a.Value})
		case gatewayv1.HostnameAddressType:
			points = append(points, networkingv1.IngressLoadBalancerIngress{Hostname: a.Value})
		}
	}
	if slices.EqualFunc(points, r.Ingress.Status.LoadBalancer.Ingress, isSamePoint) {
		return nil
	}
	updated := r.Ingress.DeepCopy()
	updated.Status.LoadBalancer.Ingress = points
	return updated
}

func isSamePoint(a, b networkingv1.IngressLoadBalancerIngress) bool {
	return a.IP == b.IP && a.Hostname == b.Hostname && len(a.Ports)+len(b.Ports) == 0
}
