package control

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// fakeSource reports the same state to all watches.
type fakeSource struct {
	mu        sync.Mutex
	endpoints []model.Endpoint
	err       error
	watches   map[context.Context]func([]model.Endpoint, error)
}

func (s *fakeSource) Watch(ctx context.Context, _ *resourcev1.Backend, update func([]model.Endpoint, error)) {
	s.mu.Lock()
	if s.watches == nil {
		s.watches = map[context.Context]func([]model.Endpoint, error){}
	}
	s.watches[ctx] = update
	update(s.endpoints, s.err)
	s.mu.Unlock()
	<-ctx.Done()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.watches, ctx)
}

func (s *fakeSource) set(err error, addresses ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endpoints, s.err = nil, err
	for _, address := range addresses {
		s.endpoints = append(s.endpoints, model.Endpoint{Address: address})
	}
	for _, update := range s.watches {
		update(s.endpoints, s.err)
	}
}

func (s *fakeSource) watching() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.watches)
}

func routeTo(backend string) Document {
	return Document{Data: []byte("server: {reverse_proxy: [{path: /, backends: [" + backend + "]}]}")}
}

// withClock makes the clock of o advance by the returned offset.
func withClock(o *Options) *atomic.Int64 {
	ahead := &atomic.Int64{}
	o.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	return ahead
}

func membersOf(t *testing.T, c *Control) string {
	t.Helper()
	services, err := c.Catalog.Services()
	if err != nil {
		t.Fatal(err)
	}
	var words []string
	for _, s := range services {
		for _, m := range s.GetMembers() {
			words = append(words, s.GetName()+"="+m.GetAddress())
		}
	}
	return strings.Join(words, " ")
}

func addMember(t *testing.T, c *Control, service, address string, ttl time.Duration) {
	t.Helper()
	m := &operatorv1.AddMembersRequest{Service: service, Addresses: []string{address}, Ttl: durationpb.New(ttl)}
	if _, err := c.Catalog.Add(t.Context(), m, "admin"); err != nil {
		t.Fatal(err)
	}
}

func TestServicesListTheRoutesThatMirrorToThem(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "n1"})
		mustApply(t, c, Document{Data: []byte("server: {reverse_proxy: [{path: /a, port: 1, mirror: [{service: next}]}]}")})
		services, err := c.Catalog.Services()
		if err != nil || len(services) != 1 || services[0].GetName() != "next" || fmt.Sprint(services[0].GetRoutes()) != "[/a]" {
			t.Errorf("got %v, %v, want the service next with the route /a", services, err)
		}
	})
}

func TestApplyNeedsItsSources(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o, consul := optionsFor(t.TempDir()), &fakeSource{}
		o.Consul = consul
		ahead := withClock(&o)
		c := start(t, o)
		join(t, c, &fleettest.Node{Name: "n1"})
		mustApply(t, c, routeTo("10.0.0.1:80"))
		stored := func() int { return len(c.store.Entries(store.DiscoveredPrefix)) }

		result, _ := applyConfig(t, c, routeTo("{kubernetes: shop/api}"), nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED, 1, "requires --kubernetes")
		consul.set(errors.New("connection refused"))
		result, _ = applyConfig(t, c, routeTo("{consul: api}"), nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED, 1, "consul:api: connection refused")
		consul.set(nil, "10.0.0.2:80")
		result, _ = applyConfig(t, c, routeTo("{consul: api}"), &operatorv1.ApplyOptions{DryRun: true})
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN, 1, "")
		if got := stored(); got != 0 {
			t.Fatalf("%d lists are stored before an apply, want 0", got)
		}

		mustApply(t, c, routeTo("{consul: api}"))
		if got := stored(); got != 1 {
			t.Fatalf("%d lists are stored when the apply returns, want 1", got)
		}
		consul.set(errors.New("no leader"))
		testenv.Eventually(t, "the list is stale", func() bool {
			stale := c.Status.Nodes().GetStaleSources()
			return len(stale) == 1 && stale[0].GetSubject() == "consul:api" && stale[0].GetReason() == "no leader"
		})
		mustApply(t, c, routeTo("10.0.0.1:80"))
		testenv.Eventually(t, "the watch ends and the list is removed", func() bool {
			ahead.Add(int64(10 * time.Minute))
			return consul.watching() == 0 && stored() == 0 && len(c.Catalog.Stale()) == 0
		})
	})
}

func TestChurnIsCoalesced(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o, consul := optionsFor(t.TempDir()), &fakeSource{}
		o.Consul = consul
		c := start(t, o)
		join(t, c, &fleettest.Node{Name: "n1"})
		mustApply(t, c, routeTo("{consul: api}"))
		before, began := c.store.EntrySet().Changes, time.Now()
		for i := 0; c.store.EntrySet().Changes < before+5; i++ {
			consul.set(nil, fmt.Sprintf("host%d:80", i))
			<-time.After(time.Millisecond)
		}
		if took, want := time.Since(began), 150*time.Millisecond; took < want {
			t.Errorf("5 writes took %v, want at least %v", took, want)
		}
	})
}

func TestMembersExpire(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		ahead := withClock(&o)
		c := start(t, o)
		for _, address := range []string{"expires:1", "renewed:1", "permanent:1"} {
			addMember(t, c, "api", address, time.Hour)
		}
		ahead.Add(int64(40 * time.Minute))
		addMember(t, c, "api", "renewed:1", time.Hour)
		addMember(t, c, "api", "permanent:1", 0)
		ahead.Add(int64(40 * time.Minute))
		testenv.Eventually(t, "one member expires", func() bool { return membersOf(t, c) == "api=permanent:1 api=renewed:1" })
	})
}

func TestMembersDoNotExpireDuringAReplacement(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		ahead := withClock(&o)
		c := start(t, o)
		join(t, c, &fleettest.Node{Name: "n1"}) // never confirms that a member is healthy
		mustApply(t, c, routeTo("{service: api}"))
		addMember(t, c, "api", "kept:1", time.Hour)
		addMember(t, c, "other", "expires:1", 2*time.Hour)
		ctx, cancel := context.WithCancel(t.Context())
		var replacing sync.WaitGroup
		defer replacing.Wait()
		defer cancel()
		replacing.Go(func() {
			m := &operatorv1.ReplaceMembersRequest{
				Service: "api", Addresses: []string{"kept:1", "new:1"}, Wait: durationpb.New(5 * time.Hour),
			}
			if _, err := c.Deploys.Replace(ctx, m, "admin"); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want %v", err, context.Canceled)
			}
		})
		testenv.Eventually(t, "the new member is pending", func() bool { return strings.Contains(membersOf(t, c), "new:1") })
		ahead.Add(int64(3 * time.Hour))
		testenv.Eventually(t, "only the other service's member expires", func() bool {
			return membersOf(t, c) == "api=kept:1 api=new:1"
		})
	})
}

func TestBackupsContainServices(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		old := start(t, optionsFor(t.TempDir()))
		for _, address := range []string{"10.0.0.9:80", "10.0.0.1:80"} {
			m := &operatorv1.ReplaceMembersRequest{Service: "team/api", Addresses: []string{address}}
			if _, err := old.Deploys.Replace(t.Context(), m, "admin"); err != nil {
				t.Fatal(err)
			}
			<-time.After(time.Millisecond) // a restore orders the deploys by time
		}
		join(t, old, &fleettest.Node{Name: "n1"})
		mustApply(t, old, document(1))
		if err := old.store.AppendAudit(t.Context(),
			audit.Entry{Actor: "admin", Method: "AddMembers", Time: time.Now()}); err != nil {
			t.Fatal(err)
		}
		replacement := start(t, replacementFor(t, old))
		addMember(t, replacement, "team/api", "10.0.0.2:80", 0)
		restoreInto(t, old, replacement)
		if got, want := membersOf(t, replacement), "team/api=10.0.0.1:80 team/api=10.0.0.2:80"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		if got := replacement.Deploys.History("team/api"); len(got) != 2 {
			t.Errorf("got the deploys %v, want 2", got)
		}
		if got, err := replacement.Deploys.Previous("team/api", time.Time{}); fmt.Sprint(got) != "[10.0.0.9:80]" {
			t.Errorf("got the previous members %v and the error %v, want 10.0.0.9:80", got, err)
		}
	})
}
