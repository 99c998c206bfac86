package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv/docstest"
	"github.com/pyserve/pyserve/control/gateway/lab"
)

// guideBlock returns the first code block of the Gateway guide that contains text.
func guideBlock(t *testing.T, l *lab.Lab, text string) string {
	t.Helper()
	return blockOf(t, l, "gateway.md", text)
}

func blockOf(t *testing.T, l *lab.Lab, guide, text string) string {
	t.Helper()
	for _, block := range docstest.Read(t, filepath.Join(l.Root, "docs/guides", guide)).Blocks() {
		if strings.Contains(block.Text, text) {
			return block.Text
		}
	}
	t.Fatalf("the guide has no block with %q", text)
	return ""
}

// runGuideScript runs shell commands in dir, with namespace as kubectl's default.
func runGuideScript(dir, namespace, script string) (string, error) {
	cmd := exec.Command("sh", "-ec", `kubectl() { command kubectl --namespace `+namespace+` "$@"; }`+"\n"+script)
	cmd.Dir = dir
	output, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%w\n%s\n%s", err, script, output)
	}
	return string(output), err
}

// TestGuide follows docs/guides/gateway.md, with the manifests and commands from its text.
func TestGuide(t *testing.T) {
	l := lab.New(t)
	t.Parallel()
	ns, dir := l.Namespace(t), t.TempDir()
	expect := func(script, want string) {
		t.Helper()
		lab.Eventually(t, "the output contains "+want, func() error {
			output, err := runGuideScript(dir, ns, script)
			if err == nil && !strings.Contains(output, want) {
				err = fmt.Errorf("%s\n%s", script, output)
			}
			return err
		})
	}

	l.Apply(t, ns, lab.Backend("shop", lab.AppImage, 1)+guideBlock(t, l, "kind: HTTPRoute"))
	address := l.AwaitGateway(t, ns, "web")
	request := lab.Request{URL: "http://" + address + "/cart", Host: "shop.example.com"}
	lab.AwaitResponse(t, request, http.StatusOK, "shop-")
	expect(guideBlock(t, l, "curl"), "shop-")

	// The listener precedes its Secret, as with cert-manager.
	l.Apply(t, ns, guideBlock(t, l, "protocol: HTTPS"))
	l.AwaitCondition(t, "Gateway", ns, "web", "Accepted=True/ListenersNotValid")
	lab.AwaitResponse(t, request, http.StatusOK, "shop-")
	secret, _ := lab.TLSSecret(t, "shop-tls", request.Host)
	l.Apply(t, ns, secret)
	lab.AwaitResponse(t, lab.Request{URL: "https://" + address + "/", Host: request.Host}, http.StatusOK, "shop-")

	l.Run(t, "kubectl", "scale", "-n", ns, "deployment/shop", "--replicas=0")
	failed := lab.AwaitResponse(t, request, http.StatusServiceUnavailable, "")
	// The guide's last command runs in the background, so the lab starts and stops it.
	setup, forward, _ := strings.Cut(guideBlock(t, l, "PYSERVE_CONTEXT"), "kubectl port-forward")
	if want := " --namespace " + lab.ReleaseNamespace + " service/pyserve-gateway 7400 &\n"; forward != want {
		t.Errorf("the guide forwards with %q, want %q", forward, want)
	}
	l.PortForward(t, lab.ReleaseNamespace, "service/pyserve-gateway", "7400")
	expect(setup+guideBlock(t, l, "pyservectl why"), ns+"/shop")
	why := setup + "pyservectl why " + failed.Header.Get("X-Request-ID")
	expect(why, "route     "+ns+"/shop/0\nresponse  503\nreason    No backend is healthy")

	// A missing ConfigMap is reported, and takes effect when it appears.
	expect(guideBlock(t, l, "kubectl patch gateway"), "patched")
	l.AwaitCondition(t, "Gateway", ns, "web", "Accepted=False/InvalidParameters", "web-nodes")
	lab.AwaitResponse(t, request, http.StatusServiceUnavailable, "") // the route is still served
	l.Apply(t, ns, guideBlock(t, l, "kind: ConfigMap"))
	expect("kubectl get deployment web-pyserve -o jsonpath='{.spec.replicas} {..limits.memory}'", "3 1Gi")
	lab.Eventually(t, "a node writes the access log", func() error {
		if _, err := request.Do(); err != nil {
			return err
		}
		_, err := runGuideScript(dir, ns, `kubectl logs -l pyserve.io/gateway --tail=-1 | grep '"status":503'`)
		return err
	})
}

// packageChart does what "make chart" does in dir, and returns the package's path.
func packageChart(t *testing.T, l *lab.Lab, dir, version string) string {
	t.Helper()
	out := filepath.Join(dir, "bin/chart")
	l.Run(t, "env", "VERSION="+version, "sh", filepath.Join(l.Root, "cmd/internal/packaging/build-chart"), out)
	return filepath.Join(out, "pyserve-"+version+".tgz")
}

// TestChartLifecycle installs, upgrades and uninstalls with the guide's commands, in a cluster without the CRDs.
func TestChartLifecycle(t *testing.T) {
	lab.InEmptyLab(t, func(l *lab.Lab) {
		ns, dir := l.Namespace(t), t.TempDir()
		run := func(script string) {
			t.Helper()
			if _, err := runGuideScript(dir, ns, script); err != nil {
				t.Fatal(err)
			}
		}
		_, err := runGuideScript(dir, ns, "helm install pyserve "+filepath.Join(l.Root, "control/gateway/chart"))
		if err == nil || !strings.Contains(err.Error(), "kubectl apply --server-side") {
			t.Fatalf("installing the source directory: got %v, want the command that installs the CRDs", err)
		}

		_, arguments, _ := strings.Cut(guideBlock(t, l, "helm install"), "helm install")
		install := "helm install " + strings.TrimSpace(arguments) + " --set nodes.replicas=1,nodes.preStopSeconds=10"
		packageChart(t, l, dir, "0.4.0")
		run(install)
		manifests := guideBlock(t, l, "kind: HTTPRoute")
		l.Apply(t, ns, lab.Backend("shop", lab.AppImage, 1)+manifests)
		request := lab.Request{URL: "http://" + l.AwaitGateway(t, ns, "web") + "/", Host: "shop.example.com"}
		lab.AwaitResponse(t, request, http.StatusOK, "shop-")
		l.AwaitGateway(t, lab.ReleaseNamespace, "ingress")
		traffic := lab.StartTraffic(t, request)

		upgraded := packageChart(t, l, dir, "0.4.1")
		run(strings.ReplaceAll(guideBlock(t, l, "helm upgrade"), "CHART", upgraded))
		lab.Eventually(t, "only an upgraded node runs", func() error {
			images := l.Run(t, "kubectl", "get", "pods", "-n", ns, "-l", "pyserve.io/gateway", "-o", "jsonpath={..spec..image}")
			if images != "registry.example.com/pyserve:0.4.1" {
				return fmt.Errorf("the images are %q", images)
			}
			return nil
		})

		deleteGateway, uninstall, _ := strings.Cut(guideBlock(t, l, "helm uninstall"), "\n")
		run(uninstall)
		awaitNone(t, l, lab.ReleaseNamespace, "app.kubernetes.io/managed-by", "deployments,services,secrets,pdb,gateways")
		awaitNone(t, l, lab.ReleaseNamespace, "app.kubernetes.io/managed-by=Helm", "pods,gatewayclasses,ingressclasses")

		// The remaining Gateway has served throughout, and follows a new installation.
		run(strings.Replace(install, "bin/chart/pyserve-0.4.0.tgz", upgraded, 1) + " --skip-crds --set ingress.enabled=false")
		l.Apply(t, ns, strings.Replace(manifests, "[shop.example.com]", "[shop.example.com, new.example.com]", 1))
		lab.AwaitResponse(t, lab.Request{URL: request.URL, Host: "new.example.com"}, http.StatusOK, "shop-")
		traffic.ExpectNoLoss(t)

		run(deleteGateway)
		awaitNone(t, l, ns, "pyserve.io/gateway", "deployments,services,secrets,pdb")
	})
}

// awaitNone waits until no object of the kinds matches a label selector.
func awaitNone(t *testing.T, l *lab.Lab, namespace, selector, kinds string) {
	t.Helper()
	lab.Eventually(t, "the "+kinds+" are deleted", func() error {
		if left := l.Run(t, "kubectl", "get", kinds, "-n", namespace, "-l", selector, "-o", "name"); left != "" {
			return errors.New(left)
		}
		return nil
	})
}

func TestPackagedChart(t *testing.T) {
	l := lab.Connect(t)
	t.Parallel()
	chart := packageChart(t, l, t.TempDir(), "1.2.3-dev+abc")

	rendered := l.Run(t, "helm", "template", chart, "--include-crds", "--set", "nodes.image.repository=example.com/pyserve",
		"--set", "ingress.nodes.replicas=7", "--set", "gatewayClass.parametersRef.name=class")
	for _, want := range []string{
		"name: httproutes.gateway.networking.k8s.io", "channel: standard", `image: "ghcr.io/pyserve/pyserve:1.2.3-dev_abc"`,
		"repository: example.com/pyserve", "tag: 1.2.3-dev_abc", "replicas: 7", `name: "class"`,
	} {
		if !strings.Contains(rendered, want) {
			t.Errorf("the rendered chart lacks %s", want)
		}
	}

	rendered += l.Run(t, "helm", "template", chart, "--set", "ingress.address=192.0.2.7,ingress.tlsOffloaded=true",
		"--set", "ingress.tcpListeners[0].port=22,ingress.nodes.service.nodePorts.22=30022",
		"--set", "nodes.drainSeconds=300,controller.podLabels.team=edge")
	for _, want := range []string{
		`value: "192.0.2.7"`, "port: 443\n      protocol: HTTP\n", "tlsOffloadedPorts:\n    - 443",
		"port: 22\n      protocol: TCP", `"22": 30022`, "drainSeconds: 300", `"team": "edge"`,
	} {
		if !strings.Contains(rendered, want) {
			t.Errorf("the chart with values for a cutover lacks %q", want)
		}
	}

	// The error for missing CRDs must name the version that the chart packages.
	_, version, _ := strings.Cut(rendered, "gateway.networking.k8s.io/bundle-version: ")
	version, _, _ = strings.Cut(version, "\n")
	check, err := os.ReadFile(filepath.Join(l.Root, "control/gateway/chart/templates/gatewayclass.yaml"))
	if err != nil || !strings.Contains(string(check), "/download/"+version+"/") {
		t.Errorf("gatewayclass.yaml does not name the CRDs of %s (%v)", version, err)
	}

	for value, want := range map[string]string{
		"nodes.replica=3": "replica", "ingress.nodes.image.repository=other": "ingress.nodes.image.repository is locked",
		"nodes.locked={tlsOffloadedPorts},ingress.tlsOffloaded=true": "tlsOffloadedPorts is locked",

		"ingress.classes={nginx},ingress.nginxConfig=none,nodes.service.type=ClusterIP":    "requires ingress.compatibility",
		"ingress.classes={nginx},ingress.compatibility=nginx,nodes.service.type=ClusterIP": "require ingress.nginxConfig",
		"ingress.classes={nginx},ingress.compatibility=nginx,ingress.nginxConfig=none":     "require nodes.service.type",
		"ingress.compatibility=nginx,image.tag=0.5.0,nodes.image.tag=0.4.0":                "remove nodes.image.tag",
	} {
		output, err := exec.Command("helm", "template", chart, "--set", value).CombinedOutput()
		if err == nil || !strings.Contains(string(output), want) {
			t.Errorf("%s: got %v, want an error with %q:\n%.500s", value, err, want, output)
		}
	}
}
