package control

import (
	"crypto/sha256"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/control/certs/acme"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestSettingsOfTheEngine(t *testing.T) {
	key := []byte("zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W==\n")
	sum := sha256.Sum256(key)
	r := &config.Resources{
		Routes:         map[string]*resourcev1.Route{"/": {Hosts: []string{"shop.example.com"}}},
		ControlSecrets: map[[sha256.Size]byte][]byte{sum: key},
		ACME: &resourcev1.Acme{
			Email: "ops@example.com", Directory: "https://ca.example/dir", Fallback: config.LetsEncrypt, Profile: "shortlived", Challenge: config.ChallengeDNS,
			Eab: &resourcev1.ExternalAccount{KeyId: "kid-1", HmacSha256: sum[:]},
			Dns: &resourcev1.DnsProvider{Rfc2136: &resourcev1.DnsUpdate{Server: "ns1:53"}},
		},
	}
	provider := &dnsrecords.Update{}
	s := settingsOf(r, func(*resourcev1.DnsProvider) (dnsrecords.Provider, error) { return provider, nil })
	want := []acme.Authority{
		{Directory: "https://ca.example/dir", Profile: "shortlived", KeyID: "kid-1", MACKey: strings.TrimRight(string(key), "=\n")},
		{Directory: config.LetsEncrypt}, // the account and the profile are those of the first authority
	}
	if !slices.Equal(s.Authorities, want) || !slices.Equal(s.Names, []string{"shop.example.com"}) || s.Resolver != "ns1:53" || s.DNS != provider {
		t.Errorf("got %+v", s)
	}
	s = settingsOf(r, func(*resourcev1.DnsProvider) (dnsrecords.Provider, error) { return nil, errors.New("no --dns-hook") })
	if s.DNS != nil || s.DNSProblem != "no --dns-hook" {
		t.Errorf("without a provider: %v, %q", s.DNS, s.DNSProblem)
	}
}
