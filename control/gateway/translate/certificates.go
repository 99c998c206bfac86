package translate

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/model"
)

// keyPair is the content of a TLS Secret.
type keyPair struct {
	certFile, keyFile string
	certPEM, keyPEM   []byte // as in the Secret
	chain, key        []byte // as nodes get them
	sum               chainSum
	err               error
}

func (p *keyPair) files() map[string][]byte {
	return map[string][]byte{p.certFile: p.certPEM, p.keyFile: p.keyPEM}
}

func (s *snapshot) keyPair(key objectKey) *keyPair {
	return memoize(s, key, func() *keyPair { return newKeyPair(key, get[*corev1.Secret](s, key)) })
}

// newKeyPair validates a Secret, which may be nil.
func newKeyPair(key objectKey, secret *corev1.Secret) *keyPair {
	dir := key.namespace + "/" + key.name + "/"
	pair := &keyPair{certFile: dir + corev1.TLSCertKey, keyFile: dir + corev1.TLSPrivateKeyKey}
	switch {
	case secret == nil:
		pair.err = fmt.Errorf("%s does not exist", key)
	case len(secret.Data[corev1.TLSCertKey]) == 0 || len(secret.Data[corev1.TLSPrivateKeyKey]) == 0:
		pair.err = fmt.Errorf("%s must have the keys tls.crt and tls.key", key)
	default:
		pair.certPEM, pair.keyPEM = secret.Data[corev1.TLSCertKey], secret.Data[corev1.TLSPrivateKeyKey]
		if err := pair.parse(); err != nil {
			pair.err = fmt.Errorf("%s is invalid: %w", key, err)
		}
	}
	return pair
}

func (p *keyPair) parse() error {
	ssl := mapping{"enabled": true, "cert_file": p.certFile, "key_file": p.keyFile}
	resources, problems := parseWith("ssl: "+flow(ssl), fileIn(p.files()))
	if err := firstError(problems, ""); err != nil {
		return err
	}

	c := resources.Certificates[model.CertificateName]
	p.chain, p.key = shareEqual(c.ChainPem, p.certPEM), shareEqual(c.KeyPem, p.keyPEM)
	p.sum = sha256.Sum256(p.chain)
	return nil
}

// shareEqual returns the same bytes as parsed. They use the memory of original if it contains them.
func shareEqual(parsed, original []byte) []byte {
	if i := bytes.Index(original, parsed); i >= 0 {
		return original[i : i+len(parsed)]
	}
	return parsed
}

// resolveKeyPair resolves a reference to a TLS Secret. invalid is the reason for any problem but a missing grant.
func (s *snapshot) resolveKeyPair(from Object, ref gatewayv1.SecretObjectReference, invalid string) (*keyPair, *problem) {
	key := referenceKey(from, "", ptr.Deref(ref.Group, ""), ptr.Deref(ref.Kind, kindSecret), ref.Namespace, ref.Name)
	if key.kind != kindSecret {
		return nil, problemf(invalid, "%s is not a Secret", key)
	}
	if p := s.checkGrant(from, key); p != nil {
		return nil, p
	}
	pair := s.keyPair(key)
	if pair.err != nil {
		return nil, problemf(invalid, "%s", pair.err)
	}
	return pair, nil
}

// caBundle holds the valid certificates of a list of references.
type caBundle struct {
	file       string // empty if no reference is valid
	pem        []byte
	unresolved *problem
}

// caBundle resolves references to CA certificates. invalidKind is the reason for an unsupported kind.
func (s *snapshot) caBundle(from Object, refs []gatewayv1.ObjectReference, invalidKind string) caBundle {
	const invalid = gatewayv1.ListenerReasonInvalidCACertificateRef
	var b caBundle
	for _, ref := range refs {
		key := referenceKey(from, "", ref.Group, ref.Kind, ref.Namespace, ref.Name)
		if key.kind != kindConfigMap && key.kind != kindSecret {
			b.unresolved = b.unresolved.join(problemf(invalidKind, "%s is neither a ConfigMap nor a Secret", key))
			continue
		}
		if p := s.checkGrant(from, key); p != nil {
			b.unresolved = b.unresolved.join(p)
			continue
		}
		var pem []byte
		switch o := get[Object](s, key).(type) {
		case *corev1.ConfigMap:
			pem = append([]byte(o.Data["ca.crt"]), o.BinaryData["ca.crt"]...)
		case *corev1.Secret:
			pem = o.Data["ca.crt"]
		}
		joined := slices.Concat(b.pem, pem, []byte("\n"))
		if len(pem) == 0 {
			b.unresolved = b.unresolved.join(problemf(invalid, "%s does not exist or has no key ca.crt", key))
		} else if err := cmp.Or(checkCA(pem), checkCA(joined)); err != nil {
			b.unresolved = b.unresolved.join(problemf(invalid, "%s is invalid: %s", key, err))
		} else {
			b.pem = joined
			b.file = fileName(joined) + ".crt"
		}
	}
	return b
}

func checkCA(pem []byte) error {
	return check("server: {reverse_proxy: [{ssl: true, port: 443, tls: {ca_file: ca.crt}}]}", "", map[string][]byte{"ca.crt": pem})
}

// backendTLS is a validated BackendTLSPolicy.
type backendTLS struct {
	caBundle
	options  mapping // the route's tls section
	rejected *problem
}

func (s *snapshot) backendTLS(policy *gatewayv1.BackendTLSPolicy) *backendTLS {
	return memoize(s, policy, func() *backendTLS {
		v := &policy.Spec.Validation
		var refs []gatewayv1.ObjectReference
		for _, ref := range v.CACertificateRefs {
			refs = append(refs, gatewayv1.ObjectReference{Group: ref.Group, Kind: ref.Kind, Name: ref.Name})
		}
		t := &backendTLS{
			caBundle: s.caBundle(policy, refs, string(gatewayv1.BackendTLSPolicyReasonInvalidKind)),
			options:  mapping{"server_name": v.Hostname},
		}
		var names []string
		for _, name := range v.SubjectAltNames {
			names = append(names, cmp.Or(string(name.Hostname), string(name.URI)))
		}
		if names != nil {
			t.options["subject_alt_names"] = names
		}
		if err := checkRoute(pairs(mapping{"ssl": true, "tls": t.options}), nil); err != nil {
			t.rejected = problemf(gatewayv1.PolicyReasonInvalid, "%s", err)
		}
		switch {
		case t.file != "":
			t.options["ca_file"] = t.file
		case refs != nil:
			t.rejected = problemf(gatewayv1.BackendTLSPolicyReasonNoValidCACertificate, "%s", t.unresolved.message)
		case ptr.Deref(v.WellKnownCACertificates, "") != gatewayv1.WellKnownCACertificatesSystem:
			t.rejected = problemf(gatewayv1.PolicyReasonInvalid, "wellKnownCACertificates must be System")
		}
		return t
	})
}

// policyFor returns the oldest BackendTLSPolicy that targets exactly the given section of a Service, or nil. The empty
// section is the whole Service.
func (s *snapshot) policyFor(namespace, service, section string) *gatewayv1.BackendTLSPolicy {
	for _, o := range s.list(objectKey{kindBackendTLSPolicy, namespace, service}) {
		policy := o.(*gatewayv1.BackendTLSPolicy)
		for _, t := range policy.Spec.TargetRefs {
			if t.Group == "" && t.Kind == kindService && string(t.Name) == service && string(ptr.Deref(t.SectionName, "")) == section {
				return policy
			}
		}
	}
	return nil
}

// checkTargets verifies that a policy applies to at least one of its targets.
func (s *snapshot) checkTargets(policy *gatewayv1.BackendTLSPolicy) (first *problem) {
	for _, t := range policy.Spec.TargetRefs {
		key, section := referenceKey(policy, "", t.Group, t.Kind, nil, t.Name), string(ptr.Deref(t.SectionName, ""))
		service := get[*corev1.Service](s, key)
		switch winner := s.policyFor(key.namespace, key.name, section); {
		case service == nil:
			first = cmp.Or(first, problemf(gatewayv1.PolicyReasonTargetNotFound, "%s is not an existing Service", key))
		case section != "" && !slices.ContainsFunc(service.Spec.Ports, func(p corev1.ServicePort) bool { return p.Name == section }):
			first = cmp.Or(first, problemf(gatewayv1.PolicyReasonTargetNotFound, "%s has no port named %s", key, section))
		case winner != policy:
			first = cmp.Or(first, problemf(gatewayv1.PolicyReasonConflicted, "%s takes precedence for %s", keyOf(winner), key))
		default:
			return nil
		}
	}
	return first
}
