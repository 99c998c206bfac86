package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/upstream/balance"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// slowStartRoute returns a route whose backends have a slow start.
func slowStartRoute(backends ...*statusBackend) *nodetest.Build {
	var ports []uint32
	for _, m := range backends {
		ports = append(ports, m.port)
	}
	b := nodetest.NewBuild().Route("/", ports...)
	b.Pools["/"].SlowStart = durationpb.New(24 * time.Hour)
	return b
}

func TestBackendsOfTheFirstBundleHaveNoSlowStart(t *testing.T) {
	n := newNode(t, Options{})
	a, b := newStatusBackend(t, 200), newStatusBackend(t, 200)
	apply(t, n, 1, slowStartRoute(a, b))
	for range 20 {
		get(t, n)
	}
	if a.requests.Load() != 10 || b.requests.Load() != 10 {
		t.Errorf("%d and %d requests, want 10 each", a.requests.Load(), b.requests.Load())
	}
}

func TestBackendAddedByAnApplyHasASlowStart(t *testing.T) {
	n := newNode(t, Options{})
	a, b := newStatusBackend(t, 200), newStatusBackend(t, 200)
	apply(t, n, 1, slowStartRoute(a))
	apply(t, n, 2, slowStartRoute(a, b))
	for range 20 {
		get(t, n)
	}
	if a.requests.Load() < 18 {
		t.Errorf("%d requests for the first backend, %d for the added one", a.requests.Load(), b.requests.Load())
	}
	apply(t, n, 3, slowStartRoute(b)) // a sole backend gets all requests
	before := b.requests.Load()
	for range 5 {
		get(t, n)
	}
	if got := b.requests.Load() - before; got != 5 {
		t.Errorf("the only backend got %d of 5 requests", got)
	}
}

// Package config cannot import node/upstream/balance, so this test compares their declarations of each
// policy.
func TestConfigHasEveryBalancingPolicy(t *testing.T) {
	for number, name := range resourcev1.BalancingPolicy_name {
		if number == 0 {
			continue
		}
		policy := resourcev1.BalancingPolicy(number)
		word := strings.ToLower(strings.TrimPrefix(name, "BALANCING_POLICY_"))
		read := func(keys string) (*resourcev1.LoadBalancing, bool) {
			const document = "server:\n  reverse_proxy:\n    - path: /\n      port: 3000\n      load_balancing: {policy: %s%s}\n"
			resources, problems := config.Parse(fmt.Appendf(nil, document, word, keys), nil)
			if resources == nil || problems.HasErrors() {
				return nil, false
			}
			return resources.Pools["/"].GetLoadBalancing(), true
		}
		declared, err := balance.PolicyOf(policy)
		if err != nil {
			t.Error(err)
			continue
		}
		if l, ok := read(", panic_percent: 30"); !ok || l.GetPolicy() != policy {
			t.Errorf("policy: %s is read as %v", word, l)
		}
		if _, ok := read(", hash: {on: path}"); ok != (declared.NewTable != nil) {
			t.Errorf("policy: %s with hash: accepted is %v, but it has to be accepted exactly if the policy declares NewTable", word, ok)
		}
	}
}
