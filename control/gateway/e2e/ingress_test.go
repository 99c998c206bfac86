package e2e

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pyserve/pyserve/control/gateway/lab"
)

func TestIngress(t *testing.T) {
	l := lab.New(t)
	t.Parallel()
	ns := l.Namespace(t)
	host := ns + ".example"
	ingress := func(name, path, annotations string) string {
		return fmt.Sprintf(`
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %s, annotations: {%s}}
spec:
  ingressClassName: pyserve
  tls: [{hosts: [%s], secretName: tls}]
  rules: [{host: %[3]s, http: {paths: [{path: %s, pathType: Prefix, backend: {service: {name: app, port: {name: http}}}}]}}]
`, name, annotations, host, path)
	}
	const annotation = "nginx.ingress.kubernetes.io/auth-type"
	secret, certificate := lab.TLSSecret(t, "tls", host)
	l.Apply(t, ns, secret+lab.Backend("app", lab.EchoImage, 1)+ingress("public", "/", "")+ingress("admin", "/admin", annotation+": basic"))

	address := l.AwaitGateway(t, lab.ReleaseNamespace, "ingress")
	lab.Eventually(t, "the Ingress has the Gateway's address", func() error {
		var in networkingv1.Ingress
		err := l.Client.Get(t.Context(), client.ObjectKey{Namespace: ns, Name: "public"}, &in)
		if got := in.Status.LoadBalancer.Ingress; err != nil || len(got) != 1 || got[0].IP != address {
			return fmt.Errorf("got %v (%v), want %s", got, err, address)
		}
		return nil
	})
	lab.Eventually(t, "an Event names the annotation", func() error {
		var events corev1.EventList
		err := l.Client.List(t.Context(), &events, client.InNamespace(ns), client.MatchingFields{"reason": "UnsupportedAnnotations"})
		if got := events.Items; err != nil || len(got) == 0 || got[0].InvolvedObject.Name != "admin" ||
			got[0].Type != corev1.EventTypeWarning || !strings.Contains(got[0].Message, annotation) {
			return fmt.Errorf("got %v (%v)", got, err)
		}
		return nil
	})
	admin := lab.Request{URL: "http://" + address + "/admin", Host: host}
	got := lab.AwaitResponse(t, lab.Request{URL: "https://" + address + "/", Host: host}, 200, ns).Certificate
	if !got.Equal(certificate) {
		t.Errorf("got a certificate for %v, want the Secret's", got.DNSNames)
	}
	lab.AwaitResponse(t, admin, 503, "")

	l.Apply(t, ns, ingress("admin", "/admin", ""))
	lab.AwaitResponse(t, admin, 200, ns)
}

// TestMigration follows docs/guides/ingress.md, with a stand-in for ingress-nginx that never runs.
func TestMigration(t *testing.T) {
	lab.InEmptyLab(t, func(l *lab.Lab) {
		ns, dir := l.Namespace(t), t.TempDir()
		run := func(script string) string {
			t.Helper()
			output, err := runGuideScript(dir, ns, script)
			if err != nil {
				t.Fatal(err)
			}
			return output
		}
		manifest := func(name, annotations string) string {
			return fmt.Sprintf(`
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %s, annotations: {%s}}
spec:
  ingressClassName: nginx
  rules: [{host: %[1]s.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: app, port: {name: http}}}}]}}]
`, name, annotations)
		}
		const exempt = `nginx.ingress.kubernetes.io/whitelist-source-range: "0.0.0.0/0"`
		l.Run(t, "kubectl", "create", "namespace", "ingress-nginx")
		l.Apply(t, "ingress-nginx", `
apiVersion: v1
kind: ConfigMap
metadata: {name: ingress-nginx-controller}
data: {whitelist-source-range: 192.0.2.0/24}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: controller}
spec:
  replicas: 0
  selector: {matchLabels: {app: nginx}}
  template:
    metadata: {labels: {app: nginx}}
    spec:
      containers:
        - {name: controller, image: none, args: [/nginx-ingress-controller, "--configmap=$(POD_NAMESPACE)/ingress-nginx-controller"]}
---
apiVersion: v1
kind: Service
metadata: {name: controller}
spec: {type: LoadBalancer, selector: {app: nginx}, ports: [{port: 80}]}`)
		l.Apply(t, ns, lab.Backend("app", lab.EchoImage, 1)+manifest("shop", exempt)+manifest("office", "")+
			manifest("wiki", exempt+", nginx.ingress.kubernetes.io/configuration-snippet: x"))

		output := run(`pyserve-gateway check >report || echo "exit $?"; cat report; sed -n '/^# Values/,$p' report >values.yaml`)
		values := blockOf(t, l, "ingress.md", "type: LoadBalancer")
		for _, want := range []string{"exit 1", "same     " + ns + "/shop", "refused  " + ns + "/wiki", values} {
			if !strings.Contains(output, want) {
				t.Errorf("the output of check lacks %q:\n%s", want, output)
			}
		}

		install := strings.ReplaceAll(blockOf(t, l, "ingress.md", "helm upgrade"), "CHART", packageChart(t, l, dir, "1.2.3"))
		install = strings.TrimSpace(install) + " --set nodes.replicas=1,nodes.preStopSeconds=0"
		run(install)
		address := l.AwaitGateway(t, lab.ReleaseNamespace, "ingress")
		expect := func(name string, status int) {
			t.Helper()
			lab.AwaitResponse(t, lab.Request{URL: "http://" + address + "/", Host: name + ".example"}, status, "")
		}
		const addresses = "kubectl get ingress -o jsonpath='{range .items[?(@.status.loadBalancer.ingress)]}{.metadata.name} {end}'"
		expect("shop", 200)
		expect("office", 403)
		expect("wiki", 503)
		if got := run(addresses); got != "" {
			t.Errorf("PyServe wrote the status of %s", got)
		}

		// ingress-nginx is removed too early, and a new leader takes over.
		lab.Eventually(t, "the settings are copied", func() error {
			_, err := runGuideScript(dir, lab.ReleaseNamespace, "kubectl get configmap pyserve-nginx-config")
			return err
		})
		run("kubectl delete configmap --namespace ingress-nginx ingress-nginx-controller")
		l.Apply(t, ns, manifest("new", exempt))
		run(install + ",ingress.publishStatus=true")
		lab.Eventually(t, "the served Ingresses have the address", func() error {
			if got := run(addresses); got != "office shop " {
				return fmt.Errorf("got %q", got)
			}
			return nil
		})
		expect("shop", 200)
		expect("office", 403)
		expect("new", 503)

		run(install + ",ingress.nginxConfig=none")
		expect("new", 200)
	})
}
