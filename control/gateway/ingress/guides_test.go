package ingress_test

import (
	"os"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
)

// lastExample returns the last manifest in a guide.
func lastExample(t *testing.T, name string) string {
	data, err := os.ReadFile("../../../docs/guides/" + name)
	if err != nil {
		t.Fatal(err)
	}
	blocks := strings.Split(string(data), "```yml\n")
	example, _, _ := strings.Cut(blocks[len(blocks)-1], "```")
	return example
}

func TestExamplesOfTheGuides(t *testing.T) {
	c := newCluster(t)
	c.services("ns/shop")
	c.users("ns/staff", "htpasswd")
	example := lastExample(t, "ingress.md")
	c.ingresses = append(c.ingresses, object[networkingv1.Ingress](c, "ns/shop", example))
	example = lastExample(t, "gateway.md")
	policy, route, _ := strings.Cut(example, "---\n")
	c.objects.ConfigMaps = append(c.objects.ConfigMaps, object[corev1.ConfigMap](c, "ns/staff-only", policy))
	c.route("ns/admin", route)
	c.serve()
	c.expect("shop.example.com/ shop", "shop.example.com/admin 401")
	if got, _ := c.get("http://shop.example.com/admin", "Authorization", "Basic YW5uOnNlY3JldA=="); got != "shop" {
		t.Errorf("with the password: got %s, want shop", got)
	}

	c.objects.Secrets = nil
	c.serve()
	c.expect("shop.example.com/ shop", "shop.example.com/admin 500", "shop.example.com//admin 400")
}
