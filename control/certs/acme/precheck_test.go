package acme

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Addresses in fakeHosts. All others drop packets.
const (
	atNode      = "192.0.2.1" // a node's public address, which the leader cannot reach
	atBalancer  = "192.0.2.2" // reaches a node
	atStranger  = "10.0.0.3"  // responds to everything with the request's path
	atStranger6 = "2001:db8::3"
	atRedirect  = "192.0.2.4" // redirects to fakeHosts.location
	atOldNode   = "192.0.2.5" // reaches a node of 0.4.0
	atNothing   = "192.0.2.99"
)

// fakeHosts is a hostNetwork without sockets.
type fakeHosts struct {
	f        *fixture
	location string // PATH stands for the request's path

	mu        sync.Mutex          // guards the fields below
	records   map[string][]string // other names resolve to atBalancer
	contacted []string
}

func (h *fakeHosts) point(name string, addresses ...string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.records[name] = addresses
}

func (h *fakeHosts) lookup(_ context.Context, _, name string) (addresses []netip.Addr, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	texts, ok := h.records[name]
	if !ok {
		texts = []string{atBalancer}
	} else if texts == nil {
		return nil, &net.DNSError{IsNotFound: true}
	}
	for _, text := range texts {
		addresses = append(addresses, netip.MustParseAddr(text))
	}
	return addresses, nil
}

func (h *fakeHosts) RoundTrip(r *http.Request) (*http.Response, error) {
	h.mu.Lock()
	h.contacted = append(h.contacted, r.URL.Hostname())
	h.mu.Unlock()
	switch r.URL.Hostname() {
	case atBalancer:
		if c := h.challenge(); c.GetType() == HTTP01 &&
			strings.HasSuffix(r.URL.Path, "/acme-challenge/"+c.GetToken()) {
			return respond(r, 200, "text/plain", strings.NewReader(c.GetKeyAuthorization()+"\n")), nil
		}
		return nil, errors.New("wrong token")
	case atStranger, atStranger6:
		return respond(r, 200, "text/plain", strings.NewReader(r.URL.Path)), nil
	case atRedirect:
		return respond(r, 302, "text/plain", http.NoBody, "Location",
			strings.Replace(h.location, "PATH", r.URL.Path, 1)), nil
	}
	<-r.Context().Done()
	return nil, r.Context().Err()
}

func (h *fakeHosts) challenge() *fleetv1.Challenge {
	c := &fleetv1.Challenge{}
	(&entry{stored: h.f.store.Get(ChallengePrefix + checkName)}).read(c)
	return c
}

func (h *fakeHosts) handshake(
	_ context.Context, address netip.AddrPort, serverName string,
) (*x509.Certificate, error) {
	at := address.Addr().String()
	if c := h.challenge(); c.GetType() == TLSALPN01 &&
		(at == atBalancer || at == atOldNode && serverName == checkName) {
		digest := sha256.Sum256([]byte(c.GetKeyAuthorization()))
		return &x509.Certificate{Raw: digest[:]}, nil
	}
	return &x509.Certificate{}, nil
}

// withList returns a fixture whose list has names. Call it in a bubble.
func withList(t *testing.T, ca *fakeCA, names ...string) (*fixture, *fakeHosts) {
	f := withFakeCAs(t, nil, ca)
	hosts := &fakeHosts{f: f, records: map[string][]string{}}
	f.options.hosts = hosts
	f.options.PublicAddresses = func() []netip.Addr { return []netip.Addr{netip.MustParseAddr(atNode)} }
	f.list(true, names...)
	return f, hosts
}

func (f *fixture) list(complete bool, names ...string) {
	f.change(func(s *Settings) { s.List = &List{Names: names, Complete: complete, Interval: time.Minute} })
}

func stateOf(e *Engine, name string) State {
	for _, s := range e.States() {
		if s.Name == name {
			return s
		}
	}
	return State{}
}

func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("%s%04d.example.com", prefix, i))
	}
	return names
}

func TestPrecheck(t *testing.T) {
	const metadata = "169.254.0.1"
	unreached := func(address string) string { return "port 80 of " + address + " does not reach a node" }
	for _, c := range []struct {
		addresses []string
		want      string // empty if the check passes
	}{
		{[]string{atBalancer}, ""},
		{[]string{atNode}, ""},
		{[]string{"::ffff:" + atNode, atBalancer}, ""},
		{[]string{"2001:db8::99", atBalancer}, ""},
		{nil, "it has no A or AAAA record"},
		{[]string{"2001:db8::99"}, unreached("2001:db8::99")},
		{[]string{atNode, atStranger6}, unreached(atStranger6)},
		{[]string{atBalancer, atNothing}, unreached(atNothing)},
		{[]string{atStranger}, unreached(atStranger)},
		{[]string{metadata}, unreached(metadata)},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			ca := newFakeCA()
			f, hosts := withList(t, ca, shop)
			hosts.point(shop, c.addresses...)
			e, stop := f.run()
			advance(30 * time.Second)
			want, orders := State{Name: shop, Issued: true}, 1
			if c.want != "" {
				want, orders = State{Name: shop, Waiting: true, Reason: "waiting for the name to point to this cluster: " + c.want}, 0
			}
			if got := stateOf(e, shop); got != want {
				t.Errorf("%q: got %+v, want %+v", c.addresses, got, want)
			}
			stop()
			ca.wantCalls(t, "new", orders)
			if slices.Contains(hosts.contacted, metadata) {
				t.Errorf("contacted the link-local address %s", metadata)
			}
		})
	}
}

// wantCheck runs the engine, and checks whether it orders a certificate for shop.
func wantCheck(t *testing.T, f *fixture, about string, pass bool) {
	t.Helper()
	e, stop := f.run()
	defer stop()
	advance(30 * time.Second)
	if got := stateOf(e, shop); got.Waiting == pass {
		t.Errorf("%s: got %+v, want the check to pass: %v", about, got, pass)
	}
}

func TestPrecheckFollowsRedirects(t *testing.T) {
	for location, pass := range map[string]bool{
		"https://lb.example.netPATH":          true,
		"http://lb.example.net:443/movedPATH": true,
		"https://node.example.netPATH":        true,
		"https://lb.example.net:8443PATH":     false,
		"ftp://lb.example.netPATH":            false,
		"http://" + atBalancer + "PATH":       false,
		"http://internal.example.net/restart": false,
		"http://link-local.example.netPATH":   false,
		"PATH":                                false, // a loop
	} {
		testenv.Bubble(t, func(t *testing.T) {
			const linkLocal = "169.254.0.1"
			f, hosts := withList(t, newFakeCA(), shop)
			hosts.location = location
			hosts.point(shop, atRedirect)
			hosts.point("node.example.net", atNode)
			hosts.point("internal.example.net", atStranger)
			hosts.point("link-local.example.net", linkLocal)
			wantCheck(t, f, location, pass)
			if slices.Contains(hosts.contacted, atStranger) || slices.Contains(hosts.contacted, linkLocal) {
				t.Errorf("%s: contacted an internal address: %q", location, hosts.contacted)
			}
		})
	}
}

func TestPrecheckOfTLSALPN(t *testing.T) {
	for address, pass := range map[string]bool{atBalancer: true, atOldNode: true, atNode: true,
		atStranger: false} {
		testenv.Bubble(t, func(t *testing.T) {
			f, hosts := withList(t, newFakeCA(), shop)
			hosts.point(shop, address)
			f.change(func(s *Settings) { s.Challenge = TLSALPN01 })
			wantCheck(t, f, address, pass)
		})
	}
}

// fakeProvider fails with err, and otherwise counts its TXT records.
type fakeProvider struct {
	dnsrecords.Provider
	err     error
	records int
}

func (p *fakeProvider) Present(context.Context, string, string) error {
	if p.err == nil {
		p.records++
	}
	return p.err
}

func (p *fakeProvider) Cleanup(context.Context, string, string) error {
	p.records--
	return nil
}

func TestPrecheckOfDNS(t *testing.T) {
	for _, c := range []struct {
		about, zone string
		err         error
		pass        bool
	}{
		{"a name in the zone", "example.com", nil, true},
		{"a name outside the zone", "example.net", nil, false},
		{"no zone at the provider", "", dnsrecords.ErrNoZone, false},
		{"a hook that refuses", "", &exec.ExitError{}, false},
		{"an outage, which the order reports", "", errors.New("status 503"), true},
	} {
		e := New(offline(t, nil).options)
		e.options.dns = fakeDNS{systemResolver: {}}
		provider := &fakeProvider{err: c.err}
		err := e.checkRecord(t.Context(), "shop.example.com",
			Settings{DNS: DNSSettings{Provider: provider, Zone: c.zone}})
		if pass := err == nil; pass != c.pass {
			t.Errorf("%s: passed = %v, want %v", c.about, pass, c.pass)
		}
		if provider.records != 0 {
			t.Errorf("%s: %d records are left", c.about, provider.records)
		}
	}
}

func TestListedNameIsCheckedBeforeEachOrder(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ca := newFakeCA()
		ca.lifetime = 6 * time.Hour
		f, hosts := withList(t, ca, shop)
		hosts.point(shop, atStranger)
		e, _ := f.run()
		advance(time.Hour)
		hosts.point(shop, atBalancer)
		advance(11 * time.Minute)
		f.wantIssuer(shop, ca)

		hosts.point(shop, atStranger)
		advance(5*time.Hour + 30*time.Minute)
		ca.wantCalls(t, "new", 1)
		if got := stateOf(e, shop); !got.Issued || !got.Waiting {
			t.Errorf("got %+v, want a certificate whose renewal is waiting", got)
		}
		hosts.point(shop, atBalancer)
		if err := e.Renew(t.Context(), shop); err != nil {
			t.Fatal(err)
		}
		advance(10 * time.Second)
		ca.wantCalls(t, "finalize", 2)
	})
}

func TestUnresponsiveNamesDelayNoOrder(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ca, dead := newFakeCA(), numbered("dead", 3*maxChecks)
		f, hosts := withList(t, ca, dead...)
		for _, name := range dead {
			hosts.point(name, atNothing)
		}
		f.run()
		advance(time.Second)
		f.change(func(s *Settings) { s.Names = []string{shop} })
		advance(fetchTimeout - time.Second)
		f.wantIssuer(shop, ca)
	})
}

func TestOnlyACompleteListRetiresNames(t *testing.T) {
	const waiting, gone, other = "waiting.example.com", "gone.example.com", "other.example.com"
	testenv.Bubble(t, func(t *testing.T) {
		ca := newFakeCA()
		f, hosts := withList(t, ca, shop, waiting, gone)
		hosts.point(waiting)
		_, stop := f.run()
		advance(time.Minute)
		f.list(true, shop, waiting)
		advance(time.Minute)
		stop()

		f.list(false) // a new leader that cannot get the list
		hosts.point(waiting, atBalancer)
		e, _ := f.run()
		advance(unusedRetention - time.Hour)
		f.wantIssuer(gone, ca)
		advance(2 * time.Hour)
		f.wantIssuer(shop, ca)
		f.wantIssuer(waiting, ca)
		if got := stateOf(e, gone); got.Issued {
			t.Errorf("an unlisted name has the state %+v after %v", got, unusedRetention)
		}

		f.list(true, other)
		advance(day)
		f.list(true, other, shop)
		advance(unusedRetention)
		if got := e.States(); len(got) != 2 || got[1] != (State{Name: shop, Issued: true}) {
			t.Errorf("got %+v, want certificates for %s and %s", got, other, shop)
		}
		ca.wantCalls(t, "new", 4)

		f.change(func(s *Settings) { s.List = nil })
		advance(unusedRetention + time.Minute)
		for key := range f.store.All("") {
			if !strings.HasPrefix(key, accountPrefix) {
				t.Errorf("%s is left without a list", key)
			}
		}
	})
}

func TestOrdersPerHour(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ca, names := newFakeCA(), numbered("n", 20)
		ca.lifetime = 3 * time.Hour // renewed after two hours
		f, _ := withList(t, ca, names...)
		f.settings.OrdersPerHour = 4
		e, _ := f.run()
		advance(time.Minute)
		ca.wantCalls(t, "new", 4)
		paced := slices.DeleteFunc(e.States(), func(s State) bool { return s.Reason != waitingForPace })
		if len(paced) != 16 {
			t.Errorf("%d names have the reason %q, want 16", len(paced), waitingForPace)
		}

		f.change(func(s *Settings) { s.Names = []string{shop} })
		advance(15 * time.Minute)
		f.wantIssuer(shop, ca) // before the listed names
		ca.wantCalls(t, "new", 5)

		advance(110 * time.Minute)
		ca.wantCalls(t, "new", 4+8+4) // the burst, the pace and the renewals

		f.change(func(s *Settings) { s.OrdersPerHour = 1000 })
		advance(time.Minute)
		for _, name := range names {
			f.wantIssuer(name, ca)
		}
	})
}

func TestRenewalsComeFirst(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ca := newFakeCA()
		f := withFakeCAs(t, []string{shop}, ca)
		_, stop := f.run()
		advance(time.Minute)
		stop()
		advance(80 * day)
		f.change(func(s *Settings) { s.Names = append(numbered("a", 2*maxJobs), shop) })
		f.run()
		advance(time.Second)
		if f.order(shop).GetUrl() == "" {
			t.Errorf("the renewal is not among the first %d orders", maxJobs)
		}
	})
}

func TestListCannotFillTheStore(t *testing.T) {
	f := offline(t, nil)
	for _, name := range numbered("old", maxStoredNames-2) {
		f.store.entries[CertificatePrefix+name] = []byte("certificate")
	}
	f.settings.Names = []string{shop}
	f.list(true, "a.example.com", "b.example.com", "old0001.example.com", shop)
	known := New(f.options).knownNames(f.settings)
	for name, want := range map[string]need{
		"a.example.com": listed, "b.example.com": overLimit, "old0001.example.com": listed, shop: configured,
	} {
		if known[name] != want {
			t.Errorf("%s: got need %d, want %d", name, known[name], want)
		}
	}
}
