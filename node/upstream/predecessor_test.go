package upstream

import (
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/model"
)

func TestEditedCheckKeepsTheKnownHealth(t *testing.T) {
	interval := func(s *Spec) { s.Check = tcpCheck(time.Minute) }
	probe := func(s *Spec) {
		s.Check = tcpCheck(time.Second)
		s.Check.Port = 9000
	}
	protocol := func(s *Spec) { s.ProxyProtocol = 2 }

	for _, c := range []struct {
		name        string
		tcp         bool
		edit        func(*Spec)
		known, want State
	}{
		{"interval of an unhealthy backend", false, interval, Unhealthy, Unhealthy},
		{"interval of a healthy TCP backend", true, interval, Healthy, Healthy},
		{"probe of an unhealthy backend", false, probe, Unhealthy, Unhealthy},
		{"probe of a healthy backend", false, probe, Healthy, Unknown},
		{"probe of a healthy TCP backend", true, probe, Healthy, Unknown},
		{"probe of an unhealthy TCP backend", true, probe, Unhealthy, Unknown},
		{"connection settings", false, protocol, Unhealthy, Unknown},
	} {
		for _, spec := range []Spec{
			{Host: "10.0.0.1", Port: 80},
			{Discovery: &Discovery{Address: "service:shop", Key: "shop"}},
		} {
			r := newRegistry(t, Options{})
			r.SetEndpoints("shop", []model.Endpoint{{Address: "10.0.0.1:80"}})
			probed := func(b *Backend) *Backend {
				if b.HasEndpoints() {
					return b.Endpoints()[0]
				}
				return b
			}
			spec.Check, spec.TCP = tcpCheck(time.Second), c.tcp
			previous := acquire(t, r, spec)
			probed(previous).SetVerdict(Verdict{State: c.known})

			c.edit(&spec)
			next, err := r.AcquireSuccessor(spec, previous)
			if err != nil {
				t.Fatal(err)
			}
			if got := probed(next).Verdict().State; got != c.want {
				t.Errorf("%s, %s: got %v, want %v", c.name, next.Address(), got, c.want)
			}
		}
	}
}
