package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pyserve/pyserve/control/gateway/lab"
)

// site is a Gateway named gw with one route and one node, in a namespace of its own.
type site struct {
	*lab.Lab
	t                *testing.T
	namespace, class string
	request          lab.Request
}

func newSite(t *testing.T, l *lab.Lab) *site {
	return &site{Lab: l, t: t, namespace: l.Namespace(t), class: lab.Class}
}

func (s *site) kubectl(args ...string) string {
	s.t.Helper()
	return s.Run(s.t, "kubectl", append([]string{"--namespace", s.namespace}, args...)...)
}

// name is the name of the provisioned objects.
func (s *site) name() string { return "gw-" + s.class }

func (s *site) nodes() []corev1.Pod { return s.Pods(s.t, s.namespace, "pyserve.io/gateway") }

func (s *site) setParameters(text string) {
	s.Apply(s.t, s.namespace,
		fmt.Sprintf(`{apiVersion: v1, kind: ConfigMap, metadata: {name: nodes}, data: {parameters.yaml: %q}}`, text))
}

func (s *site) applyGateway() {
	s.Apply(s.t, s.namespace, `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: gw}
spec:
  gatewayClassName: `+s.class+`
  infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: nodes}}
  listeners: [{name: http, port: 80, protocol: HTTP}]`)
}

// start waits until the site serves, and starts traffic.
func (s *site) start() *lab.Traffic {
	s.t.Helper()
	s.setParameters("replicas: 1")
	s.applyGateway()
	s.Apply(s.t, s.namespace, lab.Backend("web", lab.EchoImage, 1))
	s.request.URL = "http://" + s.AwaitGateway(s.t, s.namespace, "gw") + "/"
	s.expectChangesFlow("at the start")
	return lab.StartTraffic(s.t, s.request)
}

// expectChangesFlow changes the route and waits until the nodes serve the change.
func (s *site) expectChangesFlow(when string) {
	s.t.Helper()
	started := time.Now()
	s.applyRoute(when)
	lab.AwaitResponse(s.t, s.request, http.StatusOK, when)
	s.t.Logf("a change %s took %v", when, time.Since(started).Round(time.Millisecond))
}

// applyRoute applies a route that passes step to the backend in a header.
func (s *site) applyRoute(step string) {
	s.t.Helper()
	s.Apply(s.t, s.namespace, `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: gw}]
  rules:
    - filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-Step, value: `+step+`}]}}]
      backendRefs: [{name: web, port: 80}]`)
}

func (s *site) expectStatus(condition, message string) {
	s.t.Helper()
	s.AwaitCondition(s.t, "Gateway", s.namespace, "gw", condition, message)
}

// awaitOutput waits until kubectl get prints want.
func (s *site) awaitOutput(want string, args ...string) {
	s.t.Helper()
	lab.Eventually(s.t, fmt.Sprintf("kubectl get %q prints %.40q", args, want), func() error {
		if got := s.kubectl(append([]string{"get", "--ignore-not-found"}, args...)...); got != want {
			return fmt.Errorf("got %.200q", got)
		}
		return nil
	})
}

func (s *site) awaitNothingProvisioned() {
	s.t.Helper()
	s.awaitOutput("", "deployments,services,secrets,poddisruptionbudgets", "--selector=pyserve.io/gateway", "--output=name")
}

// expectNoRestart fails unless pod still runs its first container.
func (s *site) expectNoRestart(pod corev1.Pod) {
	s.t.Helper()
	got := s.Run(s.t, "kubectl", "get", "pod", "--namespace", pod.Namespace, pod.Name,
		"--output=jsonpath={.status.containerStatuses[0].restartCount}{.metadata.deletionTimestamp}")
	if got != "0" {
		s.t.Errorf("restarts and deletion time of pod %s: %s, want 0", pod.Name, got)
	}
}

func TestMistakesCauseNoOutage(t *testing.T) {
	t.Parallel()
	s := newSite(t, lab.New(t))
	s.class = s.namespace
	createClass := func(controller string) (manifest string) {
		manifest = `{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: ` + s.class + `},
  spec: {controllerName: ` + controller + `}}`
		s.Apply(t, "", manifest)
		t.Cleanup(func() { s.Delete(t, "", manifest) })
		return manifest
	}
	class := createClass("pyserve.io/gateway")
	traffic := s.start()
	node := s.nodes()[0]

	secret := "secret/" + s.name() + "-keys"
	keys := s.kubectl("get", secret, "--output=jsonpath={.data}")
	s.kubectl("delete", secret, "--wait=false")
	s.awaitOutput(keys, secret, "--output=jsonpath={.data}")
	s.kubectl("patch", secret, "--patch", `{"stringData": {"join-token": "corrupt"}}`)
	s.awaitOutput(keys, secret, "--output=jsonpath={.data}")

	budget := "poddisruptionbudget/" + s.name()
	s.kubectl("delete", budget, "--wait=false")
	s.awaitOutput("1", budget, "--output=jsonpath={.spec.maxUnavailable}")
	s.kubectl("patch", budget, "--patch", `{"metadata": {"labels": null}, "spec": {"maxUnavailable": 5}}`)
	s.awaitOutput("1", budget, "--output=jsonpath={.spec.maxUnavailable}")

	s.kubectl("delete", "configmap/nodes")
	s.expectStatus("Accepted=False/InvalidParameters", "nodes does not exist")
	s.expectChangesFlow("without parameters")
	s.setParameters("replicas: 1")
	s.expectStatus("Programmed=True", "")

	s.Delete(t, "", class)
	s.expectStatus("Accepted=False", "GatewayClass "+s.class+" does not exist")
	s.expectChangesFlow("without a class")
	s.Apply(t, "", class)
	s.expectStatus("Programmed=True", "")

	s.class = "misspelled"
	s.applyGateway()
	s.class = s.namespace
	s.applyGateway()
	s.expectStatus("Programmed=True", "")
	s.expectChangesFlow("after a typo was corrected")

	// A restore from a backup also leaves objects without an owner.
	s.kubectl("delete", "gateway/gw", "--cascade=orphan")
	s.applyGateway()
	s.expectStatus("Programmed=True", "")
	s.expectChangesFlow("after the objects were adopted")
	s.awaitOutput(strings.TrimSpace(strings.Repeat(s.kubectl("get", "gateway/gw", "--output=jsonpath={.metadata.uid}")+" ", 4)),
		"deployments,services,secrets,poddisruptionbudgets", "--selector=pyserve.io/gateway",
		"--output=jsonpath={.items[*].metadata.ownerReferences[*].uid}")

	traffic.ExpectNoLoss(t)
	s.expectNoRestart(node)

	s.class += "-other"
	createClass("example.com/other")
	s.applyGateway()
	s.awaitNothingProvisioned()
}

func TestProxyProtocol(t *testing.T) {
	t.Parallel()
	s := newSite(t, lab.New(t))
	s.start().ExpectNoLoss(t)
	const client = "198.51.100.7"
	behindProxy := s.request.Client(false)
	behindProxy.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err == nil {
			fmt.Fprintf(conn, "PROXY TCP4 %s 192.0.2.1 40000 80\r\n", client) // an error recurs in the request
		}
		return conn, err
	}
	awaitClient := func(step string) {
		lab.Eventually(t, "the backend sees the client's address "+step, func() error {
			r, err := s.request.Send(behindProxy)
			if err == nil && (!strings.Contains(r.Body, client) || !strings.Contains(r.Body, step)) {
				err = fmt.Errorf("status %d: %.300s", r.Status, r.Body)
			}
			return err
		})
	}
	s.setParameters("{replicas: 1, trustedProxies: [10.0.0.0/8], proxyProtocol: true}")
	awaitClient("at the start")
	s.awaitOutput(s.name(), "deployments",
		`--output=jsonpath={.items[?(@.metadata.annotations.pyserve\.io/proxies)].metadata.name}`)

	s.setParameters("{replicas: 1, trustedProxies: [10.0.0.0/88], proxyProtocol: true}")
	s.expectStatus("Accepted=False/InvalidParameters", "trustedProxies")
	s.applyRoute("after a typo")
	awaitClient("after a typo")
}

func TestProvisioningErrorsAndDeletion(t *testing.T) {
	t.Parallel()
	s := newSite(t, lab.New(t))
	foreign := lab.Backend(s.name(), lab.EchoImage, 0)
	s.Apply(t, s.namespace, foreign+`{apiVersion: v1, kind: ResourceQuota, metadata: {name: quota},
  spec: {hard: {pods: 0, services.loadbalancers: 0}}}`)
	limitLoadBalancers := func(limit int) { // the lab has no quota controller to write the status
		s.kubectl("patch", "resourcequota/quota", "--subresource=status", "--patch", fmt.Sprintf(
			`{"status": {"hard": {"pods": 0, "services.loadbalancers": %d}, "used": {"pods": 0, "services.loadbalancers": 0}}}`, limit))
	}
	limitLoadBalancers(0)
	s.setParameters("replicas: 1")
	s.applyGateway()

	s.expectStatus("Programmed=False", "Deployment "+s.name()+" already exists")
	s.expectStatus("Programmed=False", "Service "+s.name()+" already exists")
	s.awaitOutput("0", "deployment/"+s.name(), "--output=jsonpath={.spec.replicas}{.metadata.ownerReferences}")
	s.Delete(t, s.namespace, foreign)
	s.expectStatus("Programmed=False/NoResources", "exceeded quota: quota, requested: services.loadbalancers=1")
	limitLoadBalancers(1)
	s.expectStatus("Programmed=False/NoResources", "exceeded quota: quota, requested: pods=1")

	s.kubectl("delete", "gateway/gw", "--cascade=foreground", "--wait=false")
	s.awaitOutput("", "gateway/gw", "--output=name")
	s.awaitNothingProvisioned()
}

// The bounds on the times that this test logs are checked by the benchmark.
func TestControllerFailures(t *testing.T) {
	lab.InEmptyLab(t, func(l *lab.Lab) {
		module := strings.TrimSpace(l.Run(t, "go", "list", "-m", "-f={{.Dir}}", "sigs.k8s.io/gateway-api"))
		installCRDs := func(pattern string) {
			files, _ := filepath.Glob(filepath.Join(module, "config/crd/standard/gateway.networking.k8s.io_"+pattern+".yaml"))
			files = slices.DeleteFunc(files, func(file string) bool { return strings.Contains(filepath.Base(file), "_vap_") })
			l.Run(t, "kubectl", "create", "--filename", strings.Join(files, ","))
			l.Run(t, "kubectl", "wait", "--for=condition=Established", "--timeout=3m", "--filename", strings.Join(files, ","))
		}
		installCRDs("*")
		l.InstallChart(t, "--set", "ingress.enabled=false,nodes.preStopSeconds=10")
		s := newSite(t, l)
		traffic := s.start()
		node := s.nodes()[0]

		t.Log("killing the leader; its successor finds the CRDs of an older release")
		s.Apply(t, s.namespace, `{apiVersion: gateway.networking.k8s.io/v1, kind: ReferenceGrant, metadata: {name: grant},
  spec: {from: [{group: "", kind: Pod, namespace: default}], to: [{group: "", kind: Service}]}}`)
		s.kubectl("patch", "crd/referencegrants.gateway.networking.k8s.io", "--type=json",
			"--patch", `[{"op": "replace", "path": "/spec/versions/0/served", "value": false}]`)
		s.kubectl("delete", "crd/tcproutes.gateway.networking.k8s.io")
		l.KillPod(t, l.Leader(t))
		s.expectChangesFlow("after the leader was killed")

		t.Log("installing the missing CRD")
		lab.Eventually(t, "the leader warns about TCPRoute only", func() error {
			if logs := l.Logs(t, l.Leader(t)); !strings.Contains(logs, "kind=TCPRoute") || strings.Contains(logs, "kind=ReferenceGrant") {
				return errors.New(logs)
			}
			return nil
		})
		installCRDs("tcproutes")
		s.Apply(t, s.namespace, `{apiVersion: gateway.networking.k8s.io/v1, kind: TCPRoute, metadata: {name: tcp},
  spec: {parentRefs: [{name: gw}], rules: [{backendRefs: [{name: web, port: 80}]}]}}`)
		l.AwaitCondition(t, "TCPRoute", s.namespace, "tcp", "Accepted=False")

		t.Log("stopping all replicas")
		scale := func(replicas string) {
			l.Run(t, "kubectl", "scale", "--namespace", lab.ReleaseNamespace, "deployment/pyserve-gateway", "--replicas", replicas)
			l.AwaitRollout(t, lab.ReleaseNamespace, "pyserve-gateway")
		}
		scale("0")
		if holder := l.Run(t, "kubectl", "get", "--namespace", lab.ReleaseNamespace, "lease/pyserve-gateway",
			"--output=jsonpath={.spec.holderIdentity}"); holder != "" {
			t.Errorf("%s has not released the Lease", holder)
		}
		s.setParameters("replicas: 2")
		s.kubectl("scale", "deployment/"+s.name(), "--replicas=2")
		lab.Eventually(t, "a new node runs, and is not ready", func() error {
			for _, pod := range s.nodes() {
				if pod.Name != node.Name && pod.Status.PodIP != "" {
					response, err := lab.Request{URL: "http://" + pod.Status.PodIP + ":7410/readyz"}.Do()
					if err == nil && response.Status != http.StatusServiceUnavailable {
						t.Fatalf("a node without a config responds to /readyz with %d, want 503", response.Status)
					}
					return err
				}
			}
			return errors.New("no new pod")
		})
		scale("1")
		s.expectChangesFlow("after a restart with an empty disk")
		l.AwaitRollout(t, s.namespace, s.name())
		s.expectNoRestart(node)

		t.Log("deleting the keys while no replica runs")
		scale("0")
		s.kubectl("delete", "secret/"+s.name()+"-keys")
		scale("1")
		s.expectChangesFlow("with new keys")
		l.AwaitRollout(t, s.namespace, s.name())

		t.Log("stopping the API server until the Lease is lost")
		leader := l.Leader(t)
		l.StopAPIServer(t)
		lab.Eventually(t, "the leader steps down", func() error {
			response, err := lab.Request{URL: "http://" + leader.Status.PodIP + ":7401/metrics"}.Do()
			if err == nil && !strings.Contains(response.Body, "\npyserve_gateway_leads 0\n") {
				return errors.New("it still leads")
			}
			return err
		})
		l.StartAPIServer(t)
		s.expectChangesFlow("after the API server returned")
		s.expectNoRestart(leader)
		traffic.ExpectNoLoss(t)
	})
}
