package controller

import (
	"fmt"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/pyserve/pyserve/control/gateway/ingress"
)

// BenchmarkChangeOneIngress translates 2,000 Ingresses with three paths and a certificate each.
func BenchmarkChangeOneIngress(b *testing.B) {
	for _, compatibility := range []string{"none", ingress.Nginx} {
		b.Run(compatibility, func(b *testing.B) {
			c := newSecretCluster(b)
			c.translator.ingresses.Config.Compatibility = compatibility
			put(b, c.cached, `{kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}`)
			var in *networkingv1.Ingress
			for i := range 2000 {
				name := fmt.Sprint("app-", i)
				in = parse(b, tlsIngress).(*networkingv1.Ingress)
				in.Name, in.UID = name, types.UID(name)
				in.Spec.TLS[0] = networkingv1.IngressTLS{Hosts: []string{name + ".example"}, SecretName: name}
				rule := &in.Spec.Rules[0]
				rule.Host = name + ".example"
				for _, path := range []string{"/api", "/static"} {
					rule.HTTP.Paths = append(rule.HTTP.Paths, rule.HTTP.Paths[0])
					rule.HTTP.Paths[len(rule.HTTP.Paths)-1].Path = path
				}
				c.putSecretFor(name, rule.Host)
				c.cached["Ingress"].Add(in)
			}

			change := func() {
				in = in.DeepCopy()
				in.Generation++
				in.Spec.Rules[0].HTTP.Paths[1].Path = fmt.Sprint("/v", in.Generation)
				c.cached["Ingress"].Add(in)
				if _, err := c.translator.translate(b.Context()); err != nil {
					b.Fatal(err)
				}
			}
			change()
			b.ReportAllocs()
			for b.Loop() {
				change()
			}
		})
	}
}
