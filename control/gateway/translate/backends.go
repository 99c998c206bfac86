package translate

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// backend resolves a reference to an entry of backends and a tls section. If the reference is invalid, it records the
// problem and returns nil.
func (b *ruleBuilder) backend(ref gatewayv1.BackendObjectReference) (backend, tls mapping) {
	key := referenceKey(b.object, "", ptr.Deref(ref.Group, ""), ptr.Deref(ref.Kind, kindService), ref.Namespace, ref.Name)
	port, p := b.servicePort(key, ptr.Deref(ref.Port, 0))
	if p == nil {
		tls, p = b.originateTLS(key, port.Name)
	}
	protocol := ptr.Deref(port.AppProtocol, "")
	ws, wss := protocol == "kubernetes.io/ws", protocol == "kubernetes.io/wss"
	if p == nil && (b.kind == kindGRPCRoute && (ws || wss) || b.kind == kindHTTPRoute && wss && tls == nil) {
		p = problemf(gatewayv1.RouteReasonUnsupportedProtocol, "%s has the appProtocol %s, which requires an HTTPRoute, "+
			"and for TLS a BackendTLSPolicy", key, protocol)
	}
	if p != nil {
		b.reportUnresolved(p)
		return nil, nil
	}
	backend = mapping{"kubernetes": key.namespace + "/" + key.name}
	if port.Name != "" { // a number would select the pod's port
		backend["port"] = port.Name
	}
	b.services = append(b.services, key.namespace+"/"+key.name+":"+port.Name)
	if tls != nil {
		backend["ssl"] = true
	}
	if b.kind == kindGRPCRoute || b.kind == kindHTTPRoute && (protocol == "kubernetes.io/h2c" || protocol == "grpc") {
		backend["http2"] = true
	}
	return backend, tls
}

func (c *compiler) servicePort(key objectKey, number int32) (none corev1.ServicePort, _ *problem) {
	if key.kind != kindService {
		return none, problemf(gatewayv1.RouteReasonInvalidKind, "%s is not a Service", key)
	}
	if p := c.checkGrant(c.object, key); p != nil {
		return none, p
	}
	service := get[*corev1.Service](c.snapshot, key)
	switch {
	case service == nil:
		return none, problemf(gatewayv1.RouteReasonBackendNotFound, "%s does not exist", key)
	case service.Spec.Type == corev1.ServiceTypeExternalName: // it could name a Service in another namespace (CVE-2021-25740)
		return none, problemf(gatewayv1.RouteReasonInvalidKind, "%s has the unsupported type ExternalName", key)
	}
	reason := gatewayv1.RouteReasonBackendNotFound
	for _, port := range service.Spec.Ports {
		if port.Port == number {
			if cmp.Or(port.Protocol, corev1.ProtocolTCP) == corev1.ProtocolTCP {
				return port, nil
			}
			reason = gatewayv1.RouteReasonUnsupportedProtocol
		}
	}
	return none, problemf(reason, "%s has no TCP port %d", key, number)
}

// originateTLS returns the tls section for a Service port, or nil if no BackendTLSPolicy applies.
func (b *ruleBuilder) originateTLS(service objectKey, port string) (mapping, *problem) {
	const invalid = "InvalidBackendTLS"
	if b.passthrough {
		return nil, nil
	}
	for _, o := range b.list(objectKey{kindBackendTLSPolicy, service.namespace, service.name}) {
		b.policies = append(b.policies, o.(*gatewayv1.BackendTLSPolicy))
	}
	policy := cmp.Or(b.policyFor(service.namespace, service.name, port), b.policyFor(service.namespace, service.name, ""))
	if policy == nil {
		return nil, nil
	}
	t := b.backendTLS(policy)
	switch {
	case t.rejected != nil:
		return nil, problemf(invalid, "%s is not accepted", keyOf(policy))
	case b.invalidClientCert:
		return nil, problemf(invalid, "%s requires TLS, and the Gateway's clientCertificateRef is invalid", service)
	case t.file != "":
		b.files[t.file] = t.pem
	}
	tls := maps.Clone(t.options)
	if pair := b.clientCertificate; pair != nil {
		tls["cert_file"], tls["key_file"] = pair.certFile, pair.keyFile
		maps.Copy(b.files, pair.files())
	}
	return tls, nil
}

// addBackends translates the backendRefs of an HTTP rule. An invalid reference keeps its share of the requests.
func (b *ruleBuilder) addBackends(refs []gatewayv1.HTTPBackendRef) (err error) {
	var parts []any
	usable := false
	for _, ref := range refs {
		part := mapping{"weight": ptr.Deref(ref.Weight, 1)}
		backend, tls := b.backend(ref.BackendObjectReference)
		switch {
		case ptr.Deref(ref.Weight, 1) == 0:
			continue
		case backend == nil:
			part["respond"] = b.errorResponse()
		case len(refs) == 1 && len(ref.Filters) == 0:
			b.options["backends"] = []any{backend}
			setIfAny(b.options, "tls", tls)
			return nil
		default:
			part["backends"], part["failover"], usable = []any{backend}, false, true
			setIfAny(part, "tls", tls)
			err = cmp.Or(err, b.addEdits(part, ref.Filters, true))
		}
		parts = append(parts, part)
	}
	if usable {
		b.options["split"] = parts
	} else {
		b.options["respond"] = b.errorResponse()
	}
	return err
}

// rejectConnections holds the keys of a TCP route that closes every connection, since its backend has no weight.
const rejectConnections = `, backends: [{host: 127.0.0.1, port: 1, weight: 0}], health_check: {type: none}`

// addStream translates the rule of a TLSRoute or TCPRoute.
func (c *compiler) addStream(rules []gatewayv1.TCPRouteRule) {
	b := c.newRule(0, nil)
	c.stream = rejectConnections
	if len(rules) != 1 { // earlier API versions allow more
		b.finish(errors.New("the route must have exactly one rule"))
		return
	}
	var backends []mapping
	var weights []int
	var tls mapping
	total, rejected := 0, 0
	for _, ref := range rules[0].BackendRefs {
		backend, own := b.backend(ref.BackendObjectReference)
		weight := int(ptr.Deref(ref.Weight, 1))
		total += weight
		i := slices.IndexFunc(backends, func(other mapping) bool { return other["kubernetes"] == backend["kubernetes"] })
		switch {
		case backend == nil || weight == 0:
			rejected += weight
			continue
		case own != nil && tls != nil && flow(own) != flow(tls):
			b.finish(errors.New("the backends have different BackendTLSPolicies"))
			return
		case i < 0:
			backends, weights = append(backends, backend), append(weights, weight)
		case maps.Equal(backends[i], backend):
			weights[i] += weight
		default:
			b.finish(errors.New("the backends are different ports of one Service"))
			return
		}
		if own != nil {
			tls = own
		}
	}
	if backends == nil {
		b.finish(nil)
		return
	}
	const maxWeight = 1000
	for i, backend := range backends {
		backend["weight"] = max(1, weights[i]*maxWeight/max(maxWeight, slices.Max(weights)))
	}
	b.options["backends"], b.options["health_check"] = backends, mapping{"type": "none"}
	if setIfAny(b.options, "tls", tls); rejected > 0 {
		b.options["reject_percent"] = 100 * float64(rejected) / float64(total)
	}
	err := check("server: {tcp: [{name: route, listen: 1"+pairs(b.options)+"}]}", "server.tcp[0]", b.files)
	if b.finish(err); err == nil {
		c.stream = pairs(b.options)
	}
}
