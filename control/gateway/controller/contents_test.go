package controller

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pyserve/pyserve/control/gateway/ingress"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// readerOf returns a reader for an API server that has the given objects.
func readerOf(objects caches) reader {
	return func(_ context.Context, key client.ObjectKey, into client.Object, _ ...client.GetOption) error {
		found := objects.lookup(kindOf(into), key.Namespace, key.Name)
		if found == nil {
			return apierrors.NewNotFound(schema.GroupResource{}, key.Name)
		}
		reflect.ValueOf(into).Elem().Set(reflect.ValueOf(found.DeepCopyObject()).Elem())
		return nil
	}
}

// secretCluster has an Ingress with the Secret tls, whose content is only on the API server.
type secretCluster struct {
	t              testing.TB
	cached, stored caches
	translator     *translator
	version        int
	outage         error

	mu    sync.Mutex
	reads []string
}

const tlsIngress = `{kind: Ingress, metadata: {name: web, uid: in, generation: 1}, spec: {ingressClassName: pyserve,
	tls: [{hosts: [web.example], secretName: tls}], rules: [{host: web.example, http: {paths: [{path: /, pathType: Prefix,
	backend: {service: {name: web, port: {number: 80}}}}]}}]}}`

func newSecretCluster(t testing.TB) *secretCluster {
	c := &secretCluster{t: t, stored: cachesWith(t), cached: cachesWith(t, ourClass, tlsIngress,
		`{kind: Gateway, metadata: {name: gw, uid: gw}, spec: {gatewayClassName: pyserve, listeners: [
			{name: https, port: 443, protocol: HTTPS, tls: {options: {pyserve.io/ingress-certificates: "true"}}}]}}`,
		`{kind: IngressClass, metadata: {name: pyserve}, spec: {controller: pyserve.io/gateway,
			parameters: {apiGroup: gateway.networking.k8s.io, kind: Gateway, namespace: ns, name: gw}}}`)}
	c.translator = translatorOf(t, c.cached, c.read)
	return c
}

func (c *secretCluster) read(ctx context.Context, key client.ObjectKey, into client.Object, _ ...client.GetOption) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reads = append(c.reads, key.Name)
	if c.outage != nil {
		return c.outage
	}
	return readerOf(c.stored)(ctx, key, into)
}

// putSecret stores a Secret with a new certificate, and returns the certificate.
func (c *secretCluster) putSecret(name string) string { return c.putSecretFor(name, "web.example") }

func (c *secretCluster) putSecretFor(name, host string) string {
	c.version++
	pair := certtest.New(c.t).Issue(c.t, host)
	meta := metav1.ObjectMeta{Namespace: "ns", Name: name, ResourceVersion: fmt.Sprint(c.version)}
	secret := &corev1.Secret{ObjectMeta: meta, Data: map[string][]byte{"tls.crt": pair.ChainPEM, "tls.key": pair.KeyPEM}}
	if err := errors.Join(c.stored["Secret"].Add(secret), c.cached["Secret"].Add(&corev1.Secret{ObjectMeta: meta})); err != nil {
		c.t.Fatal(err)
	}
	return string(pair.ChainPEM)
}

// expect translates, and checks the served certificate and the objects that were read.
func (c *secretCluster) expect(certificate string, reads ...string) *snapshot {
	c.t.Helper()
	c.reads = nil
	s, err := c.translator.translate(c.t.Context())
	if s == nil || !errors.Is(err, c.outage) {
		c.t.Fatalf("got the snapshot %v and the error %v, want a snapshot and the error %v", s, err, c.outage)
	}
	if got := string(s.targets["gw"].Resources.Certificates["default"].GetChainPem()); got != certificate {
		c.t.Errorf("certificate = %q, want %q", got, certificate)
	}
	if !slices.Equal(c.reads, reads) {
		c.t.Errorf("reads = %q, want %q", c.reads, reads)
	}
	return s
}

func TestOnlyUsedSecretsAreLoaded(t *testing.T) {
	c := newSecretCluster(t)
	c.putSecret("unused")
	s := c.expect("")
	for r, want := range map[reference]bool{
		{"Secret", "ns", "tls"}: true, {"Service", "ns", "web"}: true,
		{"Secret", "ns", "unused"}: false, {"Service", "ns", "unused"}: false,
	} {
		if got := s.uses(r); got != want {
			t.Errorf("uses(%v) = %v, want %v", r, got, want)
		}
	}

	created := c.putSecret("tls")
	c.expect(created, "tls")
	c.expect(created)
	c.expect(c.putSecret("tls"), "tls")

	if err := c.cached["Ingress"].Delete(parse(t, tlsIngress)); err != nil {
		t.Fatal(err)
	}
	c.expect("")
	if loaded := c.translator.contents.loaded; len(loaded) > 0 {
		t.Errorf("%d unused objects are still loaded", len(loaded))
	}
}

func TestUnreadableSecretIsNotMissing(t *testing.T) {
	c := newSecretCluster(t)
	first := c.putSecret("tls")
	c.outage = errors.New("connection refused")
	if s, err := c.translator.translate(t.Context()); s != nil || !errors.Is(err, c.outage) {
		t.Fatalf("got the snapshot %v and the error %v, want only the API server's error", s, err)
	}
	c.outage = nil
	c.expect(first, "tls")

	renewed := c.putSecret("tls")
	c.outage = errors.New("connection refused")
	c.expect(first, "tls")
	c.outage = nil
	c.expect(renewed, "tls")
}

func TestUnreadableNewSecretDoesNotDelayOtherChanges(t *testing.T) {
	for _, failure := range []error{
		apierrors.NewForbidden(schema.GroupResource{}, "tls", errors.New("denied")),
		apierrors.NewInternalError(errors.New("cannot decrypt")),
	} {
		c := newSecretCluster(t)
		c.expect("")
		created := c.putSecret("tls")
		c.outage = failure
		leader := translatorOf(t, c.cached, c.read)
		for range maxReadFailures {
			c.translator.translate(t.Context())
			if s, _ := leader.translate(t.Context()); s != nil {
				t.Fatalf("%v: a new leader treats the Secret as missing", failure)
			}
		}
		c.expect("", "tls")

		c.outage = nil
		c.expect(created, "tls")
		c.putSecret("tls")
		c.outage = failure
		for range maxReadFailures + 1 {
			c.expect(created, "tls")
		}
	}
}

func TestUnreadableNginxSettingsAreMissing(t *testing.T) {
	c := newSecretCluster(t)
	put(t, c.cached, `{kind: ConfigMap, metadata: {name: nginx}}`)
	c.translator.ingresses.Config = ingress.Config{Compatibility: ingress.Nginx, NginxConfig: "ns/nginx"}
	c.outage = apierrors.NewForbidden(schema.GroupResource{}, "nginx", errors.New("denied"))

	s, err := c.translator.translate(t.Context())
	if s == nil || !errors.Is(err, c.outage) {
		t.Fatalf("got the snapshot %v and the error %v, want both", s, err)
	}
	if settings, used := s.references[reference{"ConfigMap", "ns", "nginx"}]; !used || settings != nil {
		t.Errorf("settings = %v, used = %v, want a missing object", settings, used)
	}
}

func TestSecretDeletedBeforeItIsReadIsMissing(t *testing.T) {
	c := newSecretCluster(t)
	c.putSecret("tls")
	c.stored = cachesWith(t)
	c.expect("", "tls")
	c.expect(c.putSecret("tls"), "tls")
}

func TestSecretOfANewIngressIsReadBeforeTheOthersAreConverted(t *testing.T) {
	c := newSecretCluster(t)
	for i := range 20 {
		put(t, c.cached, strings.NewReplacer("name: web, uid: in", fmt.Sprintf("name: a%d, uid: a%[1]d", i),
			"tls}", "other}", "web.example", fmt.Sprintf("a%d.example", i)).Replace(tlsIngress))
	}
	if err := c.cached["Ingress"].Delete(parse(t, tlsIngress)); err != nil {
		t.Fatal(err)
	}
	c.expect("")

	put(t, c.cached, tlsIngress)
	certificate := c.putSecret("tls")
	c.translator.contents.read = func(ctx context.Context, key client.ObjectKey, into client.Object,
		_ ...client.GetOption,
	) error {
		if _, visited := c.translator.references[reference{"Secret", "ns", "other"}]; visited {
			t.Error("the unchanged Ingresses were converted before the Secret was read")
		}
		return c.read(ctx, key, into)
	}
	c.expect(certificate, "tls")
}

func TestChangeThatASnapshotHasSeenIsNotTranslatedAgain(t *testing.T) {
	c := newSecretCluster(t)
	secret := reference{"Secret", "ns", "tls"}
	check := func(s *snapshot, after string, want bool) {
		t.Helper()
		if got := c.translator.isOutdated(s, secret); got != want {
			t.Errorf("after %s: isOutdated = %v, want %v", after, got, want)
		}
	}

	s := c.expect("")
	created := c.putSecret("tls")
	check(s, "the creation", true)

	s = c.expect(created, "tls")
	check(s, "a late event", false)
	c.putSecret("tls")
	check(s, "a renewal", true)

	if err := c.cached["Secret"].Delete(c.cached.lookup("Secret", "ns", "tls")); err != nil {
		t.Fatal(err)
	}
	check(s, "the deletion", true)
}

func TestStatusUpdateIsNotTranslatedAgain(t *testing.T) {
	c := newSecretCluster(t)
	before := c.expect("").ingresses[0].Ingress
	put(t, c.cached, tlsIngress)
	if after := c.expect("").ingresses[0].Ingress; after != before {
		t.Error("the new version of the Ingress was converted")
	}

	annotated := put(t, c.cached, tlsIngress)
	annotated.SetAnnotations(map[string]string{"a": "b"})
	if after := c.expect("").ingresses[0].Ingress; after != annotated {
		t.Error("the annotated Ingress was not converted")
	}
}

func TestMetadataIsListedInTrimmedPages(t *testing.T) {
	list := inTrimmedPages(func(_ context.Context, o metav1.ListOptions) (runtime.Object, error) {
		if o.Limit == 0 || o.ResourceVersion != "" {
			t.Errorf("the API server would send all objects at once for %+v", o)
		}
		meta := metav1.ObjectMeta{Annotations: map[string]string{corev1.LastAppliedConfigAnnotation: "content"}}
		return &metav1.PartialObjectMetadataList{Items: []metav1.PartialObjectMetadata{{ObjectMeta: meta}}}, nil
	})
	page, err := list(t.Context(), metav1.ListOptions{ResourceVersion: "7"})
	if err != nil {
		t.Fatal(err)
	}
	if got := page.(*metav1.PartialObjectMetadataList).Items[0].Annotations; got != nil {
		t.Errorf("annotations = %v, want none", got)
	}
}
