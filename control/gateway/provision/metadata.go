package provision

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/translate"
)

// Label is on every provisioned object and selects a Gateway's pods. Its value is the result of Name. The standard
// gateway-name label is no selector, since a Gateway that changes its class has two sets of pods for a while.
const Label = "pyserve.io/gateway"

// reservedAnnotations are key prefixes that are not copied to pods and Deployments. They would weaken the pod's
// confinement, or conflict with what the Deployment controller writes.
var reservedAnnotations = []string{
	"container.apparmor.security.beta.kubernetes.io/",
	"container.seccomp.security.alpha.kubernetes.io/",
	"seccomp.security.alpha.kubernetes.io/",
	"deployment.kubernetes.io/",
	proxiesAnnotation,
}

// proxiesAnnotation on a Deployment holds the last valid [Parameters.Proxies]. Without it, a typo in the parameters would
// turn off the PROXY protocol, and with it all traffic.
const proxiesAnnotation = "pyserve.io/proxies"

// LastProxies returns the proxies that a Deployment was provisioned with. A corrupt annotation trusts none.
func LastProxies(deployment metav1.Object) (p translate.Proxies) {
	if json.Unmarshal([]byte(deployment.GetAnnotations()[proxiesAnnotation]), &p) != nil || p.Validate() != nil {
		return translate.Proxies{}
	}
	return p
}

func deploymentAnnotations(in Input) map[string]string {
	all := annotations(in.Gateway, nil, false)
	text, _ := json.Marshal(in.Parameters.Proxies()) // strings, numbers and a bool
	if string(text) != "{}" {
		all[proxiesAnnotation] = string(text)
	}
	return all
}

// Name returns the name of a Gateway's Deployment, Service and PodDisruptionBudget: GATEWAY-CLASS (GEP-1762), adjusted
// and given a hash if that is not a valid Service name.
func Name(gateway *gatewayv1.Gateway) string {
	name := gateway.Name + "-" + string(gateway.Spec.GatewayClassName)
	if len(validation.IsDNS1035Label(name)) == 0 {
		return name
	}
	prefix := strings.ReplaceAll(name, ".", "-")
	if prefix[0] < 'a' {
		prefix = "gw-" + prefix
	}
	return withHash(prefix, name)
}

// SecretName returns the name of the Secret with a Gateway's keys.
func SecretName(gateway *gatewayv1.Gateway) string { return Name(gateway) + "-keys" }

// withHash returns at most 63 characters: the start of prefix, and a hash of name.
func withHash(prefix, name string) string {
	sum := sha256.Sum256([]byte(name))
	return fmt.Sprintf("%s-%x", strings.TrimRight(prefix[:min(len(prefix), 52)], "-."), sum[:5])
}

func labelValue(name string) string {
	if len(name) <= validation.LabelValueMaxLength {
		return name
	}
	return withHash(name, name)
}

func selector(gateway *gatewayv1.Gateway) map[string]string {
	return map[string]string{Label: Name(gateway)}
}

// labels returns the Gateway's infrastructure labels, overridden by those from the parameters and
// then by the controller's. If the parameter is locked, the Gateway cannot add to it either.
func labels(gateway *gatewayv1.Gateway, fromParameters map[string]string, locked bool) map[string]string {
	all := map[string]string{"app.kubernetes.io/name": "pyserve", "app.kubernetes.io/managed-by": "pyserve-gateway"}
	if infrastructure := gateway.Spec.Infrastructure; infrastructure != nil && !locked {
		for key, value := range infrastructure.Labels {
			all[string(key)] = string(value)
		}
	}
	maps.Copy(all, fromParameters)
	all[Label] = Name(gateway)
	all[gatewayv1.GatewayNameLabelKey] = labelValue(gateway.Name)
	all[gatewayv1.GatewayClassNameLabelKey] = labelValue(string(gateway.Spec.GatewayClassName))
	return all
}

// annotations returns the Gateway's infrastructure annotations, overridden by those from the parameters. If the
// parameter is locked, the Gateway cannot add to it either.
func annotations(gateway *gatewayv1.Gateway, fromParameters map[string]string, locked bool) map[string]string {
	all := map[string]string{}
	if infrastructure := gateway.Spec.Infrastructure; infrastructure != nil && !locked {
		for key, value := range infrastructure.Annotations {
			all[string(key)] = string(value)
		}
	}
	maps.Copy(all, fromParameters)
	maps.DeleteFunc(all, func(key, _ string) bool {
		return slices.ContainsFunc(reservedAnnotations, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
	})
	return all
}

// objectMeta does not set blockOwnerDeletion, which would need the permission to update a Gateway's finalizers.
func objectMeta(gateway *gatewayv1.Gateway, name string, annotations map[string]string) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Name: name, Namespace: gateway.Namespace, Labels: labels(gateway, nil, false),
		Annotations: annotations,
		OwnerReferences: []metav1.OwnerReference{{
			APIVersion: gatewayv1.GroupVersion.String(), Kind: "Gateway", Name: gateway.Name, UID: gateway.UID,
			Controller: new(true),
		}},
	}
}
