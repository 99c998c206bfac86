package translate

import (
	"fmt"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

func TestIngressHostsWithOneCertificateShareConnections(t *testing.T) {
	o := decodeObjects(t, `
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: pyserve
  listeners:
    - {name: https, protocol: HTTPS, port: 443,
       tls: {certificateRefs: [{name: cert}], options: {pyserve.io/ingress-certificates: "true"}}}
    - {name: own, protocol: HTTPS, port: 443, hostname: own.example, tls: {certificateRefs: [{name: cert}]}}
---
{kind: Secret, metadata: {name: cert}, stringData: {tls.crt: $CERT, tls.key: $KEY}}`)
	fallback := certtest.Pair{ChainPEM: o.Secrets[0].Data["tls.crt"], KeyPEM: o.Secrets[0].Data["tls.key"]}
	shared := certtest.New(t).Issue(t, "*.shared.example")
	add := func(pair certtest.Pair, hosts ...string) {
		namespace := fmt.Sprint("team-", len(o.Secrets))
		o.Secrets = append(o.Secrets, &corev1.Secret{
			ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "tls"},
			Data:       map[string][]byte{"tls.crt": pair.ChainPEM, "tls.key": pair.KeyPEM},
		})
		o.IngressCertificates = append(o.IngressCertificates, IngressCertificate{
			Ingress: types.NamespacedName{Namespace: namespace, Name: "web"}, Gateway: nameOf(o.Gateways[0]),
			Secret: "tls", Hosts: hosts,
		})
	}
	for i := range 250 {
		add(shared, fmt.Sprint("h", i, ".shared.example"))
	}
	add(shared, "*.wild.example", "h0.shared.example")
	add(fallback, "default.example", "*.default.example", "a.default.example", "default.wild.example")

	g := new(Translator).Translate(o).Gateways[0]
	encode(t, g)
	selector := selectorOf(t, g.Resources)
	for _, c := range []struct {
		serverName, host string
		misdirected      bool
	}{
		{"h0.shared.example", "h249.shared.example", false},
		{"h0.shared.example", "a.wild.example", false},
		{"", "default.example", false},
		{"unknown.example", "a.default.example", false},
		{"", "h0.shared.example", true},
		{"a.wild.example", "default.wild.example", true},
		{"default.example", "own.example", true},
	} {
		if got := selector.IsMisdirected([]byte(c.serverName), []byte(c.host)); got != c.misdirected {
			t.Errorf("host %s with the server name %q: misdirected = %v, want %v", c.host, c.serverName, got, c.misdirected)
		}
	}
	scopes := g.Resources.Certificates["team-252/tls/tls.crt"].GetScopes()
	if len(scopes) != 1 || !slices.Equal(scopes[0].Hosts, []string{"default.wild.example"}) {
		t.Errorf("the copy of the default certificate has the scopes %v, want only the host below the wildcard", scopes)
	}
}

// selectorOf returns a node's certificate selector for port 443.
func selectorOf(t *testing.T, r *model.Resources) *certificates.Selector {
	var all []*certificates.Certificate
	for _, c := range r.Certificates {
		parsed, err := certificates.Parse(c.ChainPem, c.KeyPem)
		if err != nil {
			t.Fatal(err)
		}
		parsed.SetScopes(c.Scopes)
		all = append(all, parsed)
	}
	return certificates.NewStore().Selector(certificates.NewIndex(all), nil, certificates.Settings{Listener: "https-443"})
}
