package node

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/proxy"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// serviceRoute returns a config whose route /api uses the service api.
func serviceRoute() *nodetest.Build {
	b := nodetest.NewBuild().Route("/api", 1)
	b.Pools["/api"].Backends = []*resourcev1.Backend{{Service: "api", Weight: 1}}
	return b
}

func loopbackEndpoints(ports ...uint32) []model.Endpoint {
	list := []model.Endpoint{}
	for _, port := range ports {
		list = append(list, model.Endpoint{Address: fmt.Sprint("127.0.0.1:", port)})
	}
	return list
}

// getAPI requests /api with a cookie, and returns the response and any new cookie.
func getAPI(t *testing.T, n *Node, cookie string) (status int, body, newCookie string) {
	t.Helper()
	r, _ := http.NewRequest(http.MethodGet, "http://"+n.ListenAddress()+"/api", nil)
	r.Header.Set("Cookie", cookie)
	response, err := client(t, nil).Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	data, _ := io.ReadAll(response.Body)
	newCookie, _, _ = strings.Cut(response.Header.Get("Set-Cookie"), ";")
	return response.StatusCode, string(data), newCookie
}

func TestEmptyServiceResponds503(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Host) }))
	defer s.Close()
	n := newNode(t, Options{})
	n.SetEndpoints("service:api", []model.Endpoint{{Address: s.Listener.Addr().String()}})
	apply(t, n, 1, serviceRoute().Route("/", textBackend(t, "other")))
	if _, host, _ := getAPI(t, n, ""); host != "api" {
		t.Errorf("the backend got Host %q, want api", host)
	}
	n.SetEndpoints("service:api", loopbackEndpoints())
	if status, _, _ := getAPI(t, n, ""); status != http.StatusServiceUnavailable {
		t.Errorf("status %d, want 503", status)
	}
}

func TestStickyClientKeepsItsEndpoint(t *testing.T) {
	n, b := newNode(t, Options{}), serviceRoute()
	b.Routes["/api"].Sticky = &resourcev1.Sticky{Cookie: "s"}
	apply(t, n, 1, b)
	first, second := textBackend(t, "first"), textBackend(t, "second")
	n.SetEndpoints("service:api", loopbackEndpoints(first))
	_, _, cookie := getAPI(t, n, "")
	n.SetEndpoints("service:api", loopbackEndpoints(second, first))
	for range 4 {
		if _, body, again := getAPI(t, n, cookie); body != "first /" || again != "" {
			t.Fatalf("response from %s with cookie %q, want first without one", body, again)
		}
	}
	n.SetEndpoints("service:api", loopbackEndpoints(second))
	if _, body, again := getAPI(t, n, cookie); body != "second /" || again == "" {
		t.Errorf("response from %s with cookie %q, want second with a new one", body, again)
	}
}

// Release 0.2.0 derives the cookie from the configured address, whatever is behind it.
func TestCookieOfAHostNameIsUnchanged(t *testing.T) {
	port := textBackend(t, "named")
	n, b := newNode(t, Options{}), nodetest.NewBuild().Route("/api", port)
	b.Routes["/api"].Sticky, b.Pools["/api"].Backends[0].Host = &resourcev1.Sticky{Cookie: "s"}, "localhost"
	n.SetSharedSecrets([][]byte{[]byte("secret")})
	apply(t, n, 1, b)
	testenv.Eventually(t, "localhost is resolved", func() bool { return len(n.Routes().Backends()[0].GetEndpoints()) > 0 })
	key, _ := hkdf.Key(sha256.New, []byte("secret"), nil, "pyserve sticky cookies", sha256.Size)
	mac := hmac.New(sha256.New, key)
	fmt.Fprint(mac, "localhost:", port)
	released := "s=" + base64.RawURLEncoding.EncodeToString(mac.Sum(nil)[:16])
	if _, _, got := getAPI(t, n, ""); got != released {
		t.Errorf("cookie %q, want %q", got, released)
	}
	if _, _, got := getAPI(t, n, released); got != "" {
		t.Errorf("the cookie was replaced by %q", got)
	}
}

func TestRemovedEndpointLosesItsTunnels(t *testing.T) {
	n := newNode(t, Options{TunnelRemovalTime: time.Millisecond})
	apply(t, n, 1, serviceRoute())
	old, _ := echoBackend(t)
	next, _ := echoBackend(t)
	n.SetEndpoints("service:api", loopbackEndpoints(old))
	c := dialWebSocket(t, n, "/api")
	n.SetEndpoints("service:api", loopbackEndpoints(old, next))
	wantEcho(t, c)
	query := &fleetv1.EndpointQuery{Key: "service:api", Addresses: []string{loopbackEndpoints(old)[0].Address}}
	if got := n.EndpointProgress(query).GetOpen(); got != 1 {
		t.Errorf("%d open, want the tunnel", got)
	}
	n.SetEndpoints("service:api", loopbackEndpoints(next))
	wantGoingAway(t, c)
	c.Close()
	testenv.Eventually(t, "the endpoint is forgotten", func() bool { return len(n.Routes().Backends()[0].GetEndpoints()) == 1 })
}

func TestFailingEndpointIsEjected(t *testing.T) {
	n, b := newNode(t, Options{}), serviceRoute()
	hour := durationpb.New(time.Hour)
	b.Pools["/api"].OutlierDetection = &resourcev1.OutlierDetection{
		ConsecutiveFailures: 2, Interval: hour, BaseEjectionTime: hour, MaxEjectionTime: hour, MaxEjectionPercent: 50,
	}
	apply(t, n, 1, b)
	list := loopbackEndpoints(newStatusBackend(t, 503).port, newStatusBackend(t, 200).port)
	n.SetEndpoints("service:api", list)
	testenv.Eventually(t, "the endpoint is ejected", func() bool {
		getAPI(t, n, "")
		return n.Routes().Backends()[0].GetReason() == "1 of 2 endpoints failing"
	})
	if got := n.Evidence(list[0].Address).GetEvidence(); len(got) != 1 || got[0].GetEndpoint() != list[0].Address {
		t.Errorf("evidence %v, want one entry for %s", got, list[0].Address)
	}
}

func TestFailedConnectTriesTheOtherEndpoints(t *testing.T) {
	ports := []uint32{textBackend(t, "live")}
	for range 5 {
		ports = append(ports, proxytest.ClosedPort(t))
	}
	n := newNode(t, Options{})
	apply(t, n, 1, serviceRoute())
	n.SetEndpoints("service:api", loopbackEndpoints(ports...))
	for range 6 {
		if status, _, _ := getAPI(t, n, ""); status != http.StatusOK {
			t.Fatalf("status %d, want 200", status)
		}
	}
}

// serveSocket serves HTTP on a Unix socket and responds with the request's Host.
func serveSocket(t *testing.T, path string) *http.Server {
	t.Helper()
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "from "+r.Host) })}
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	return s
}

func TestBackendOnAUnixSocket(t *testing.T) {
	directory, err := os.MkdirTemp("", "s") // t.TempDir may be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(directory) })
	path := filepath.Join(directory, "app.sock")
	b := nodetest.NewBuild().Route("/a", 1)
	for _, p := range b.Pools {
		p.Backends = []*resourcev1.Backend{{Socket: path, Weight: 1}}
		p.HealthCheck = &resourcev1.HealthCheck{
			Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_HTTP, Path: "/", Interval: durationpb.New(50 * time.Millisecond),
			Timeout: durationpb.New(time.Second), HealthyThreshold: 1, UnhealthyThreshold: 1,
			ExpectedStatuses: []*resourcev1.StatusRange{{First: 200, Last: 200}},
		}
	}
	// Other nodes' votes are ignored, since the path refers to a different server there.
	n := newNode(t, Options{Listen: "127.0.0.1:0", Name: "a", PublishVotes: func([]byte) string {
		t.Error("a vote on a Unix socket was published")
		return ""
	}})
	n.SetMembers([]string{"a", "b", "c"})
	apply(t, n, 1, b)
	reported := func(state fleetv1.BackendState, reason string) func() bool {
		return func() bool {
			for s := range n.Routes().EachBackend() {
				return s.Address == "unix:"+path && s.State == state && s.Reason == reason
			}
			return false
		}
	}
	testenv.Eventually(t, "the missing socket is reported",
		reported(fleetv1.BackendState_BACKEND_STATE_UNHEALTHY, "the socket does not exist on this node"))
	first := serveSocket(t, path)
	testenv.Eventually(t, "the backend is healthy", reported(fleetv1.BackendState_BACKEND_STATE_HEALTHY, ""))
	c := client(t, nil)
	get := func() {
		t.Helper()
		response, err := c.Post("http://"+n.ListenAddress()+"/a", "", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if body, err := io.ReadAll(response.Body); err != nil || string(body) != "from localhost" {
			t.Errorf("%s %q %v", response.Status, body, err)
		}
	}
	get()
	get()
	first.Close()
	serveSocket(t, path)
	get() // must not use the connection to the first server
}

func TestUnreadyPodKeepsOnlyItsTunnels(t *testing.T) {
	const key = "kubernetes:shop/api"
	n, b := newNode(t, Options{TunnelRemovalTime: time.Millisecond}), serviceRoute()
	b.Pools["/api"].Backends[0] = &resourcev1.Backend{
		Kubernetes: &resourcev1.KubernetesService{Namespace: "shop", Name: "api"}, Weight: 1,
	}
	b.Routes["/api"].Sticky = &resourcev1.Sticky{Cookie: "s"}
	apply(t, n, 1, b)
	old, _ := echoBackend(t)
	n.SetEndpoints(key, loopbackEndpoints(old))
	c := dialWebSocket(t, n, "/api")
	_, _, cookie := getAPI(t, n, "")
	owner := n.registry.BackendsOf(key)[0].Endpoints()[0]
	pool := n.live.Load().routeFor(proxy.TunnelOwner{Key: model.RouteKey(b.Routes["/api"]), Route: "/api"})

	pods := loopbackEndpoints(old, textBackend(t, "next"))
	for _, state := range []model.EndpointState{model.EndpointTerminating, model.EndpointPending} {
		pods[0].State = state
		n.SetEndpoints(key, slices.Clone(pods))
		if _, body, _ := getAPI(t, n, cookie); body != "next /" {
			t.Errorf("state %d: a sticky client got %q, want the ready pod", state, body)
		}
		for _, p := range pool.EachPool {
			if !p.KeepsTunnel(owner.Configured(), owner.Endpoint()) {
				t.Errorf("state %d: the pod loses its tunnels", state)
			}
		}
	}

	n.SetEndpoints(key, slices.Clone(pods[:1]))
	if status, _, _ := getAPI(t, n, cookie); status != http.StatusServiceUnavailable {
		t.Errorf("without a ready pod, the status is %d, want 503", status)
	}
	if got := n.Routes().Backends()[0]; got.GetState() != fleetv1.BackendState_BACKEND_STATE_UNHEALTHY {
		t.Errorf("without a ready pod, the backend is %v, want unhealthy", got)
	}
	wantEcho(t, c)

	n.SetEndpoints(key, slices.Clone(pods[1:]))
	wantGoingAway(t, c)
}
