package e2e

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"sigs.k8s.io/controller-runtime/pkg/client"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/pyserve/pyserve/control/gateway/lab"
)

const routesPerTenant = 100

func benchTenants(routes int) (namespaces []string) {
	for i := range max(1, routes/routesPerTenant) {
		namespaces = append(namespaces, fmt.Sprint("tenant-", i))
	}
	return namespaces
}

func (g *gatewayBench) createTenants(b *testing.B, routes int) {
	for _, tenant := range benchTenants(routes) {
		g.Apply(b, tenant, "---\n{apiVersion: v1, kind: Namespace, metadata: {name: "+tenant+"}}"+lab.Backend("blue", lab.AppImage, 1))
	}
	g.Apply(b, "tenant-0", lab.Backend("green", lab.AppImage, 1))
	for _, tenant := range benchTenants(routes) {
		g.AwaitRollout(b, tenant, "blue")
	}
	g.AwaitRollout(b, "tenant-0", "green")
}

// tenantRoute returns the manifest of a route that attaches from another namespace.
func (g *gatewayBench) tenantRoute(name, backend string) string {
	return strings.Replace(benchRoute(name, backend), "{name: bench}", "{name: bench, namespace: "+g.namespace+"}", 1)
}

func (g *gatewayBench) scale(b *testing.B) {
	g.countLoss(b, rowScaleLost, g.request("steady"), func() {
		g.createRoutes(b)
		prober := g.prober(b)
		for _, tenant := range benchTenants(*benchRoutes) {
			for i := range routesPerTenant {
				for _, address := range prober.addresses {
					request := lab.Request{URL: "http://" + address, Host: fmt.Sprint(tenant, "-", i, ".example")}
					lab.Eventually(b, request.Host+" is served", func() error {
						response, err := request.Send(prober.client)
						if err == nil && response.Status != http.StatusOK {
							return fmt.Errorf("status %d", response.Status)
						}
						return err
					})
				}
			}
		}
		var delays []time.Duration
		for i := range 7 {
			time.Sleep(benchPause)
			name := fmt.Sprint("tenant-0-", i)
			delays = append(delays, prober.timeChange(b, name, "green", func() { g.Apply(b, "tenant-0", g.tenantRoute(name, "green")) }))
		}
		g.recordDelays(b, rowChange, delays)
		g.AwaitCondition(b, "HTTPRoute", "tenant-0", "tenant-0-6", "Accepted=True")
		time.Sleep(3 * time.Second)

		before := g.statusWrites(b)
		time.Sleep(15 * time.Second)
		g.record(b, rowStatusWrites, "%d", g.statusWrites(b)-before)
		g.recordMemory(b, rowNodeMemory, g.Pods(b, g.namespace, g.nodes)...)
		if *benchGateway == "pyserve" {
			g.recordMemory(b, rowLeaderMemory, g.Leader(b))
		}
	})
}

// createRoutes creates the tenants' routes, and waits until they are accepted.
func (g *gatewayBench) createRoutes(b *testing.B) {
	began, tenants := time.Now(), benchTenants(*benchRoutes)
	var group errgroup.Group
	group.SetLimit(4)
	for _, tenant := range tenants {
		for i := range routesPerTenant {
			group.Go(func() error {
				var route gatewayv1.HTTPRoute
				if err := yaml.Unmarshal([]byte(g.tenantRoute(fmt.Sprint(tenant, "-", i), "blue")), &route); err != nil {
					return err
				}
				route.Namespace = tenant
				return g.Client.Create(b.Context(), &route)
			})
		}
	}
	if err := group.Wait(); err != nil {
		b.Fatal(err)
	}
	b.Logf("creating the routes took %.0f s", time.Since(began).Seconds())

	// Traefik writes about ten statuses per second. To measure the other rows at rest in reasonable time, the
	// benchmark writes the remaining statuses for it.
	limit := 10 * time.Minute
	if *benchGateway == "traefik" {
		limit = time.Since(began) + 10*time.Second
	}
	var pending []gatewayv1.HTTPRoute
	for _, tenant := range tenants {
		routes := g.unaccepted(b, tenant)
		for ; len(routes) > 0 && time.Since(began) < limit; routes = g.unaccepted(b, tenant) {
			time.Sleep(time.Second)
		}
		pending = append(pending, routes...)
	}
	total := len(tenants) * routesPerTenant
	g.record(b, rowAccepted, "%d of %d after %.0f s", total-len(pending), total, time.Since(began).Seconds())
	if *benchGateway == "traefik" && len(pending) > 0 {
		g.copyStatus(b, pending)
	}
}

func (g *gatewayBench) routes(b *testing.B, namespace string) []gatewayv1.HTTPRoute {
	var routes gatewayv1.HTTPRouteList
	if err := g.Client.List(b.Context(), &routes, client.InNamespace(namespace)); err != nil {
		b.Fatal(err)
	}
	return routes.Items
}

func isAccepted(route gatewayv1.HTTPRoute) bool {
	return len(route.Status.Parents) > 0 && meta.IsStatusConditionTrue(route.Status.Parents[0].Conditions, "Accepted")
}

func (g *gatewayBench) unaccepted(b *testing.B, namespace string) []gatewayv1.HTTPRoute {
	return slices.DeleteFunc(g.routes(b, namespace), isAccepted)
}

// copyStatus gives routes the status that the gateway has written to another tenant route.
func (g *gatewayBench) copyStatus(b *testing.B, routes []gatewayv1.HTTPRoute) {
	first := g.routes(b, "tenant-0")
	model := slices.IndexFunc(first, isAccepted)
	if model < 0 {
		b.Fatal("no route of the first tenant is accepted")
	}
	var group errgroup.Group
	group.SetLimit(4)
	for _, route := range routes {
		group.Go(func() error {
			first[model].Status.DeepCopyInto(&route.Status)
			if err := g.Client.Status().Update(b.Context(), &route); !apierrors.IsConflict(err) {
				return err
			}
			return nil // the gateway was faster
		})
	}
	if err := group.Wait(); err != nil {
		b.Fatal(err)
	}
}

var statusWriteMetric = regexp.MustCompile(
	`(?m)^apiserver_request_total\{.*group="gateway.networking.k8s.io".*subresource="status".*\} (\d+)$`)

// statusWrites returns the API server's count of status requests for Gateway API objects, including those that change nothing.
func (g *gatewayBench) statusWrites(b *testing.B) (sum int) {
	for _, match := range statusWriteMetric.FindAllStringSubmatch(g.Run(b, "kubectl", "get", "--raw", "/metrics"), -1) {
		n, _ := strconv.Atoi(match[1])
		sum += n
	}
	if sum == 0 {
		b.Fatal("the API server's metrics show no status writes")
	}
	return sum
}

var residentSizes = regexp.MustCompile(`(?s)VmRSS:\s*(\d+) kB.*RssAnon:\s*(\d+) kB`)

// recordMemory records the largest resident set size among the pods, and its anonymous part. The rest is mostly the
// program's file, which the pods of a machine share.
func (g *gatewayBench) recordMemory(b *testing.B, row benchRow, pods ...corev1.Pod) {
	var resident, anonymous int // KiB
	for _, pod := range pods {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", lab.PID(b, pod)))
		match := residentSizes.FindStringSubmatch(string(status))
		if match == nil {
			b.Fatalf("pod %s: no memory sizes in %q: %v", pod.Name, status, err)
		}
		if size, _ := strconv.Atoi(match[1]); size > resident {
			resident = size
			anonymous, _ = strconv.Atoi(match[2])
		}
	}
	g.record(b, row, "%d, %d", resident*1024/1e6, anonymous*1024/1e6)
}
