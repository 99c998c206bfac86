package controlplane

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

func TestGatewaysShareAPort(t *testing.T) {
	t.Parallel()
	c := newController(t)
	one, two := c.create("shop/one"), c.create("shop/two")
	early := one.startPod("pod", c.address) // before there is a config
	two.SetConfig(routes("b"))
	late := two.readyPod("pod")
	if early.node.Ready() {
		t.Error("a node is ready before its Gateway has a config")
	}
	one.SetConfig(routes("a"))
	if got := one.await(Serving).Digest; got != "a" {
		t.Errorf("got digest %q, want a", got)
	}
	early.expect("/a", http.StatusOK)
	early.expect("/b", http.StatusNotFound)
	late.expect("/a", http.StatusNotFound)
	late.expect("/b", http.StatusOK)

	one.close()
	two.close()
	if left, err := os.ReadDir(one.server.options.Dir); err != nil || len(left) > 0 {
		t.Errorf("after Close, the directory has %v, %v; want nothing", left, err)
	}
	early.expect("/a", http.StatusOK)
}

func TestServingMeansThatTheNewestConfigIsServed(t *testing.T) {
	t.Parallel()
	g := newController(t).create("shop/web")
	g.SetConfig(routes("s0"))
	p := g.readyPod("pod")
	for round := range 5 {
		var name string
		for i := range 4 {
			name = fmt.Sprintf("s%d-%d", round, i)
			g.SetConfig(routes(name))
		}
		if got := g.await(Serving).Digest; got != name {
			t.Fatalf("got digest %q, want %q", got, name)
		}
		p.expect("/"+name, http.StatusOK) // with its endpoints
	}
	testenv.Within(t, timeout, "the watches of old configs end", func() bool { return g.services.watchCount() == 1 })

	g.update(func() { g.reconnecting = false })
	p.stop()
	g.await(NoNodes)
}

func TestEndpointsHaveNoGracePeriod(t *testing.T) {
	t.Parallel()
	g := newController(t).create("shop/web")
	g.services.set("empty", nil)
	g.SetConfig(routes("a", "empty"))
	p := g.readyPod("pod")
	p.expect("/a", http.StatusOK)
	p.expect("/empty", http.StatusServiceUnavailable)

	g.services.set("a", nil)
	g.services.set("empty", backend(t, http.StatusAccepted))
	p.await("/empty", http.StatusAccepted)
	g.SetConfig(routes("a", "empty", "b")) // follows both lists on the stream
	g.await(Serving)
	p.expect("/a", http.StatusServiceUnavailable)
}

func TestRejectedConfig(t *testing.T) {
	t.Parallel()
	g := newController(t).create("shop/web")
	g.SetConfig(routes("a"))
	p := g.readyPod("pod")
	busy := porttest.Listen(t)
	defer busy.Close()
	for i, c := range []struct{ text, want string }{
		{"server: {port: many}", "server.port"},
		{fmt.Sprintf("server: {listeners: [{name: busy, host: 127.0.0.1, port: %d}]}", busy.Addr().(*net.TCPAddr).Port),
			"node pod rejects the config"},
	} {
		g.SetConfig(configOf(c.text, c.text))
		if got := g.await(Rejected).Message; !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q in it", c.text, got, c.want)
		}
		g.services.set("a", backend(t, http.StatusCreated+i)) // the previous config still gets its endpoints
		p.await("/a", http.StatusCreated+i)
	}
	g.SetConfig(routes("b"))
	g.await(Serving)
	p.expect("/b", http.StatusOK)
}

func TestNodesFollowANewLeader(t *testing.T) {
	t.Parallel()
	for name, skew := range map[string]time.Duration{"same clock": 0, "slow clock": -time.Hour, "fast clock": time.Minute} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newController(t)
			old := c.create("shop/web")
			old.SetConfig(routes("a"))
			p := old.readyPod("pod")
			old.SetConfig(routes("a", "b")) // a higher revision than the new leader's
			old.await(Serving)

			ctx, cancel := context.WithCancel(t.Context())
			var traffic sync.WaitGroup
			traffic.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
					p.expect("/a", http.StatusOK)
				}
			})
			defer traffic.Wait()
			defer cancel()
			c.elect(skew)
			old.close()
			g := c.open("shop/web", old.keys)
			g.SetConfig(routes("a", "c"))
			g.await(Serving)
			p.expect("/c", http.StatusOK)
			c.services.set("c", backend(t, http.StatusAccepted))
			p.await("/c", http.StatusAccepted)
			if got := p.identity.Load().Controls; len(got) > 0 {
				t.Errorf("the node learned the addresses %v, want none", got)
			}
		})
	}
}

func TestSessionsSurviveANewLeader(t *testing.T) {
	t.Parallel()
	g := newController(t).create("shop/web")
	g.SetConfig(routes("a"))
	p := g.readyPod("pod")
	testenv.Within(t, timeout, "the node stores the session key of the Secret", func() bool {
		files, _ := os.ReadDir(p.dir)
		return slices.ContainsFunc(files, func(f os.DirEntry) bool {
			data, _ := os.ReadFile(p.dir + "/" + f.Name())
			return bytes.Contains(data, g.keys[sessionKey])
		})
	})
}

// relay forwards connections to address. It stalls while frozen is locked, and closes them once kill is called.
func relay(t *testing.T, address string, frozen *sync.RWMutex) (_ string, kill func()) {
	killed, kill := context.WithCancel(context.Background())
	forward := func(to, from net.Conn) {
		defer to.Close()
		io.Copy(splicedConn{Conn: to, w: gatedWriter{to, frozen}}, from)
	}
	return listen(t, func(_ context.Context, conn net.Conn) {
		defer conn.Close()
		if killed.Err() != nil {
			return
		}
		if leader, err := net.Dial("tcp", address); err == nil {
			defer context.AfterFunc(killed, func() { leader.Close() })()
			var both sync.WaitGroup
			both.Go(func() { forward(leader, conn) })
			forward(conn, leader)
			both.Wait()
		}
	}), kill
}

type gatedWriter struct {
	io.Writer
	gate *sync.RWMutex
}

func (w gatedWriter) Write(p []byte) (int, error) {
	w.gate.RLock()
	defer w.gate.RUnlock()
	return w.Writer.Write(p)
}

func TestFrozenPodDelaysNoOtherPod(t *testing.T) {
	t.Parallel()
	g := newController(t).create("shop/web")
	g.SetConfig(routes("a"))
	var frozen sync.RWMutex
	address, _ := relay(t, g.address, &frozen)
	slow, fast := g.startPod("slow", address), g.readyPod("fast")
	testenv.Within(t, timeout, "both pods serve", slow.node.Ready)

	frozen.Lock()
	thaw := sync.OnceFunc(frozen.Unlock)
	defer thaw()
	for _, name := range []string{"b", "c"} {
		g.SetConfig(routes(name))
		fast.await("/"+name, http.StatusOK)
	}
	// The keepalive disconnects the node after some seconds.
	if s := g.Status(); s.State != Pending && g.control.Fleet().Connected("slow") {
		t.Errorf("got status %+v while a node serves an old config, want Pending", s)
	}
	thaw()
	slow.await("/c", http.StatusOK)
	g.await(Serving)
}

func TestKilledContainerRestartsWithoutItsDisk(t *testing.T) {
	t.Parallel()
	g := newController(t).create("shop/web")
	g.SetConfig(routes("a"))
	address, kill := relay(t, g.address, new(sync.RWMutex))
	testenv.Within(t, timeout, "the pod is ready", g.startPod("pod", address).node.Ready)
	kill()
	testenv.Within(t, timeout, "the pod is disconnected", func() bool { return !g.control.Fleet().Connected("pod") })
	g.readyPod("pod").expect("/a", http.StatusOK)
}

func TestGossip(t *testing.T) {
	t.Parallel()
	g := newController(t).create("shop/web")
	g.SetConfig(routes("a"))
	pods, viewer := []*pod{g.readyPod("one")}, g.viewer()
	awaitStates := func(want string) {
		t.Helper()
		testenv.Poll(t, timeout, 50*time.Millisecond, "gossip states", func() string {
			m, err := viewer.GetStatus(t.Context(), &operatorv1.GetStatusRequest{})
			check(t, err)
			var got string
			for _, n := range m.GetNodes() {
				got += n.GetHost() + "=" + n.GetGossip() + " "
			}
			if got == want {
				return ""
			}
			return fmt.Sprintf("got %q, want %q", got, want)
		})
	}
	awaitStates("one.invalid=alive ")
	pods = append(pods, g.readyPod("two"))
	awaitStates("one.invalid=suspect two.invalid=suspect ")
	for _, p := range pods {
		testenv.Within(t, timeout, "each node has both seeds", func() bool {
			return slices.Equal(p.identity.Load().GossipSeeds, []string{"one.invalid:7946", "two.invalid:7946"})
		})
		p.hasPeers.Store(true)
	}
	awaitStates("one.invalid=alive two.invalid=alive ")
	for _, f := range g.control.Problems(t.Context(), nil) {
		t.Errorf("got finding %q, want none", f.Title)
	}
}

func TestRecentRevisionsHaveTheirConfig(t *testing.T) {
	t.Parallel()
	g := newController(t).create("shop/web")
	g.update(func() { g.reconnecting = false })
	const count = 12
	text := func(revision int) string {
		return fmt.Sprintf("server: {reverse_proxy: [{port: %d, request_headers: {set: {X-Key: {file: key}}}}]}", revision)
	}
	for revision := 1; revision <= count; revision++ {
		c := configOf(text(revision), text(revision))
		for i := range 10_000 { // only ten configs of this size are kept
			c.Resources.Routes[fmt.Sprint(i)] = unusedRoute
		}
		g.SetConfig(c)
		g.await(NoNodes)
	}

	revisions := g.control.Revisions
	for _, revision := range []int{3, count} {
		got, _, _, err := revisions.Document(uint64(revision))
		if string(got) != text(revision) {
			t.Errorf("revision %d: got %q, %v; want %q", revision, got, err, text(revision))
		}
		explained := &operatorv1.ExplainResponse{Revision: uint64(revision), Policies: []string{`"secret-value"`}}
		if revisions.RedactSecrets(explained); !slices.Equal(explained.Policies, []string{`"(secret)"`}) {
			t.Errorf("revision %d: explain shows %q, want a redacted value", revision, explained.Policies)
		}
	}
	if _, _, _, err := revisions.Document(2); !errors.Is(err, apply.ErrNoRevision) {
		t.Errorf("revision 2: got %v, want ErrNoRevision", err)
	}
	if got := revisions.StoredFiles([]string{"key", "other"}); !slices.Equal(got, []string{"key"}) {
		t.Errorf("stored files = %q, want only key", got)
	}
}

var unusedRoute = &resourcev1.Route{Path: "/unused"}

// TestReadOnly uses an admin context, which anyone who can read the keys can issue.
func TestReadOnly(t *testing.T) {
	t.Parallel()
	g := newController(t).create("shop/web")
	g.SetConfig(routes("a"))
	g.update(func() { g.reconnecting = false })
	g.await(NoNodes)
	file, err := os.ReadFile(g.dir + "/admin.yaml")
	check(t, err)
	conn := g.connect(file)
	allowed := func(name string) bool {
		return name == "Enroll" || name == "Connect" || name == "Renew" || name == "Fetch" || name == "FindFiles" ||
			name == "CheckNode" || name == "DiffRevisions" ||
			strings.HasPrefix(name, "Get") || strings.HasPrefix(name, "List") ||
			strings.HasPrefix(name, "Watch") || strings.HasPrefix(name, "Explain")
	}
	for _, service := range []grpc.ServiceDesc{
		operatorv1.Operator_ServiceDesc, operatorv1.Access_ServiceDesc, fleetv1.Enrollment_ServiceDesc,
		fleetv1.Fleet_ServiceDesc, replicav1.Replica_ServiceDesc, sitev1.Sites_ServiceDesc,
	} {
		var names []string
		for _, m := range service.Methods {
			names = append(names, m.MethodName)
		}
		for _, s := range service.Streams {
			names = append(names, s.StreamName)
		}
		for _, name := range slices.DeleteFunc(names, allowed) {
			err := conn.Invoke(t.Context(), "/"+service.ServiceName+"/"+name, &emptypb.Empty{}, &emptypb.Empty{})
			if s := status.Convert(err); s.Code() != codes.FailedPrecondition || s.Message() != refusal {
				t.Errorf("%s: got %v, want %q", name, err, refusal)
			}
		}
	}
	m, err := g.viewer().GetStatus(t.Context(), &operatorv1.GetStatusRequest{})
	if err != nil || m.GetRevision() != 1 {
		t.Errorf("got status %v, %v; want revision 1", m, err)
	}
}

func TestKeys(t *testing.T) {
	t.Parallel()
	keys, err := GenerateKeys("shop/web")
	check(t, err)
	viewer, err := identity.ContextFromText(ContextKey, string(keys[ContextKey]))
	check(t, err)
	if until, err := viewer.ExpiresAt(); err != nil || until.Before(time.Now().AddDate(99, 0, 0)) {
		t.Errorf("the context expires at %v, %v; want 100 years from now", until, err)
	}

	s := NewServer(Options{Dir: t.TempDir(), Logger: discard})
	refused := func(what, name string, keys map[string][]byte) {
		if _, err := s.Open(t.Context(), name, keys, nil); !errors.Is(err, ErrInvalidKeys) {
			t.Errorf("%s: got %v, want ErrInvalidKeys", what, err)
		}
	}
	refused("another Gateway", "other/web", keys)
	refused("no keys", "shop/web", nil)
	for name := range keys {
		if edited := maps.Clone(keys); name != ContextKey {
			edited[name] = []byte("edited")
			refused(name, "shop/web", edited)
		}
	}
	if left, err := os.ReadDir(s.options.Dir); err != nil || len(left) > 0 {
		t.Errorf("the directory has %v, %v; want nothing", left, err)
	}
}

func TestConnectionWithoutClientHelloIsClosed(t *testing.T) {
	t.Parallel()
	conn, err := net.Dial("tcp", newController(t).address)
	check(t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(timeout))
	io.WriteString(conn, "GET / HTTP/1.0\r\n\r\n")
	if got, err := io.ReadAll(conn); len(got) > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %q, %v; want a closed connection", got, err)
	}
}
