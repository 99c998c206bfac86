package controlplane

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/agent"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// timeout is reached only by a hang.
const timeout = time.Minute

var discard = slog.New(slog.DiscardHandler)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// services is an endpoint source. Services that were never set have one endpoint, which responds with 200.
type services struct {
	fallback []model.Endpoint

	mu      sync.Mutex
	lists   map[string][]model.Endpoint
	watches map[*func([]model.Endpoint, error)]string
}

func (s *services) Watch(ctx context.Context, b *resourcev1.Backend, update func([]model.Endpoint, error)) {
	name := b.GetKubernetes().GetName()
	s.mu.Lock()
	list, ok := s.lists[name]
	if !ok {
		list = s.fallback
	}
	s.watches[&update] = name
	update(list, nil)
	s.mu.Unlock()
	<-ctx.Done()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.watches, &update)
}

func (s *services) set(name string, list []model.Endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lists[name] = list
	for update, watched := range s.watches {
		if watched == name {
			(*update)(list, nil)
		}
	}
}

func (s *services) watchCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.watches)
}

// backend returns an endpoint that responds with status.
func backend(t testing.TB, status int) []model.Endpoint {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }))
	t.Cleanup(s.Close)
	return []model.Endpoint{{Address: s.Listener.Addr().String()}}
}

// controller accepts connections for the leader's Server.
type controller struct {
	t        testing.TB
	address  string
	services *services
	leader   atomic.Pointer[Server]
}

func newController(t testing.TB) *controller {
	c := &controller{t: t, services: &services{
		fallback: backend(t, http.StatusOK), lists: map[string][]model.Endpoint{},
		watches: map[*func([]model.Endpoint, error)]string{},
	}}
	c.elect(0)
	c.address = listen(t, func(ctx context.Context, conn net.Conn) { c.leader.Load().ServeConn(ctx, conn) })
	return c
}

// listen calls serve for each connection until the test ends.
func listen(t testing.TB, serve func(context.Context, net.Conn)) (address string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var group sync.WaitGroup
	group.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			group.Go(func() { serve(ctx, conn) })
		}
	})
	t.Cleanup(func() {
		cancel()
		l.Close()
		group.Wait()
	})
	return l.Addr().String()
}

// elect makes a Server with an empty disk and a skewed clock the leader.
func (c *controller) elect(skew time.Duration) {
	s := NewServer(Options{Dir: c.t.TempDir(), Endpoints: c.services, Version: "test", Logger: discard})
	s.now = func() time.Time { return time.Now().Add(skew) }
	c.leader.Store(s)
}

type gateway struct {
	*Cluster
	*controller
	keys    map[string][]byte
	changed chan struct{}
	close   func()
}

func (c *controller) create(name string) *gateway {
	keys, err := GenerateKeys(name)
	check(c.t, err)
	return c.open(name, keys)
}

func (c *controller) open(name string, keys map[string][]byte) *gateway {
	g := &gateway{controller: c, keys: keys, changed: make(chan struct{}, 1)}
	var err error
	g.Cluster, err = c.leader.Load().Open(c.t.Context(), name, keys, func() {
		select {
		case g.changed <- struct{}{}:
		default:
		}
	})
	check(c.t, err)
	g.close = sync.OnceFunc(func() {
		if err := g.Close(); err != nil {
			c.t.Error(err)
		}
	})
	c.t.Cleanup(g.close)
	return g
}

// routes returns a config that routes /NAME to each named Service.
func routes(names ...string) Config {
	text := "server:\n  timeouts: {shutdown_delay: 0s}\n  defaults: {health_check: {type: none}}\n  reverse_proxy:\n"
	for _, name := range names {
		text += fmt.Sprintf("    - {name: %s, path: /%[1]s, backends: [{kubernetes: shop/%[1]s, port: http}]}\n", name)
	}
	return configOf(strings.Join(names, ","), text)
}

// configOf parses a config, in which every file contains "secret-value".
func configOf(digest, text string) Config {
	files := func(string) ([]byte, error) { return []byte("secret-value"), nil }
	resources, problems := config.Parse([]byte(text), files, config.AllowEmpty)
	c := Config{Digest: digest, Resources: resources, Text: func() []byte { return []byte(text) }}
	if resources == nil {
		c.Err = fmt.Errorf("%v", problems)
	}
	return c
}

// await waits for a state, relying on notifications only.
func (g *gateway) await(want State) Status {
	g.t.Helper()
	for {
		if s := g.Status(); s.State == want {
			return s
		} else if s.State == Rejected {
			g.t.Fatal(s.Message)
		}
		select {
		case <-g.changed:
		case <-time.After(timeout):
			g.t.Fatalf("status is %+v, want state %d", g.Status(), want)
		}
	}
}

// connect connects with a pyservectl context.
func (g *gateway) connect(file []byte) *grpc.ClientConn {
	c, err := identity.ContextFromText(ContextKey, string(file))
	check(g.t, err)
	config, err := c.ReaderTLS()
	check(g.t, err)
	conn, err := grpc.NewClient("passthrough:///"+g.address, grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithNoProxy())
	check(g.t, err)
	g.t.Cleanup(func() { conn.Close() })
	return conn
}

func (g *gateway) viewer() operatorv1.OperatorClient {
	return operatorv1.NewOperatorClient(g.connect(g.keys[ContextKey]))
}

// pod is a node with its agent. It only pretends to gossip.
type pod struct {
	t        testing.TB
	dir      string
	node     *node.Node
	identity atomic.Pointer[agent.Identity]
	hasPeers atomic.Bool
	client   *http.Client
	stop     func()
}

// startPod starts a node, which enrolls through address in the background.
func (g *gateway) startPod(name, address string) *pod {
	t, dir, token := g.t, g.t.TempDir(), string(g.keys[JoinTokenKey])
	n, err := node.New(node.Options{Listen: "127.0.0.1:0"})
	check(t, err)
	p := &pod{t: t, dir: dir, node: n, client: &http.Client{Transport: &http.Transport{}, Timeout: timeout}}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		controls := []string{address}
		id, err := agent.Enroll(ctx, agent.EnrollOptions{Controls: controls, Token: token, Name: name, DataDir: dir, Logger: discard})
		var a *agent.Agent
		if err == nil {
			a, err = agent.New(agent.Options{
				Node: n, Identity: id, Controls: controls, DataDir: dir, Ephemeral: true, Token: token, Logger: discard,
				Gossip:     func() string { return name + ".invalid:7946" },
				OnIdentity: func(id *agent.Identity) error { p.identity.Store(id); return nil },
				Peers: func() []agent.Peer {
					if p.hasPeers.Load() {
						return []agent.Peer{{}}
					}
					return nil
				},
			})
		}
		if err == nil {
			a.Boot()
			a.Run(ctx)
		} else if ctx.Err() == nil {
			t.Errorf("pod %s: %v", name, err)
		}
	})
	p.stop = sync.OnceFunc(func() {
		cancel()
		running.Wait()
		p.client.CloseIdleConnections()
		if err := n.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(p.stop)
	return p
}

// readyPod starts a node and waits until it is ready.
func (g *gateway) readyPod(name string) *pod {
	p := g.startPod(name, g.address)
	testenv.Within(g.t, timeout, name+" is ready", func() bool {
		if s := g.Status(); s.State == Rejected {
			g.t.Fatal(s.Message)
		}
		return p.node.Ready()
	})
	return p
}

// get returns the status of a request, or zero after an error.
func (p *pod) get(path string) int {
	response, err := p.client.Get("http://" + p.node.ListenAddress() + path)
	if err != nil {
		p.t.Errorf("GET %s: %v", path, err)
		return 0
	}
	defer response.Body.Close()
	io.Copy(io.Discard, response.Body)
	return response.StatusCode
}

func (p *pod) expect(path string, want int) {
	p.t.Helper()
	if got := p.get(path); got != want {
		p.t.Errorf("GET %s: got %d, want %d", path, got, want)
	}
}

func (p *pod) await(path string, want int) {
	p.t.Helper()
	testenv.Within(p.t, timeout, fmt.Sprintf("GET %s returns %d", path, want), func() bool { return p.get(path) == want })
}
