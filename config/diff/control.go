package diff

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func acmeDetails(a, b *resourcev1.Acme) []string {
	first := a == nil
	details := detailUnless("", first, "email", a.GetEmail(), b.GetEmail())
	details = append(details, setDetails("hosts", a.GetHosts(), b.GetHosts())...)
	details = append(details, detailUnless(model.LetsEncrypt, first, "directory", a.GetDirectory(), b.GetDirectory())...)
	details = append(details, detailUnless("", first, "fallback", a.GetFallback(), b.GetFallback())...)
	details = append(details, detailUnless("", first, "fallback: eab", a.GetFallbackEab().GetKeyId(), b.GetFallbackEab().GetKeyId())...)
	details = append(details, detailUnless("", first, "profile", a.GetProfile(), b.GetProfile())...)
	details = append(details, detailUnless(model.ChallengeHTTP, first, "challenge", a.GetChallenge(), b.GetChallenge())...)
	details = append(details, detailUnless("", first, "eab", a.GetEab().GetKeyId(), b.GetEab().GetKeyId())...)
	details = append(details, detailUnless("", first, "dns", describeProvider(a.GetDns()), describeProvider(b.GetDns()))...)
	details = append(details, detailUnless("", first, "dns: resolver", a.GetResolver(), b.GetResolver())...)
	for _, file := range []struct {
		key  string
		a, b []byte
	}{
		{"ca_file", a.GetCaPem(), b.GetCaPem()},
		{"eab: hmac_file", a.GetEab().GetHmacSha256(), b.GetEab().GetHmacSha256()},
		{"fallback: ca_file", a.GetFallbackCaPem(), b.GetFallbackCaPem()},
		{"fallback: eab: hmac_file", a.GetFallbackEab().GetHmacSha256(), b.GetFallbackEab().GetHmacSha256()},
		{"dns: secret_file", a.GetDns().GetRfc2136().GetSecretSha256(), b.GetDns().GetRfc2136().GetSecretSha256()},
	} {
		if !first && !bytes.Equal(file.a, file.b) {
			details = append(details, file.key+": "+present(file.a, file.b))
		}
	}
	return details
}

// describeProvider describes a DNS provider for a diff, or returns "" if there is none.
func describeProvider(m interface {
	GetHook() bool
	GetRfc2136() *resourcev1.DnsUpdate
}) string {
	u := m.GetRfc2136()
	switch {
	case m.GetHook():
		return "hook"
	case u == nil:
		return ""
	}
	return "rfc2136 " + u.GetServer() + " zone " + u.GetZone() + " key " + u.GetKey() + " " + u.GetAlgorithm()
}

func dnsDetails(a, b *resourcev1.DnsRecords) []string {
	first := a == nil
	details := setDetails("names", a.GetNames(), b.GetNames())
	details = append(details, detailUnless(visible.Duration(model.DefaultDNSTTL), first, "ttl", visible.Duration(a.GetTtl().AsDuration()), visible.Duration(b.GetTtl().AsDuration()))...)
	details = append(details, detail(first, "records", describeProvider(a), describeProvider(b))...)
	if !first && !slices.Equal(a.GetRfc2136().GetSecretSha256(), b.GetRfc2136().GetSecretSha256()) {
		details = append(details, "secret_file: "+present(a.GetRfc2136().GetSecretSha256(), b.GetRfc2136().GetSecretSha256()))
	}
	return details
}

func rolloutDetails(a, b *resourcev1.Rollout) []string {
	first := a == nil
	details := detail(first, "strategy", a.GetStrategy(), b.GetStrategy())
	details = append(details, detailUnless(strings.Join(model.DefaultWaves, ", "), first, "waves", strings.Join(a.GetWaves(), ", "), strings.Join(b.GetWaves(), ", "))...)
	details = append(details, detailUnless(visible.Duration(model.DefaultMaxWait), first, "max_wait", visible.Duration(a.GetMaxWait().AsDuration()), visible.Duration(b.GetMaxWait().AsDuration()))...)
	return append(details, detailUnless(model.OnLittleTrafficContinue, first, "on_little_traffic", a.GetOnLittleTraffic(), b.GetOnLittleTraffic())...)
}
