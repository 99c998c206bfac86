package node

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func refusals(t *testing.T, err error) Refusals {
	t.Helper()
	var r Refusals
	if !errors.As(err, &r) || len(r) == 0 {
		t.Fatalf("not refused: %v", err)
	}
	return r
}

func TestPortInUseIsRefused(t *testing.T) {
	taken := nodetest.NewRawBackendOn(t, porttest.Listen(t), func(net.Conn) {})
	address := fmt.Sprintf("127.0.0.1:%d", taken.Port())
	reason := "cannot listen on " + address + ": address already in use by this process"
	configured := nodetest.NewBuild().Route("/", textBackend(t, "x"))
	configured.Listener.Port = taken.Port()
	_, err := newNode(t, Options{}).Prepare(release(1), configured.Bundle(t))
	if r := refusals(t, err); len(r) != 1 || r[0] != (Refusal{"server.port", reason}) {
		t.Errorf("%q", r)
	}
	overridden := newNode(t, Options{Listen: address})
	_, err = overridden.Prepare(release(1), nodetest.NewBuild().Route("/", textBackend(t, "x")).Bundle(t))
	if r := refusals(t, err); len(r) != 1 || r[0] != (Refusal{"--listen", reason}) {
		t.Errorf("%q", r)
	}
	// The same node can listen when the port is free.
	taken.Close()
	apply(t, overridden, 1, nodetest.NewBuild().Route("/", textBackend(t, "x")))
	if got := overridden.ListenAddress(); got != address {
		t.Error(got)
	}
}

func TestInvalidBundlesAreRefused(t *testing.T) {
	n := newNode(t, Options{})
	live := nodetest.NewBuild().Route("/", textBackend(t, "live"))
	apply(t, n, 1, live)
	one, other := certtest.New(t).Issue(t, "x"), certtest.New(t).Issue(t, "x")
	for name, c := range map[string]struct {
		change func(*nodetest.Build)
		want   Refusal
	}{
		"key of another certificate": {func(b *nodetest.Build) { b.Serve(one.ChainPEM, other.KeyPEM) },
			Refusal{"ssl.key_file", "private key does not match public key"}},
		"malformed certificate": {func(b *nodetest.Build) { b.Serve([]byte("x"), one.KeyPEM) },
			Refusal{"ssl.cert_file", "failed to find any PEM data in certificate input"}},
		"missing certificate": {func(b *nodetest.Build) { b.Listener.Certificate = "lost" },
			Refusal{"ssl.cert_file", `bundle has no certificate "lost"`}},
		"missing pool": {func(b *nodetest.Build) { b.Routes["/"].Pool = "lost" },
			Refusal{"server.reverse_proxy", `route /: bundle has no pool "lost"`}},
		"trusted proxies": {func(b *nodetest.Build) { b.Listener.TrustedProxies = []string{"10.0.0.0"} },
			Refusal{"server.trusted_proxies", `invalid CIDR network "10.0.0.0"`}},
		"unknown enum value": {func(b *nodetest.Build) { b.Pools["/"].HealthCheck.Type = 99 },
			Refusal{"", `decode pool "/": resource has value 99 of HealthCheck.type, which this version does not support: upgrade PyServe`}},
		"strip_path with a regular expression": {func(b *nodetest.Build) { b.Routes["/"].Match = resourcev1.PathMatch_PATH_MATCH_REGEX },
			Refusal{"server.reverse_proxy", "route /: strip_path: not supported with a regex path"}},
		"host of another machine": {func(b *nodetest.Build) { b.Listener.Host = "192.0.2.1" },
			Refusal{"server.host", "cannot listen on 192.0.2.1:0: cannot assign requested address"}},
		"no listener":   {func(b *nodetest.Build) { b.Listener = nil }, Refusal{"server", "bundle has no listener"}},
		"nil resources": {func(b *nodetest.Build) { b.Routes["/"] = nil; b.Pools[""] = nil; b.Certificates = nil }, Refusal{}},
	} {
		t.Run(name, func(t *testing.T) {
			b := nodetest.NewBuild().Route("/", textBackend(t, "new"))
			c.change(b)
			_, err := n.Prepare(release(2), b.Bundle(t))
			if r := refusals(t, err); c.want != (Refusal{}) && (len(r) != 1 || r[0] != c.want) {
				t.Errorf("%q, want %q", r, c.want)
			}
			wantBody(t, "http://"+n.ListenAddress()+"/", "live /")
			if n.Applied().GetRevision() != 1 {
				t.Error("the live generation has changed")
			}
		})
	}
}

func TestAllReasonsAreReported(t *testing.T) {
	b := nodetest.NewBuild().Route("/", textBackend(t, "x"))
	b.Listener.TrustedProxies = []string{"a", "b"}
	b.Routes["/"].Pool = "lost"
	b.Pools["/"].Backends = append(b.Pools["/"].Backends, &resourcev1.Backend{Host: "x", Port: 70000})
	_, err := newNode(t, Options{}).Prepare(release(1), b.Bundle(t))
	if r := refusals(t, err); len(r) != 4 {
		t.Errorf("%q", r)
	}
	var many Refusals
	for i := range 1000 {
		many.addf("x", "%d", i)
	}
	if len(many) != maxRefusals+1 || many[maxRefusals].Reason != "and more" {
		t.Errorf("%d refusals", len(many))
	}
}

func TestPanicInTheCompilerIsARefusal(t *testing.T) {
	n := newNode(t, Options{})
	n.registry = nil // causes a panic
	_, err := n.Prepare(release(1), nodetest.NewBuild().Route("/", 1).Bundle(t))
	if r := refusals(t, err); !strings.HasPrefix(r[0].Reason, "internal error while compiling: ") {
		t.Errorf("%q", r)
	}
	n.generations.Wait()
	m := newNode(t, Options{})
	n.registry = m.registry
}

func TestDiscardedGenerationIsReleased(t *testing.T) {
	n := newNode(t, Options{})
	b := nodetest.NewBuild().Route("/", textBackend(t, "x"))
	g, err := n.Prepare(release(1), b.Bundle(t))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := n.Prepare(release(2), b.Bundle(t)); !errors.Is(err, ErrPrepared) {
		t.Errorf("a second Prepare: %v", err)
	}
	address := g.main().port.Address()
	n.Discard(g)
	n.Discard(g)
	n.Discard(nil)
	n.generations.Wait()
	if c, err := net.Dial("tcp", address); err == nil {
		c.Close()
		t.Error("the listener is still open")
	}
	n.Apply(g) // ignored
	if n.Ready() {
		t.Error("a discarded generation is served")
	}
	apply(t, n, 3, b)
}

func TestStopDiscardsThePreparedGeneration(t *testing.T) {
	n := newNode(t, Options{})
	b := nodetest.NewBuild().Route("/", textBackend(t, "x"))
	g, err := n.Prepare(release(1), b.Bundle(t))
	if err != nil {
		t.Fatal(err)
	}
	if err := stop(n, time.Second); err != nil {
		t.Error(err)
	}
	n.Apply(g)
	if n.Ready() {
		t.Error("a stopped node serves")
	}
	if _, err := n.Prepare(release(2), b.Bundle(t)); err != ErrStopping {
		t.Errorf("a stopped node prepares a generation: %v", err)
	}
}
