package dnsrecords

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/pyserve/pyserve/control/certs/dnsrecords/bindtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

const otherSecret = "d3Jvbmctd3Jvbmctd3Jvbmctd3Jvbmctd3JvbmctMTIzNA=="

func set(addresses ...string) Set {
	out := Set{TTL: 30 * time.Second}
	for _, a := range addresses {
		out.Addresses = append(out.Addresses, netip.MustParseAddr(a))
	}
	return out
}

func TestUpdateWithBIND(t *testing.T) {
	u := &Update{
		Server: bindtest.Start(t, porttest.Free(t), "taken IN A 192.0.2.99\nalias IN CNAME ns\n"),
		Zone:   "example.org", Key: "Edge", Secret: bindtest.Secret, Algorithm: "hmac-sha256",
	}
	ctx, name := t.Context(), "www.example.org"
	expect := func(name string, family Family, want ...string) {
		t.Helper()
		if got, err := u.addresses(ctx, name, family); err != nil || !sameAddresses(got, set(want...).Addresses) {
			t.Errorf("%s %s: %v, %v; want %v", name, family, got, err, want)
		}
	}
	replace := func(name string, family Family, next Set, earlier ...Set) error {
		var sets [][]netip.Addr
		for _, s := range earlier {
			sets = append(sets, s.Addresses)
		}
		return u.Replace(ctx, name, family, next, sets...)
	}
	one, two := set("192.0.2.1", "192.0.2.2"), set("192.0.2.3")

	if err := replace(name, IPv4, one); err != nil {
		t.Fatal(err)
	}
	expect(name, IPv4, "192.0.2.1", "192.0.2.2")
	if err := replace(name, IPv4, two, set("192.0.2.7"), set("192.0.2.2", "192.0.2.1")); err != nil {
		t.Error(err)
	}
	expect(name, IPv4, "192.0.2.3")
	if err := replace(name, IPv4, two); err != nil {
		t.Errorf("the same set again: %v", err)
	}
	if err := replace(name, IPv6, set("2001:db8::1")); err != nil {
		t.Error(err)
	}
	expect(name, IPv4, "192.0.2.3")
	expect(name, IPv6, "2001:db8::1")
	if err := replace(name, IPv6, set(), set("2001:db8::1")); err != nil {
		t.Error(err)
	}
	expect(name, IPv6)

	var taken *ForeignRecordError
	for name, records := range map[string]string{"taken.example.org": "A 192.0.2.99", "alias.example.org": "CNAME ns.example.org"} {
		if err := replace(name, IPv4, two, one); !errors.As(err, &taken) || !slices.Equal(taken.Records, []string{records}) {
			t.Errorf("%s: %v, want records %s", name, err, records)
		}
	}
	expect("taken.example.org", IPv4, "192.0.2.99")

	// Two orders may validate the same name concurrently.
	challenge := "_acme-challenge.example.org"
	for _, value := range []string{"first", "second"} {
		if err := u.Present(ctx, challenge, value); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		if err := u.Cleanup(ctx, challenge, "first"); err != nil {
			t.Error(err)
		}
	}
	if got, err := bindtest.Lookup(u.Server, challenge, dns.TypeTXT); err != nil || !slices.Equal(got, []string{`"second"`}) {
		t.Errorf("after the cleanup of the first value: %q, %v", got, err)
	}

	for _, c := range []struct {
		change func(u *Update)
		want   string
	}{
		{func(u *Update) { u.Secret = otherSecret }, `wrong secret for key "Edge"`},
		{func(u *Update) { u.Key = "unknown" }, `unknown key "unknown"`},
		{func(u *Update) { u.Algorithm = "hmac-sha512" }, "with algorithm hmac-sha512"},
		{func(u *Update) { u.Key = "guest" }, `key "guest" may not change this name`},
		{func(u *Update) { u.Zone = "org" }, "not the primary server"},
	} {
		wrong := *u
		c.change(&wrong)
		if err := wrong.Present(ctx, challenge, "third"); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}

func TestWildcardsDoNotBlockUpdates(t *testing.T) {
	const zone = "*.other A 192.0.2.99\n*.same A 192.0.2.1\n*.alias CNAME ns\n"
	server := bindtest.Start(t, porttest.Free(t), zone)
	u := &Update{Server: server, Zone: "example.org", Key: "edge", Secret: bindtest.Secret, Algorithm: "hmac-sha256"}
	for _, name := range []string{"www.other.example.org", "www.same.example.org", "www.alias.example.org"} {
		for _, address := range []string{"192.0.2.1", "192.0.2.2"} {
			if err := u.Replace(t.Context(), name, IPv4, set(address), set("192.0.2.1").Addresses); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if got, err := bindtest.Lookup(server, name, dns.TypeA); !slices.Equal(got, []string{address}) {
				t.Errorf("%s: got %v, %v; want %s", name, got, err, address)
			}
		}
	}
}
