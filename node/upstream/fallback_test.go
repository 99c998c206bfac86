package upstream

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/upstream/outlier"
	"github.com/pyserve/pyserve/node/wire/http2"
)

func (m *fakeNetwork) blackhole(addresses ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, a := range addresses {
		m.silent[a] = true
	}
}

const addressV4, addressV6, otherV6 = "10.0.0.1:80", "[fd00::1]:80", "[fd00::2]:80"

// fallbackPool is a pool of one host name with three addresses, which ejects an endpoint after one failure.
type fallbackPool struct {
	*namedBackend
	pool     *Pool
	affinity bool
}

func withFallbackPool(t *testing.T, test func(*testing.T, fallbackPool)) {
	inFakeTime(t, newFakeResolver("10.0.0.1", "fd00::1", "fd00::2"), func(t *testing.T, n *namedBackend) {
		p := NewPool([]Member{{Backend: n.Backend, Weight: 1}}, PoolOptions{})
		defer p.Close()
		var ids []outlier.ID
		for b := range p.Endpoints {
			ids = append(ids, outlier.ID(b.Identity()))
		}
		d := outlier.New()
		d.Update(outlier.Policy{Consecutive: 1, BaseEjection: time.Hour, MaxEjection: time.Hour, MaxEjectionPercent: 100}, ids)
		p.DetectOutliers(d, 0, func(*Backend) {})
		test(t, fallbackPool{namedBackend: n, pool: p})
	})
}

// wantOpen opens a connection to addressV6 and checks its endpoint, which is "" for an error.
func (p fallbackPool) wantOpen(t *testing.T, want string, wantTook time.Duration, tried ...*Backend) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	begin, got := time.Now(), ""
	c, err := p.pool.OpenWithFallback(ctx, p.EndpointAt(addressV6), tried, p.affinity, (*Backend).OpenAs, Identity{})
	if err == nil {
		got = c.Backend().Endpoint()
		c.Close()
	}
	if took := time.Since(begin); got != want || took != wantTook || IsLocal(err) {
		t.Errorf("connected to %q after %v (error %v), want %q after %v", got, took, err, want, wantTook)
	}
}

func (p fallbackPool) wantFailures(t *testing.T, want uint64) {
	t.Helper()
	b := p.EndpointAt(addressV6)
	if got := b.Counters().ConnectFailures; got != want {
		t.Errorf("%d failed connects, want %d", got, want)
	}
	if _, ejected := p.pool.Ejection(b); ejected != (want > 0) {
		t.Errorf("ejected is %t after %d failed connects", ejected, want)
	}
}

func TestStalledConnectFallsBackToAnotherAddress(t *testing.T) {
	for name, c := range map[string]struct {
		blackholed, unhealthy, ejected, tried []string
		want                                  string
		took                                  time.Duration
	}{
		"the other family first":  {want: addressV4, took: fallbackDelay},
		"then the same family":    {blackholed: []string{addressV4}, want: otherV6, took: 2 * fallbackDelay},
		"not an unhealthy one":    {unhealthy: []string{addressV4}, want: otherV6, took: fallbackDelay},
		"not an ejected one":      {ejected: []string{addressV4}, want: otherV6, took: fallbackDelay},
		"not a tried one":         {tried: []string{addressV4}, want: otherV6, took: fallbackDelay},
		"nothing else is up":      {blackholed: []string{addressV4, otherV6}, took: 5 * time.Second},
		"nothing else is healthy": {unhealthy: []string{addressV4, otherV6}, took: 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withFallbackPool(t, func(t *testing.T, p fallbackPool) {
				p.blackhole(append(c.blackholed, addressV6)...)
				for _, a := range c.unhealthy {
					p.EndpointAt(a).SetVerdict(Verdict{State: Unhealthy})
				}
				for _, a := range c.ejected {
					p.pool.Observe(p.EndpointAt(a), outlier.NoResponse)
				}
				var tried []*Backend
				for _, a := range c.tried {
					tried = append(tried, p.EndpointAt(a))
				}
				p.wantOpen(t, c.want, c.took, tried...)
				p.registry.Close()
				if open := p.registry.open.Load(); open != 0 {
					t.Errorf("%d connection slots are in use after Close, want 0", open)
				}
			})
		})
	}
}

func TestAbandonedConnectCountsOnlyWhenItFails(t *testing.T) {
	withFallbackPool(t, func(t *testing.T, p fallbackPool) {
		p.blackhole(addressV6)
		p.wantOpen(t, addressV4, fallbackDelay)
		pass(4 * time.Second)
		p.wantFailures(t, 0)
		pass(time.Second)
		p.wantFailures(t, 1)
	})
}

func TestCloseCancelsAnAbandonedConnect(t *testing.T) {
	withFallbackPool(t, func(t *testing.T, p fallbackPool) {
		p.blackhole(addressV6)
		p.wantOpen(t, addressV4, fallbackDelay)
		begin := time.Now()
		if p.registry.Close(); time.Since(begin) != 0 {
			t.Errorf("Close took %v, want 0", time.Since(begin))
		}
	})
}

func TestSlowEndpointKeepsItsRequests(t *testing.T) {
	withFallbackPool(t, func(t *testing.T, p fallbackPool) {
		p.slow = map[string]time.Duration{addressV6: 300 * time.Millisecond}
		p.wantOpen(t, addressV4, fallbackDelay)
		pass(time.Second)
		p.wantFailures(t, 0)
		if open := p.registry.open.Load(); open != 0 {
			t.Errorf("%d connection slots are in use, want 0", open)
		}
		p.wantOpen(t, addressV6, 300*time.Millisecond)
	})
}

func TestFailedFallbackLeavesTheSlowConnectRunning(t *testing.T) {
	withFallbackPool(t, func(t *testing.T, p fallbackPool) {
		p.slow = map[string]time.Duration{addressV6: time.Second}
		p.down[addressV4] = errors.New("refused")
		p.blackhole(otherV6)
		p.wantOpen(t, addressV6, time.Second)
		if got := p.EndpointAt(otherV6).Counters().ConnectFailures; got != 0 {
			t.Errorf("the canceled fallback has %d failed connects, want 0", got)
		}
	})
}

func TestFirstRequestSkipsABlackholedAddress(t *testing.T) {
	inFakeTime(t, newFakeResolver("10.0.0.1", "10.0.0.2").after(time.Second), func(t *testing.T, n *namedBackend) {
		n.blackhole("10.0.0.1:80")
		if got, want := n.reach(t), time.Second+250*time.Millisecond; got != want {
			t.Errorf("connected after %v, want %v", got, want)
		}
	})
}

func TestAffinityOutlastsALostPacketButNotABlackhole(t *testing.T) {
	withFallbackPool(t, func(t *testing.T, p fallbackPool) {
		p.affinity = true
		p.slow = map[string]time.Duration{addressV6: 1100 * time.Millisecond}
		p.wantOpen(t, addressV6, 1100*time.Millisecond)
	})
	withFallbackPool(t, func(t *testing.T, p fallbackPool) {
		p.affinity = true
		p.blackhole(addressV6)
		p.wantOpen(t, addressV4, 1250*time.Millisecond)
	})
}

func TestFallbackSkipsEndpointsThatMayNotServeTheRequest(t *testing.T) {
	for name, spoil := range map[string]func(*Backend){
		"unproven": func(b *Backend) { b.endpoint.unproven = true; b.SetVerdict(Verdict{}) },
		"HTTP/1.0": func(b *Backend) { b.RecordVersion(0) },
	} {
		t.Run(name, func(t *testing.T) {
			withFallbackPool(t, func(t *testing.T, p fallbackPool) {
				for b := range p.pool.Endpoints {
					b.SetVerdict(Verdict{State: Healthy})
				}
				spoil(p.EndpointAt(addressV4))
				p.blackhole(addressV6)
				p.wantOpen(t, otherV6, fallbackDelay)
			})
		})
	}
}

func TestAbandonedConnectThatDeclinesHTTP2IsNotAFailure(t *testing.T) {
	withFallbackPool(t, func(t *testing.T, p fallbackPool) {
		slow := p.EndpointAt(addressV6)
		open := func(b *Backend, ctx context.Context, as Identity) (*Conn, error) {
			if b != slow {
				return b.OpenAs(ctx, as)
			}
			<-time.After(time.Second)
			return nil, http2.ErrDeclined
		}
		c, err := p.pool.OpenWithFallback(t.Context(), slow, nil, false, open, Identity{})
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
		pass(time.Second)
		p.wantFailures(t, 0)
	})
}
