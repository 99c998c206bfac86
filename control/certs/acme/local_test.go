package acme

import (
	"crypto/x509"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/certs/localca"
)

// newLocal returns the settings of a new local CA.
func newLocal(t *testing.T, names ...string) *Local {
	t.Helper()
	m, err := localca.Create(nil, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	entry, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	ca, err := localca.Parse(entry)
	if err != nil {
		t.Fatal(err)
	}
	return &Local{Names: names, CA: ca}
}

// localLeaf returns a name's stored certificate, which must be from l and currently valid.
func (f *fixture) localLeaf(l *Local, name string) *x509.Certificate {
	f.t.Helper()
	cert := parseCertificate(f.store.Get(CertificatePrefix + name))
	if cert == nil || !l.CA.Issued(cert.leaf) || time.Now().After(cert.leaf.NotAfter) {
		f.t.Fatalf("%s has no valid certificate from the local CA", name)
	}
	return cert.leaf
}

// reconfigure changes the settings, and lets the engine act on them.
func (f *fixture) reconfigure(e *Engine, change func(*Settings)) {
	f.mu.Lock()
	change(&f.settings)
	f.mu.Unlock()
	e.Wake()
	advance(time.Minute)
}

func TestLocalCertificatesAreRenewed(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ca, l := newFakeCA(), newLocal(t, "10.0.0.1", "a.test")
		f := withFakeCAs(t, nil, ca)
		f.settings.Local = l
		_, stop := f.run()
		advance(time.Minute)
		first := f.localLeaf(l, "a.test")

		stop()
		advance(50 * day)
		e, _ := f.run() // a new leader
		advance(time.Minute)
		if !f.localLeaf(l, "a.test").Equal(first) {
			t.Error("renewed too early")
		}
		advance(20 * day)
		second := f.localLeaf(l, "a.test")
		if second.Equal(first) || time.Until(f.localLeaf(l, "10.0.0.1").NotAfter) < 60*day {
			t.Error("not renewed after 70 days")
		}

		if err := e.Renew(t.Context(), "a.test"); err != nil {
			t.Fatal(err)
		}
		advance(time.Minute)
		if f.localLeaf(l, "a.test").Equal(second) {
			t.Error("not renewed on request")
		}
		ca.wantCalls(t, "new", 0)
	})
}

func TestLocalCertificatesFollowTheSettings(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ca := newFakeCA()
		f := withFakeCAs(t, nil, ca)
		f.settings.Local = newLocal(t, "a.test", "moved.test", "removed.test")
		e, _ := f.run()
		advance(time.Minute)

		rotated := newLocal(t, "a.test")
		f.reconfigure(e, func(s *Settings) { s.Local, s.Names = rotated, []string{"moved.test"} })
		f.localLeaf(rotated, "a.test")
		f.wantIssuer("moved.test", ca)

		advance(unusedRetention + time.Hour)
		if f.store.Get(CertificatePrefix+"removed.test") != nil {
			t.Error("the unused certificate is still stored")
		}
	})
}

func TestLocalCADoesNotStandInForAFailedOrder(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ca, l := newFakeCA(), newLocal(t, "a.test")
		ca.validate = func(string) bool { return false }
		f := withFakeCAs(t, []string{"b.test"}, ca)
		f.settings.Local = l
		e, _ := f.run()
		advance(day)

		f.localLeaf(l, "a.test")
		if s := e.States()[1]; s.Name != "b.test" || s.Issued || !s.Failed {
			t.Errorf("got %+v, want a failed order without a certificate", s)
		}

		f.reconfigure(e, func(s *Settings) { s.Local, s.Names = nil, []string{"a.test"} })
		if s := e.States()[0]; s.Name != "a.test" || s.Issued || !s.Failed {
			t.Errorf("a name that has left the local CA: got %+v, want a failed order without a certificate", s)
		}
	})
}
