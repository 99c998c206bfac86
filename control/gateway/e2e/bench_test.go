package e2e

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/control/gateway/lab"
)

var (
	benchGateway  = flag.String("gateway", "pyserve", "the gateway to measure: pyserve or traefik")
	benchRows     = flag.String("rows", "new-route,updates,failures,scale", "the groups of rows to measure, or ingresses alone")
	benchRoutes   = flag.Int("routes", 5000, "the number of routes in the group scale, 100 per namespace")
	benchOutage   = flag.Duration("outage", time.Minute, "how long the API server is stopped")
	benchMarkdown = flag.String("markdown", "", "a Markdown table to create, or to add this gateway's column to")
)

// A benchRow is the label of a row of the table.
type benchRow string

const (
	rowNewRoute       benchRow = "new route with 100 existing: ms until served, median and maximum"
	rowNewRouteErrors benchRow = "new route: 5xx responses before that"
	rowNewRouteLost   benchRow = "new route: requests lost on another route"
	rowSwaps          benchRow = "200 backend swaps: requests lost"
	rowAppUpdate      benchRow = "rolling update of the application: requests lost"
	rowNodeUpdate     benchRow = "rolling update of the nodes: requests lost"
	rowCertificate    benchRow = "renewed certificate: requests lost"
	rowLeaderLost     benchRow = "leader killed: requests lost"
	rowLeaderDelay    benchRow = "leader killed: seconds until a change is served"
	rowOutageLost     benchRow = "API server stopped: requests lost"
	rowOutageDelay    benchRow = "API server back: seconds until a change is served"
	rowAccepted       benchRow = "many routes: accepted"
	rowChange         benchRow = "many routes: ms until one change is served, median and maximum"
	rowScaleLost      benchRow = "many routes: requests lost"
	rowNodeMemory     benchRow = "many routes: MB of a node, resident and anonymous"
	rowLeaderMemory   benchRow = "many routes: MB of the leading controller, resident and anonymous"
	rowStatusWrites   benchRow = "many routes: status writes in 15 s at rest"
)

var benchTable = []benchRow{
	rowNewRoute, rowNewRouteErrors, rowNewRouteLost, rowSwaps, rowAppUpdate, rowNodeUpdate, rowCertificate, rowLeaderLost,
	rowLeaderDelay, rowOutageLost, rowOutageDelay, rowAccepted, rowChange, rowScaleLost, rowNodeMemory, rowLeaderMemory,
	rowStatusWrites,
}

// A gatewayBench measures one Gateway with two nodes.
type gatewayBench struct {
	*lab.Lab
	namespace, address string
	nodes              string // the label selector of the nodes' pods and Deployment
	cells              map[benchRow]string
}

// BenchmarkGateway measures one gateway, so that each gets a new lab. make bench-gateway runs it, and docs/scale.md
// describes the method.
func BenchmarkGateway(b *testing.B) {
	l := lab.Connect(b)
	g := &gatewayBench{Lab: l, namespace: l.Namespace(b), cells: map[benchRow]string{}}
	if *benchGateway != "pyserve" && *benchGateway != "traefik" {
		b.Fatalf("-gateway: unknown gateway %q", *benchGateway)
	}
	if *benchRows == "ingresses" {
		g.ingresses(b)
		g.addColumn(b, ingressTable())
		return
	}

	groups := map[string]func(*testing.B){"new-route": g.newRoute, "updates": g.updates, "failures": g.failures, "scale": g.scale}
	rows := strings.Split(*benchRows, ",")
	for _, row := range rows {
		if groups[row] == nil {
			b.Fatalf("-rows: unknown group %q", row)
		}
	}
	if *benchGateway == "pyserve" {
		l.InstallChart(b, "--set", "ingress.enabled=false")
		g.nodes = "gateway.networking.k8s.io/gateway-name=bench"
	} else {
		const address = "--providers.kubernetesGateway.statusAddress.service"
		g.installTraefik(b, address+".name=traefik", address+".namespace="+g.namespace)
		rows = slices.DeleteFunc(rows, func(row string) bool { return row == "failures" }) // it has no separate controller
	}
	if slices.Contains(rows, "scale") {
		g.createTenants(b, *benchRoutes) // now, because Kubernetes' controllers take up to a minute to recover from the outage
	}
	secret, _ := lab.TLSSecret(b, "bench", "steady.example")
	l.Apply(b, g.namespace, secret+lab.Backend("steady", lab.AppImage, 2)+benchRoute("steady", "steady")+`
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: bench}
spec:
  gatewayClassName: `+*benchGateway+`
  listeners:
    - {name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
    - {name: https, port: 443, protocol: HTTPS, hostname: steady.example, tls: {certificateRefs: [{name: bench}]}}
`)
	g.address = l.AwaitGateway(b, g.namespace, "bench")
	l.AwaitRollout(b, g.namespace, "steady")
	l.AwaitRollout(b, g.namespace, g.deployment(b))
	lab.AwaitResponse(b, g.request("steady"), http.StatusOK, "steady")
	for _, row := range rows {
		b.Run(row, groups[row])
	}
	g.addColumn(b, benchTable)
}

// installTraefik installs Traefik with the arguments for a provider.
func (g *gatewayBench) installTraefik(b *testing.B, args ...string) {
	manifests, err := os.ReadFile("testdata/traefik.yaml")
	if err != nil {
		b.Fatal(err)
	}
	values := strings.NewReplacer("NAMESPACE", g.namespace, "PROVIDER", strings.Join(args, "\n            - "))
	g.Apply(b, g.namespace, values.Replace(string(manifests)))
	g.nodes = "app=traefik"
}

func benchRoute(name, backend string) string {
	return fmt.Sprintf(`
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: %[1]s}
spec:
  parentRefs: [{name: bench}]
  hostnames: [%[1]s.example]
  rules: [{backendRefs: [{name: %[2]s, port: 80}]}]
---
`, name, backend)
}

func (g *gatewayBench) request(route string) lab.Request {
	return lab.Request{URL: "http://" + g.address, Host: route + ".example"}
}

func (g *gatewayBench) deployment(b *testing.B) string {
	return g.Run(b, "kubectl", "get", "deployments", "-n", g.namespace, "-l", g.nodes, "-o", "jsonpath={.items[0].metadata.name}")
}

func (g *gatewayBench) record(b *testing.B, row benchRow, format string, args ...any) {
	g.cells[row] = fmt.Sprintf(format, args...)
	b.Logf("%s: %s", row, g.cells[row])
}

// countLoss records how many requests of steady traffic are lost during a change.
func (g *gatewayBench) countLoss(b *testing.B, row benchRow, request lab.Request, change func()) {
	lab.AwaitResponse(b, request, http.StatusOK, "")
	traffic := lab.StartTraffic(b, request)
	time.Sleep(time.Second)
	change()
	time.Sleep(time.Second)
	result := traffic.Stop()
	g.record(b, row, "%d of %d", result.Lost, result.Sent)
	for _, message := range result.Errors {
		b.Log(message)
	}
}

func (g *gatewayBench) recordDelays(b *testing.B, row benchRow, delays []time.Duration) {
	slices.Sort(delays)
	g.record(b, row, "%d, %d", delays[len(delays)/2].Milliseconds(), delays[len(delays)-1].Milliseconds())
}

// A nodeProber sends requests to each node's pod, bypassing the load balancer.
type nodeProber struct {
	pause        time.Duration // the minimum between rounds of requests
	addresses    []string
	client       *http.Client
	scheme       string
	serverErrors int // 5xx responses
}

func (g *gatewayBench) prober(b *testing.B) *nodeProber {
	p := &nodeProber{client: lab.Request{}.Client(true), scheme: "http"}
	b.Cleanup(p.client.CloseIdleConnections)
	for _, pod := range g.Pods(b, g.namespace, g.nodes) {
		p.addresses = append(p.addresses, pod.Status.PodIP)
	}
	return p
}

// timeChange returns the time from the start of change until all nodes send a route's requests to the backend.
func (p *nodeProber) timeChange(b *testing.B, route, backend string, change func()) (delay time.Duration) {
	client := p.client
	if p.scheme == "https" { // a connection keeps its certificate
		client = lab.Request{Host: route + ".example"}.Client(false)
	}
	began, pending := time.Now(), slices.Clone(p.addresses)
	var probing sync.WaitGroup
	defer probing.Wait()
	probing.Go(func() {
		for ; len(pending) > 0 && delay < 2*time.Minute; delay = time.Since(began) {
			time.Sleep(max(time.Millisecond, p.pause, delay/100))
			pending = slices.DeleteFunc(pending, func(address string) bool {
				response, _ := lab.Request{URL: p.scheme + "://" + address, Host: route + ".example"}.Send(client)
				if response.Status >= http.StatusInternalServerError {
					p.serverErrors++
				}
				return response.Status == http.StatusOK && strings.HasPrefix(response.Body, backend) &&
					hasCertificateFor(response, route+".example")
			})
		}
	})
	change()
	if probing.Wait(); len(pending) > 0 {
		b.Fatalf("after %s, the nodes %v do not send %s to %s", delay, pending, route, backend)
	}
	return delay
}

// hasCertificateFor reports whether a response has no certificate, or one for the host.
func hasCertificateFor(r lab.Response, host string) bool {
	return r.Certificate == nil || r.Certificate.VerifyHostname(host) == nil
}

// benchPause separates timed changes, so that neither gateway's rate limits delay them.
const benchPause = time.Second

func (g *gatewayBench) newRoute(b *testing.B) {
	const existing, added = 100, 21
	var routes, services string
	for i := range existing - 1 {
		routes += benchRoute(fmt.Sprint("existing-", i), "steady")
	}
	for i := range added { // the nodes do not know the endpoints of a new route in advance
		services += fmt.Sprintf("---\n{apiVersion: v1, kind: Service, metadata: {name: new-%d}, "+
			"spec: {selector: {app: steady}, ports: [{name: http, port: 80, targetPort: 3000}]}}\n", i)
	}
	g.Apply(b, g.namespace, routes+services)
	for i := range existing - 1 {
		g.AwaitCondition(b, "HTTPRoute", g.namespace, fmt.Sprint("existing-", i), "Accepted=True")
	}
	prober := g.prober(b)
	var delays []time.Duration
	g.countLoss(b, rowNewRouteLost, g.request("steady"), func() {
		for i := range added {
			time.Sleep(benchPause)
			name := fmt.Sprint("new-", i)
			routes += benchRoute(name, name)
			delays = append(delays, prober.timeChange(b, name, "steady", func() { g.Apply(b, g.namespace, benchRoute(name, name)) }))
		}
	})
	g.recordDelays(b, rowNewRoute, delays)
	g.record(b, rowNewRouteErrors, "%d", prober.serverErrors)
	g.Delete(b, g.namespace, routes+services)
}

func (g *gatewayBench) updates(b *testing.B) {
	g.Apply(b, g.namespace, benchRoute("swap", "blue")+lab.Backend("blue", lab.AppImage, 1)+lab.Backend("green", lab.AppImage, 1))
	g.AwaitRollout(b, g.namespace, "blue")
	g.AwaitRollout(b, g.namespace, "green")
	g.countLoss(b, rowSwaps, g.request("swap"), func() {
		prober := g.prober(b)
		for i := range 200 {
			backend := []string{"green", "blue"}[i%2]
			g.Apply(b, g.namespace, benchRoute("swap", backend))
			if i >= 198 { // the gateway still follows
				prober.timeChange(b, "swap", backend, func() {})
			}
			time.Sleep(75 * time.Millisecond)
		}
	})
	restart := func(deployment string) func() {
		return func() {
			g.Run(b, "kubectl", "rollout", "restart", "-n", g.namespace, "deployment", deployment)
			g.AwaitRollout(b, g.namespace, deployment)
		}
	}
	g.countLoss(b, rowAppUpdate, g.request("steady"), restart("steady"))
	g.countLoss(b, rowNodeUpdate, g.request("steady"), restart(g.deployment(b)))

	secure := lab.Request{URL: "https://" + g.address, Host: "steady.example"}
	g.countLoss(b, rowCertificate, secure, func() {
		secret, renewed := lab.TLSSecret(b, "bench", secure.Host)
		g.Apply(b, g.namespace, secret)
		for _, address := range g.prober(b).addresses {
			lab.Eventually(b, address+" serves the renewed certificate", func() error {
				response, err := lab.Request{URL: "https://" + address, Host: secure.Host}.Do()
				if err == nil && !response.Certificate.Equal(renewed) {
					return fmt.Errorf("got serial number %v", response.Certificate.SerialNumber)
				}
				return err
			})
		}
	})
}

func (g *gatewayBench) failures(b *testing.B) {
	prober := g.prober(b)
	timeNewRoute := func(row benchRow, name string) {
		delay := prober.timeChange(b, name, "steady", func() { g.Apply(b, g.namespace, benchRoute(name, "steady")) })
		g.record(b, row, "%.1f", delay.Seconds())
	}
	g.countLoss(b, rowLeaderLost, g.request("steady"), func() {
		g.KillPod(b, g.Leader(b))
		timeNewRoute(rowLeaderDelay, "after-kill")
	})
	g.countLoss(b, rowOutageLost, g.request("steady"), func() {
		g.StopAPIServer(b)
		time.Sleep(*benchOutage)
		g.StartAPIServer(b)
		timeNewRoute(rowOutageDelay, "after-outage")
	})
}

func (g *gatewayBench) addColumn(b *testing.B, rows []benchRow) {
	if *benchMarkdown == "" {
		return
	}
	lines := []string{"| |", "|---|"}
	for _, row := range rows {
		lines = append(lines, fmt.Sprintf("| %s |", row))
	}
	if table, err := os.ReadFile(*benchMarkdown); err == nil {
		existing := strings.Split(strings.TrimSpace(string(table)), "\n")
		if len(existing) != len(lines) {
			b.Fatalf("%s contains a different table", *benchMarkdown)
		}
		lines = existing
	}
	lines[0] += " " + *benchGateway + " |"
	lines[1] += "---:|"
	for i, row := range rows {
		lines[2+i] += " " + g.cells[row] + " |"
	}
	if err := os.WriteFile(*benchMarkdown, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
		b.Fatal(err)
	}
}
