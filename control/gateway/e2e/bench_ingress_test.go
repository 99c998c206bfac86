package e2e

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"fmt"
	"math/big"
	"net/http"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pyserve/pyserve/control/gateway/lab"
)

var (
	benchIngresses     = flag.Int("ingresses", 2000, "the number of Ingresses, 100 per namespace")
	benchCompatibility = flag.String("compatibility", "", "the chart's ingress.compatibility: none or nginx")
	benchAnnotated     = flag.Bool("annotated", false, "give the Ingresses annotations of ingress-nginx")
	benchOnlyTLS       = flag.Bool("only-tls", false, "create the Ingresses with their certificates")
)

// The group ingresses has these rows for each phase.
const (
	rowIngressChange  = "ms until a new backend is served, median and maximum"
	rowIngressNew     = "ms until a new Ingress is served, median and maximum"
	rowIngressNode    = "MB of a node, resident and anonymous"
	rowIngressLeader  = "MB of the leading controller, resident and anonymous"
	rowIngressRestart = "leader replaced: seconds until a change is served"
	rowIngressFresh   = "leader replaced: its MB after the same changes, resident and anonymous"
)

// phaseRow returns a row of the phase with or without certificates.
func phaseRow(secure bool, row string) benchRow {
	if secure {
		return benchRow("Ingresses with certificates: " + row)
	}
	return benchRow("Ingresses without TLS: " + row)
}

func ingressTable() (rows []benchRow) {
	for _, secure := range []bool{false, true} {
		for _, row := range []string{
			rowIngressChange, rowIngressNew, rowIngressNode, rowIngressLeader, rowIngressRestart, rowIngressFresh,
		} {
			rows = append(rows, phaseRow(secure, row))
		}
	}
	return rows
}

// An ingressBench measures many Ingresses, first without TLS and then with an RSA certificate each.
type ingressBench struct {
	*gatewayBench
	class   string
	tenants []string
	keys    keyPool
	secure  bool
	added   int // the number of timed new Ingresses
}

func (g *gatewayBench) ingresses(b *testing.B) {
	s := &ingressBench{gatewayBench: g, class: *benchGateway, tenants: benchTenants(*benchIngresses)}
	s.install(b)
	g.createTenants(b, *benchIngresses)
	for _, tenant := range s.tenants {
		g.Apply(b, tenant, "---\n{apiVersion: v1, kind: Secret, metadata: {name: users}, "+
			"stringData: {auth: 'ann:$apr1$abc$PZF73YJz5hJ9yyI.7OP.R.'}}")
	}
	g.AwaitRollout(b, g.namespace, g.deployment(b))

	phases := []bool{false, true}
	if *benchOnlyTLS {
		phases = phases[1:]
	}
	for _, s.secure = range phases {
		s.applyAll(b)
		changes, additions := s.timeChanges(b)
		g.recordDelays(b, s.row(rowIngressChange), changes)
		g.recordDelays(b, s.row(rowIngressNew), additions)
		g.recordMemory(b, s.row(rowIngressNode), g.Pods(b, g.namespace, g.nodes)...)
		if *benchGateway == "pyserve" {
			g.recordMemory(b, s.row(rowIngressLeader), g.Leader(b))
			s.replaceLeader(b)
		}
	}
}

func (s *ingressBench) row(name string) benchRow { return phaseRow(s.secure, name) }

func (s *ingressBench) install(b *testing.B) {
	if *benchGateway == "pyserve" {
		var args []string
		if *benchCompatibility != "" {
			args = []string{"--set", "ingress.compatibility=" + *benchCompatibility}
		}
		s.InstallChart(b, args...)
		s.namespace, s.nodes = lab.ReleaseNamespace, "gateway.networking.k8s.io/gateway-name=ingress"
		s.AwaitGateway(b, s.namespace, "ingress")
		return
	}

	controller := "traefik.io/ingress-controller"
	args := []string{"--providers.kubernetesIngress", "--entryPoints.https.http.tls"}
	if *benchAnnotated {
		const provider = "--providers.kubernetesIngressNGINX"
		controller, s.class = "k8s.io/ingress-nginx", "nginx"
		args = []string{provider + ".httpEntryPoint=http", provider + ".httpsEntryPoint=https"}
	}
	s.Apply(b, s.namespace, fmt.Sprintf("---\n{apiVersion: networking.k8s.io/v1, kind: IngressClass, "+
		"metadata: {name: %s}, spec: {controller: %s}}", s.class, controller))
	s.installTraefik(b, args...)
}

// A benchIngress is the Ingress with a number in a tenant's namespace.
type benchIngress struct {
	tenant string
	number int
}

func (in benchIngress) name() string { return fmt.Sprint(in.tenant, "-", in.number) }

func (in benchIngress) host() string { return in.name() + ".example" }

// benchAnnotations are used in turn. The last requires a password.
var benchAnnotations = []map[string]string{
	{"proxy-body-size": "8m"},
	{"proxy-connect-timeout": "10", "proxy-read-timeout": "120", "proxy-send-timeout": "120"},
	{"use-regex": "true", "rewrite-target": "/$2"},
	{"whitelist-source-range": "10.0.0.0/8,192.0.2.0/24"},
	{"auth-type": "basic", "auth-secret": "users"},
}

func (in benchIngress) annotations() map[string]string {
	if !*benchAnnotated {
		return nil
	}
	return benchAnnotations[in.number%len(benchAnnotations)]
}

func (s *ingressBench) object(in benchIngress, backend string) *networkingv1.Ingress {
	o := &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{Namespace: in.tenant, Name: in.name()}}
	for key, value := range in.annotations() {
		metav1.SetMetaDataAnnotation(&o.ObjectMeta, "nginx.ingress.kubernetes.io/"+key, value)
	}

	path := networkingv1.HTTPIngressPath{Path: "/", PathType: new(networkingv1.PathTypePrefix)}
	if in.annotations()["use-regex"] != "" {
		path.Path, path.PathType = "/(api/)?(.*)", new(networkingv1.PathTypeImplementationSpecific)
	}
	path.Backend.Service = &networkingv1.IngressServiceBackend{Name: backend, Port: networkingv1.ServiceBackendPort{Number: 80}}
	rule := networkingv1.IngressRule{Host: in.host()}
	rule.HTTP = &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{path}}
	o.Spec = networkingv1.IngressSpec{IngressClassName: &s.class, Rules: []networkingv1.IngressRule{rule}}
	if s.secure {
		o.Spec.TLS = []networkingv1.IngressTLS{{Hosts: []string{in.host()}, SecretName: in.name()}}
	}
	return o
}

// put creates or replaces objects.
func (s *ingressBench) put(b *testing.B, objects ...client.Object) {
	var group errgroup.Group
	group.SetLimit(4)
	for _, o := range objects {
		group.Go(func() error {
			if _, isSecret := o.(*corev1.Secret); !isSecret {
				if err := s.Client.Update(b.Context(), o); !apierrors.IsNotFound(err) {
					return err
				}
			}
			return s.Client.Create(b.Context(), o)
		})
	}
	if err := group.Wait(); err != nil {
		b.Fatal(err)
	}
}

// objects returns a new Ingress, after its Secret if it has one.
func (s *ingressBench) objects(b *testing.B, in benchIngress) (objects []client.Object) {
	if s.secure {
		objects = append(objects, s.keys.secret(b, in))
	}
	return append(objects, s.object(in, "blue"))
}

// applyAll applies the phase's Ingresses, and waits until each node serves all of them.
func (s *ingressBench) applyAll(b *testing.B) {
	var all []benchIngress
	var objects []client.Object
	for _, tenant := range s.tenants {
		for i := range routesPerTenant {
			all = append(all, benchIngress{tenant, i})
			objects = append(objects, s.objects(b, benchIngress{tenant, i})...)
		}
	}
	began := time.Now()
	s.put(b, objects...)

	prober := s.prober(b)
	for _, in := range all {
		want := http.StatusOK
		if in.annotations()["auth-type"] != "" {
			want = http.StatusUnauthorized
		}
		for _, address := range prober.addresses {
			lab.Eventually(b, in.host()+" is served", func() error {
				response, err := lab.Request{URL: prober.scheme + "://" + address, Host: in.host()}.Do()
				if err == nil && (response.Status != want || !hasCertificateFor(response, in.host())) {
					return fmt.Errorf("got status %d, want %d and the host's certificate", response.Status, want)
				}
				return err
			})
		}
	}
	b.Logf("applying and requesting %d Ingresses took %.0f s", len(all), time.Since(began).Seconds())
}

func (s *ingressBench) prober(b *testing.B) *nodeProber {
	p := s.gatewayBench.prober(b)
	p.pause = 20 * time.Millisecond // continuous handshakes would take a core from the gateway
	if s.secure {
		p.scheme = "https"
	}
	return p
}

// timeChanges times changes of a backend, and new Ingresses. It skips those that require a password.
func (s *ingressBench) timeChanges(b *testing.B) (changes, additions []time.Duration) {
	prober := s.prober(b)
	for i := range len(benchAnnotations) - 1 {
		for _, backend := range []string{"green", "blue"} {
			time.Sleep(benchPause)
			in := benchIngress{s.tenants[0], i}
			changes = append(changes, prober.timeChange(b, in.name(), backend, func() { s.put(b, s.object(in, backend)) }))

			time.Sleep(benchPause)
			additions = append(additions, s.timeAddition(b, prober, i))
		}
	}
	return changes, additions
}

// timeAddition times the creation of an Ingress with the given annotations.
func (s *ingressBench) timeAddition(b *testing.B, prober *nodeProber, annotations int) time.Duration {
	s.added++
	in := benchIngress{s.tenants[0], routesPerTenant*s.added + annotations}
	objects := s.objects(b, in)
	return prober.timeChange(b, in.name(), "blue", func() { s.put(b, objects...) })
}

// replaceLeader measures a leader that has started with the phase's objects.
func (s *ingressBench) replaceLeader(b *testing.B) {
	s.AwaitRollout(b, lab.ReleaseNamespace, "pyserve-gateway")
	leader := s.Leader(b)
	began := time.Now()
	if err := s.Client.Delete(b.Context(), &leader); err != nil {
		b.Fatal(err)
	}
	lab.Eventually(b, "another pod leads", func() error {
		if s.Leader(b).UID == leader.UID {
			return fmt.Errorf("%s still leads", leader.Name)
		}
		return nil
	})
	s.timeAddition(b, s.prober(b), 0)
	s.record(b, s.row(rowIngressRestart), "%.1f", time.Since(began).Seconds())

	s.timeChanges(b)
	s.recordMemory(b, s.row(rowIngressFresh), s.Leader(b))
}

// A keyPool derives a distinct RSA key from each pair of its primes, because generating thousands of
// keys would take minutes. The keys are not secure.
type keyPool struct {
	primes []*big.Int
	next   int // the index of the prime to pair with the last one
}

func (p *keyPool) key(b *testing.B) *rsa.PrivateKey {
	for p.next >= len(p.primes)-1 {
		prime, err := rand.Prime(rand.Reader, 1024)
		if err != nil {
			b.Fatal(err)
		}
		p.primes, p.next = append(p.primes, prime), 0
	}
	x, y := p.primes[p.next], p.primes[len(p.primes)-1]
	p.next++

	const exponent = 65537
	one := big.NewInt(1)
	totient := new(big.Int).Mul(new(big.Int).Sub(x, one), new(big.Int).Sub(y, one))
	key := &rsa.PrivateKey{
		PublicKey: rsa.PublicKey{N: new(big.Int).Mul(x, y), E: exponent},
		D:         new(big.Int).ModInverse(big.NewInt(exponent), totient), Primes: []*big.Int{x, y},
	}
	if key.D == nil { // the exponent divides the totient
		return p.key(b)
	}
	key.Precompute()
	return key
}

// secret returns the Secret of an Ingress, with a self-signed certificate.
func (p *keyPool) secret(b *testing.B, in benchIngress) *corev1.Secret {
	key := p.key(b)
	template := &x509.Certificate{DNSNames: []string{in.host()}, NotBefore: time.Now(), NotAfter: time.Now().AddDate(0, 3, 0)}
	template.Subject.CommonName = in.host()
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		b.Fatal(err)
	}
	return &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Namespace: in.tenant, Name: in.name()}, Type: corev1.SecretTypeTLS,
		Data: map[string][]byte{
			corev1.TLSCertKey:       pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
			corev1.TLSPrivateKeyKey: pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}),
		},
	}
}
