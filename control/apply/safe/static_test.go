package safe

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/control/counts"
	"github.com/pyserve/pyserve/control/traffic"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func withCertificate(host string, valid time.Duration) func(*model.Resources) {
	return func(r *model.Resources) {
		public, key, _ := ed25519.GenerateKey(nil)
		leaf := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{host}, NotAfter: now.Add(valid)}
		der, _ := x509.CreateCertificate(rand.Reader, leaf, leaf, public, key)
		r.Listener.Certificate = "default"
		r.Certificates = map[string]*resourcev1.Certificate{
			"default": {ChainPem: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})},
		}
	}
}

// withSite gives route a a site whose ID is the name of its only file.
func withSite(file string) func(*model.Resources) {
	return func(r *model.Resources) { r.Routes["a"].Files = &resourcev1.Files{Site: file, Index: "index.html"} }
}

func TestStaticHarm(t *testing.T) {
	const (
		fixed = "name: a, hosts: [a.test], respond: {body: a}"
		www   = "name: www, hosts: [www.test], redirect: 'http://a.test{path}'"
		back  = "name: a, hosts: [a.test], redirect: 'http://www.test{path}'"
	)
	valid, same := withCertificate("a.test", time.Hour), func(*model.Resources) {}
	for name, test := range map[string]struct {
		before, after         string
		editBefore, editAfter func(*model.Resources)
		down                  string
		harm                  string
		always                bool // also without traffic
	}{
		"renewed":       {fixed, fixed, valid, withCertificate("*.test", time.Hour), "", "", false},
		"expired":       {fixed, fixed, valid, withCertificate("a.test", -time.Hour), "", "expired certificate", true},
		"other names":   {fixed, fixed, valid, withCertificate("b.test", time.Hour), "", "lose its certificate", true},
		"still expired": {fixed, fixed, withCertificate("a.test", -1e9), withCertificate("a.test", -1e9), "", "", false},
		"expired, any host": {
			"name: a, port: 1", "name: a, port: 1", valid, withCertificate("a.test", -time.Hour), "", "expired certificate", true,
		},
		"loop":               {fixed, back, same, same, "", "redirect in a loop", true},
		"old loop":           {back, back, same, same, "", "", false},
		"index":              {fixed, fixed, withSite("index.html"), withSite("dist/index.html"), "", "lose its index.html", false},
		"never had an index": {fixed, fixed, withSite("a.css"), withSite("b.css"), "", "", false},
		"closed port":        {fixed, "name: a, hosts: [a.test], port: 2", same, same, "a", "no reachable backend", false},
		"no backend needed":  {"name: a, hosts: [a.test], port: 2", fixed, same, same, "a", "", false},
	} {
		before, after := parse(t, []string{test.before, www}), parse(t, []string{test.after, www})
		test.editBefore(before)
		test.editAfter(after)

		for _, ago := range []time.Duration{23 * time.Hour, 25 * time.Hour} {
			p := NewChange(before, after, "").Predict(Facts{
				Now: now, Probe: down("", test.down),
				Use:      Use{}.With(traffic.ByRoute{"a": {Counts: counts.Counts{Requests: 1}}}, now.Add(-ago)),
				Manifest: func(id site.ID) *site.Manifest { return &site.Manifest{Files: []site.File{{Path: string(id)}}} },
			})
			got, other := p.Harm(), strings.Join(p.Warnings, "")
			if ago > usedFor && !test.always {
				got, other = other, got
			}
			if !strings.Contains(got, test.harm) || test.harm == "" && got != "" || other != "" {
				t.Errorf("%s, traffic %v ago: got the harm %q and the warnings %q, want %q", name, ago, p.Harm(), p.Warnings, test.harm)
			}
		}
	}
}

func TestMistypedHostAfterARestart(t *testing.T) {
	ch := change(t, []string{"name: a, hosts: [a.test], port: 1"}, []string{"name: a, hosts: [x.test], port: 1"})
	for requests, want := range map[uint64]bool{busyRequests: true, 3: false} {
		use := Use{}.With(traffic.ByRoute{"a": {Counts: counts.Counts{Requests: requests}}}, now.Add(-time.Minute))
		if got := ch.Predict(Facts{Now: now, Use: use}).Harm(); (got != "") != want {
			t.Errorf("after %d requests: got %q, want harm: %t", requests, got, want)
		}
	}
}

func TestTakeover(t *testing.T) {
	ch := change(t, []string{a}, []string{a, "name: new, path: /a/all, port: 2"})
	for _, empties := range []bool{true, false} {
		p := ch.Predict(Facts{
			Now: now, Probe: down("", ""), Past: traffic.ByRoute{"a": {Counts: counts.Counts{Requests: 9}}},
			Replay: &fleetv1.Replay{Moved: []*fleetv1.MovedRequests{{From: "a", To: "new", Weight: 9, Empties: empties}}},
		})
		if (p.Warnings != nil) != empties {
			t.Errorf("all requests move: %t; got the warnings %q", empties, p.Warnings)
		}
	}
}
