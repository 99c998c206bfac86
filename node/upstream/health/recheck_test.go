package health

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/upstream"
)

// failingFor returns a backend that was healthy and whose probes have failed for the given time.
func failingFor(t *testing.T, w *fakeNetwork, long time.Duration) *upstream.Backend {
	b := w.acquire(t, "a", tcpCheck())
	wait(2 * time.Second)
	w.set(syscall.ECONNREFUSED, 0)
	wait(long)
	if s := b.Verdict().State; s != upstream.Unhealthy {
		t.Fatalf("%v after %v without success", s, long)
	}
	return b
}

func healthyWithin(t *testing.T, b *upstream.Backend, most time.Duration) {
	t.Helper()
	begin := time.Now()
	for b.Verdict().State != upstream.Healthy {
		if wait(50 * time.Millisecond); time.Since(begin) > most {
			t.Fatalf("%v after %v", b.Verdict().State, most)
		}
	}
}

func TestBackendThatStartsLateIsHealthyWithinASecond(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		w := newFakeNetwork(middle)
		defer w.close()
		w.set(syscall.ECONNREFUSED, 0)
		b := w.acquire(t, "a", tcpCheck())
		wait(1100 * time.Millisecond)
		w.set(nil, 0)
		healthyWithin(t, b, time.Second)
	})
}

func TestBackendThatReturnsNeedsOneIntervalAndAConfirmation(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		w := newFakeNetwork(middle)
		defer w.close()
		b := failingFor(t, w, 10*time.Minute)
		w.set(nil, 0)
		healthyWithin(t, b, 5*time.Second+2*firstRecheck)
	})
}

func TestEndpointThatWasUnreadyNeedsOneSuccess(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const key, address = "consul:api", "10.0.0.0:1"
		w := newFakeNetwork(middle)
		defer w.close()
		w.hosts = []string{"a"}
		check := tcpCheck()
		check.HealthyThreshold = 100
		w.registry.SetEndpoints(key, []model.Endpoint{{Address: address}})
		b, err := w.registry.Acquire(upstream.Spec{
			Host: "api", Discovery: &upstream.Discovery{Address: key, Key: key}, Check: check,
		})
		if err != nil {
			t.Fatal(err)
		}
		healthyWithin(t, b.EndpointAt(address), 2*time.Second)

		w.registry.SetEndpoints(key, []model.Endpoint{{Address: address, State: model.EndpointPending}})
		w.set(syscall.ECONNREFUSED, 0)
		wait(time.Minute)
		if s := b.EndpointAt(address).Verdict().State; s != upstream.Unhealthy {
			t.Fatalf("%v after a minute without success", s)
		}

		w.registry.SetEndpoints(key, []model.Endpoint{{Address: address}})
		w.set(nil, 0)
		healthyWithin(t, b.EndpointAt(address), 6*time.Second)
	})
}

func TestSuccessfulRequestTriggersAProbe(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		w := newFakeNetwork(middle)
		defer w.close()
		b := failingFor(t, w, 10*time.Minute)
		for n := w.prober.Counters().Probes; w.prober.Counters().Probes == n; { // the next one is an interval away
			wait(10 * time.Millisecond)
		}
		wait(time.Second)
		w.set(nil, 0)
		w.prober.Served(b)
		healthyWithin(t, b, 2*firstRecheck)
	})
}

// Requests may succeed for hours while the check fails.
func TestSuccessfulRequestsDoNotTriggerConstantProbes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		w := newFakeNetwork(middle)
		defer w.close()
		b := failingFor(t, w, time.Minute)
		before := w.prober.Counters().Probes
		for range 1000 {
			w.prober.Served(b)
			wait(10 * time.Millisecond)
		}
		if n := w.prober.Counters().Probes - before; n > 21 {
			t.Errorf("%d probes in ten seconds", n)
		}
	})
}

func TestManyFailingBackendsAreNotProbedInABurst(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		w := newFakeNetwork(nil)
		defer w.close()
		w.set(syscall.ECONNREFUSED, 0)
		for i := range 250 {
			w.acquire(t, fmt.Sprint("h", i), tcpCheck())
		}
		wait(time.Second)
		for second := range 10 {
			before := w.prober.Counters().Probes
			wait(time.Second)
			if n := w.prober.Counters().Probes - before; n > 200 {
				t.Errorf("%d probes in second %d", n, second+2)
			}
		}
	})
}
