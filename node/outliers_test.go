package node

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/upstream/health"
	"github.com/pyserve/pyserve/node/upstream/vote"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// statusBackend responds with a configurable status.
type statusBackend struct {
	port     uint32
	status   atomic.Int32
	requests atomic.Int32
}

func newStatusBackend(t *testing.T, status int) *statusBackend {
	t.Helper()
	m := &statusBackend{}
	m.status.Store(int32(status))
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		m.requests.Add(1)
		w.WriteHeader(int(m.status.Load()))
	}))
	t.Cleanup(s.Close)
	m.port = uint32(s.Listener.Addr().(*net.TCPAddr).Port)
	return m
}

// outlierBuild returns a route with outlier detection, whose first ejection has the given duration.
func outlierBuild(ejection time.Duration, backends ...*statusBackend) *nodetest.Build {
	var ports []uint32
	for _, m := range backends {
		ports = append(ports, m.port)
	}
	b := nodetest.NewBuild().Route("/", ports...)
	b.Pools["/"].OutlierDetection = &resourcev1.OutlierDetection{
		ConsecutiveFailures: 3, BaseEjectionTime: durationpb.New(ejection), MaxEjectionTime: durationpb.New(ejection),
		Interval: durationpb.New(10 * time.Second), MinimumRequests: 20, MaxEjectionPercent: 50, PanicPercent: 50,
	}
	return b
}

func ejected(n *Node) (reasons []string) {
	for s := range n.Routes().EachBackend() {
		if s.State == fleetv1.BackendState_BACKEND_STATE_EJECTED {
			reasons = append(reasons, s.Reason)
		}
	}
	return reasons
}

func get(t *testing.T, n *Node) (status int) {
	t.Helper()
	res, err := client(t, nil).Get("http://" + n.ListenAddress() + "/")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	io.Copy(io.Discard, res.Body)
	return res.StatusCode
}

func TestFailingBackendIsEjectedAndReturns(t *testing.T) {
	t.Parallel()
	n := newNode(t, Options{})
	bad, good := newStatusBackend(t, http.StatusServiceUnavailable), newStatusBackend(t, http.StatusOK)
	apply(t, n, 1, outlierBuild(5*time.Second, bad, good)) // long enough to observe on a busy machine
	for len(ejected(n)) == 0 && bad.requests.Load() < 20 {
		get(t, n)
	}
	if r := ejected(n); len(r) != 1 || r[0] != "3 failures in a row" || bad.requests.Load() != 3 {
		t.Fatalf("%q after %d requests", r, bad.requests.Load())
	}
	testenv.Eventually(t, "the backend is no longer ejected", func() bool { return len(ejected(n)) == 0 })
	bad.status.Store(http.StatusOK)
	testenv.Eventually(t, "the backend gets requests again", func() bool { get(t, n); return bad.requests.Load() > 3 })
}

func TestEjectedBackendGetsNoRequests(t *testing.T) {
	n := newNode(t, Options{})
	bad, good := newStatusBackend(t, http.StatusInternalServerError), newStatusBackend(t, http.StatusOK)
	apply(t, n, 1, outlierBuild(time.Hour, bad, good))
	for len(ejected(n)) == 0 {
		get(t, n)
	}
	for range 20 {
		if status := get(t, n); status != http.StatusOK {
			t.Fatal(status)
		}
	}
	// A changed pool is a new pool, which keeps the ejections.
	third := newStatusBackend(t, http.StatusOK)
	apply(t, n, 2, outlierBuild(time.Hour, bad, good, third))
	before := bad.requests.Load()
	for range 20 {
		get(t, n)
	}
	if len(ejected(n)) != 1 || bad.requests.Load() != before || third.requests.Load() == 0 {
		t.Errorf("after an apply: %q, %d more requests", ejected(n), bad.requests.Load()-before)
	}
	apply(t, n, 3, nodetest.NewBuild().Route("/", bad.port, good.port, third.port))
	testenv.Eventually(t, "the backend gets requests without outlier detection", func() bool {
		get(t, n)
		return bad.requests.Load() > before
	})
}

func TestBackendWithTruncatedResponsesIsEjected(t *testing.T) {
	n := newNode(t, Options{})
	broken := nodetest.NewRawBackend(t, func(c net.Conn) {
		if _, err := nodetest.ReadHead(bufio.NewReader(c)); err == nil {
			io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhello")
		}
	})
	b := outlierBuild(time.Hour, newStatusBackend(t, http.StatusOK), &statusBackend{port: broken.Port()})
	apply(t, n, 1, b)
	for range 20 {
		if res, err := client(t, nil).Get("http://" + n.ListenAddress() + "/"); err == nil {
			io.Copy(io.Discard, res.Body)
			res.Body.Close()
		}
	}
	testenv.Eventually(t, "the backend is ejected", func() bool {
		r := ejected(n)
		return len(r) == 1 && r[0] == "3 failures in a row"
	})
}

// Requests of the previous generation may cause an ejection, which the live pool must apply.
func TestEjectionByOlderRequestsReachesTheLivePool(t *testing.T) {
	n := newNode(t, Options{})
	arrived, release := make(chan struct{}, 3), make(chan struct{})
	var received atomic.Int32
	slow := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		received.Add(1)
		arrived <- struct{}{}
		<-release
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	t.Cleanup(slow.Close)
	slowBackend := &statusBackend{port: uint32(slow.Listener.Addr().(*net.TCPAddr).Port)}
	good, other := newStatusBackend(t, http.StatusOK), newStatusBackend(t, http.StatusOK)
	apply(t, n, 1, outlierBuild(time.Hour, slowBackend, good))
	var requests sync.WaitGroup
	for range 6 { // three of them go to the slow backend
		requests.Go(func() { get(t, n) })
	}
	for range 3 {
		<-arrived
	}
	apply(t, n, 2, outlierBuild(time.Hour, slowBackend, good, other))
	close(release)
	requests.Wait()
	testenv.Eventually(t, "the live pool sends the slow backend no requests", func() bool {
		before := received.Load()
		for range 6 {
			get(t, n)
		}
		return received.Load() == before
	})
}

func TestOnlyBackendIsNotEjected(t *testing.T) {
	n := newNode(t, Options{})
	bad := newStatusBackend(t, http.StatusInternalServerError)
	apply(t, n, 1, outlierBuild(time.Hour, bad))
	for range 10 {
		if status := get(t, n); status != http.StatusInternalServerError {
			t.Fatal(status)
		}
	}
}

func TestEjectedBackendIsUsedIfTooFewRemain(t *testing.T) {
	n := newNode(t, Options{})
	bad, good := newStatusBackend(t, http.StatusInternalServerError), newStatusBackend(t, http.StatusOK)
	b := outlierBuild(time.Hour, bad, good)
	b.Pools["/"].OutlierDetection.PanicPercent = 51
	apply(t, n, 1, b)
	for len(ejected(n)) == 0 {
		get(t, n)
	}
	before := bad.requests.Load()
	for range 20 {
		get(t, n)
	}
	if got := bad.requests.Load() - before; got != 10 {
		t.Errorf("the ejected backend got %d of 20 requests, want 10", got)
	}
}

// newCluster returns nodes that receive each other's votes immediately.
func newCluster(t *testing.T, names ...string) []*Node {
	t.Helper()
	nodes := make([]*Node, len(names))
	deliveries := make(chan func(), 1024)
	for i, name := range names {
		nodes[i] = newNode(t, Options{Name: name, dialContext: dialLoopback, PublishVotes: func(message []byte) string {
			deliveries <- func() {
				for _, other := range nodes {
					if other != nodes[i] {
						other.ReceiveVotes(health.Received{From: name, Payload: message})
					}
				}
			}
			return ""
		}})
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for deliver := range deliveries {
			if deliver == nil {
				return
			}
			deliver()
		}
	}()
	t.Cleanup(func() { deliveries <- nil; <-done })
	for _, n := range nodes {
		n.SetMembers(names)
	}
	return nodes
}

// onAnotherMachine gives the backends an address whose health nodes share. It needs dialLoopback.
func onAnotherMachine(b *nodetest.Build) *nodetest.Build {
	for _, pool := range b.Pools {
		for _, backend := range pool.Backends {
			backend.Host = "192.0.2.1"
		}
	}
	return b
}

func dialLoopback(ctx context.Context, network, address string) (net.Conn, error) {
	_, port, _ := net.SplitHostPort(address)
	return new(net.Dialer).DialContext(ctx, network, "127.0.0.1:"+port)
}

func TestEjectionOfALoopbackBackendIsNotPublished(t *testing.T) {
	nodes := newCluster(t, "a", "b", "c")
	local, remote := newStatusBackend(t, http.StatusServiceUnavailable), newStatusBackend(t, http.StatusServiceUnavailable)
	good := newStatusBackend(t, http.StatusOK)
	var keys []vote.Key
	for i, b := range []*nodetest.Build{
		outlierBuild(time.Hour, local, good), onAnotherMachine(outlierBuild(time.Hour, remote, good)),
	} {
		apply(t, nodes[0], uint64(i+1), b)
		for len(ejected(nodes[0])) == 0 {
			get(t, nodes[0])
		}
		keys = append(keys, poolBackend{"/", nodeBackend(nodes[0], []*statusBackend{local, remote}[i])}.key())
	}

	testenv.Eventually(t, "the later ejection arrives", func() bool {
		by, _ := nodes[1].prober.RemoteEjections(keys[1])
		return by == 1
	})
	if by, _ := nodes[1].prober.RemoteEjections(keys[0]); by != 0 {
		t.Errorf("%d nodes have published the ejection of the loopback backend", by)
	}
}

func TestNodesShareEjections(t *testing.T) {
	nodes := newCluster(t, "a", "b", "c")
	bad, good := newStatusBackend(t, http.StatusServiceUnavailable), newStatusBackend(t, http.StatusOK)
	for _, n := range nodes {
		apply(t, n, 1, onAnotherMachine(outlierBuild(time.Hour, bad, good)))
	}
	for len(ejected(nodes[0])) == 0 {
		get(t, nodes[0])
	}
	if len(ejected(nodes[1])) > 0 || len(ejected(nodes[2])) > 0 {
		t.Fatal("the ejection by a single node was applied by another node")
	}
	received := func(n *Node) func() bool {
		return func() bool {
			id := nodeBackend(n, bad)
			ejectedBy, _ := n.prober.RemoteEjections(poolBackend{"/", id}.key())
			n.outliers.update()
			return ejectedBy == 1
		}
	}
	testenv.Eventually(t, "b has received the ejection", received(nodes[1]))
	before := bad.requests.Load()
	for len(ejected(nodes[1])) == 0 {
		get(t, nodes[1])
	}
	if got := bad.requests.Load() - before; got != 1 {
		t.Errorf("b sent the bad backend %d requests, want 1", got)
	}
	before = bad.requests.Load()
	testenv.Eventually(t, "c applies the ejections of a and b", func() bool { return len(ejected(nodes[2])) == 1 })
	nodes[2].outliers.update() // waits until the pool reflects the ejection
	for range 10 {
		get(t, nodes[2])
	}
	if bad.requests.Load() != before {
		t.Error("c has sent the ejected backend requests")
	}
}

func nodeBackend(n *Node, m *statusBackend) (id [16]byte) {
	for _, member := range poolOf(n.live.Load().route("/")).Members() {
		if member.Backend.Spec().Port == m.port {
			id = member.Backend.Identity()
		}
	}
	return id
}

func TestBackendThatClosesConnectionsIsEjectedByDefault(t *testing.T) {
	n := newNode(t, Options{})
	var requests atomic.Int32
	broken := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		requests.Add(1)
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(broken.Close)
	good := newStatusBackend(t, http.StatusOK)
	apply(t, n, 1, nodetest.NewBuild().Route("/", uint32(broken.Listener.Addr().(*net.TCPAddr).Port), good.port))
	for range 20 {
		if status := get(t, n); status != http.StatusOK {
			t.Errorf("status %d", status)
		}
	}
	if len(ejected(n)) != 1 || requests.Load() < 3 {
		t.Errorf("%d backends are ejected after %d requests without a response", len(ejected(n)), requests.Load())
	}
}

func TestHangingBackendIsEjectedByDefault(t *testing.T) {
	t.Parallel()
	n := newNode(t, Options{})
	hung := nodetest.NewRawBackend(t, func(c net.Conn) { io.Copy(io.Discard, c) })
	good := newStatusBackend(t, http.StatusOK)
	apply(t, n, 1, nodetest.NewBuild().Route("/", hung.Port(), good.port))
	var waiting []net.Conn
	for range 6 { // half of them go to the hanging backend
		c := nodetest.Dial(t, n.ListenAddress())
		io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		waiting = append(waiting, c)
	}
	testenv.Eventually(t, "the hanging backend is ejected", func() bool { return len(ejected(n)) == 1 })
	for range 5 {
		if status := get(t, n); status != http.StatusOK {
			t.Errorf("status %d", status)
		}
	}
	for _, c := range waiting {
		c.Close()
	}
}

func TestUnhealthyBackendIsUsedIfNoHealthyOneCanBeReached(t *testing.T) {
	n := newNode(t, Options{})
	healthy := proxytest.StoppableBackend(t, func(http.ResponseWriter, *http.Request) {})
	unhealthy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/healthz" {
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	t.Cleanup(unhealthy.Close)
	b := nodetest.NewBuild().Route("/", portOf(healthy), portOf(unhealthy))
	b.Pools["/"].HealthCheck = &resourcev1.HealthCheck{
		Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_HTTP, Path: "/healthz",
		Interval: durationpb.New(time.Hour), Timeout: durationpb.New(10 * time.Second),
		ExpectedStatuses: []*resourcev1.StatusRange{{First: 200, Last: 299}},
	}
	apply(t, n, 1, b)
	testenv.Eventually(t, "both are probed", func() bool {
		states := make(map[fleetv1.BackendState]bool)
		for s := range n.Routes().EachBackend() {
			states[s.State] = true
		}
		return states[fleetv1.BackendState_BACKEND_STATE_HEALTHY] && states[fleetv1.BackendState_BACKEND_STATE_UNHEALTHY]
	})
	healthy.Close()
	for range 5 {
		if status := get(t, n); status != http.StatusOK {
			t.Errorf("status %d", status)
		}
	}
}
