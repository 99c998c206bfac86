package upstream

import (
	"testing"
	"time"
)

func (m *fakeNetwork) blackhole(addresses ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, a := range addresses {
		m.silent[a] = true
	}
}

func TestStalledConnectYieldsToAnotherAddress(t *testing.T) {
	const v4, v6, otherV6 = "10.0.0.1:80", "[fd00::1]:80", "[fd00::2]:80"
	for name, c := range map[string]struct {
		blackholed, unhealthy []string
		fallback              string
		took                  time.Duration
	}{
		"the other family first":  {[]string{v6}, nil, v4, 250 * time.Millisecond},
		"then the same family":    {[]string{v6, v4}, nil, otherV6, 500 * time.Millisecond},
		"not an unhealthy one":    {[]string{v6}, []string{v4}, otherV6, 250 * time.Millisecond},
		"nothing else is up":      {[]string{v6, v4, otherV6}, nil, "", 5 * time.Second},
		"nothing else is healthy": {[]string{v6}, []string{v4, otherV6}, "", 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inFakeTime(t, newFakeResolver("10.0.0.1", "fd00::1", "fd00::2"), func(t *testing.T, n *namedBackend) {
				n.blackhole(c.blackholed...)
				for _, a := range c.unhealthy {
					n.EndpointAt(a).SetVerdict(Verdict{State: Unhealthy})
				}
				begin := time.Now()
				_, err := n.EndpointAt(v6).Open(t.Context())
				if took := time.Since(begin); err == nil || IsLocal(err) || took != c.took {
					t.Errorf("Open returned %v after %v, want a backend failure after %v", err, took, c.took)
				}
				if Fallback(err) != n.EndpointAt(c.fallback) {
					t.Errorf("Open returned %v, want the fallback %q", err, c.fallback)
				}
				if open := n.registry.open.Load(); open != 0 {
					t.Errorf("%d connection slots are in use, want 0", open)
				}
			})
		})
	}
}

func TestFirstRequestSkipsABlackholedAddress(t *testing.T) {
	inFakeTime(t, newFakeResolver("10.0.0.1", "10.0.0.2").after(time.Second), func(t *testing.T, n *namedBackend) {
		n.blackhole("10.0.0.1:80")
		if got, want := n.reach(t), time.Second+250*time.Millisecond; got != want {
			t.Errorf("connected after %v, want %v", got, want)
		}
	})
}
