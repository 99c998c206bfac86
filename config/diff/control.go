package diff

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func diffACME(old, new *model.Resources) []Change {
	return diffKind(model.KindACME, one(model.ACMEName, old.ACME), one(model.ACMEName, new.ACME),
		func(a, b *resourcev1.Acme) []string { return append(acmeDetails(a, b), hostsURLDetail(old, new)...) })
}

// hostsURLDetail compares hosts_url without showing a secret URL, or the credentials and query of any URL.
func hostsURLDetail(old, new *model.Resources) []string {
	a, b := old.ACME.GetHostsUrl(), new.ACME.GetHostsUrl()
	show := func(text string) string {
		u, err := url.Parse(text)
		if err != nil || old.Secrets[text] || new.Secrets[text] {
			return model.Redacted
		}
		return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
	}
	if a != b && show(a) == show(b) {
		return []string{"hosts_url: changed"}
	}
	return detailUnless("", old.ACME == nil, "hosts_url", show(a), show(b))
}

// secretDetail compares the secret files of two DNS providers.
func secretDetail(prefix string, a, b model.DNSProvider) []string {
	return fileDetail(prefix+cmp.Or(b.SecretKey, a.SecretKey)+":", a.SecretSHA256, b.SecretSHA256)
}

func acmeDetails(a, b *resourcev1.Acme) []string {
	first := a == nil
	interval := func(m *resourcev1.Acme) string {
		return visible.Duration(cmp.Or(m.GetHostsInterval().AsDuration(), model.DefaultHostsInterval))
	}
	pace := func(m *resourcev1.Acme) string {
		if m.GetOrdersPerHour() == 0 {
			return "default"
		}
		return strconv.Itoa(int(m.GetOrdersPerHour()))
	}
	providerA, providerB := model.DNSProviderOf(a.GetDns()), model.DNSProviderOf(b.GetDns())
	details := slices.Concat(
		detailUnless("", first, "email", a.GetEmail(), b.GetEmail()),
		setDetails("hosts", a.GetHosts(), b.GetHosts()),
		detailUnless(false, first, "replace_files", a.GetReplaceFiles(), b.GetReplaceFiles()),
		detailUnless(model.LetsEncrypt, first, "directory", a.GetDirectory(), b.GetDirectory()),
		detailUnless("", first, "fallback", a.GetFallback(), b.GetFallback()),
		detailUnless("", first, "fallback: eab", a.GetFallbackEab().GetKeyId(), b.GetFallbackEab().GetKeyId()),
		detailUnless("", first, "profile", a.GetProfile(), b.GetProfile()),
		detailUnless(model.ChallengeHTTP, first, "challenge", a.GetChallenge(), b.GetChallenge()),
		detailUnless("", first, "wildcard_challenge", a.GetWildcardChallenge(), b.GetWildcardChallenge()),
		detailUnless(pace(nil), first, "orders_per_hour", pace(a), pace(b)),
		detailUnless(interval(nil), first, "hosts_interval", interval(a), interval(b)),
		detailUnless("", first, "eab", a.GetEab().GetKeyId(), b.GetEab().GetKeyId()),
		detailUnless("", first, "dns", providerA.String(), providerB.String()),
		detailUnless("", first, "dns: resolver", a.GetResolver(), b.GetResolver()))
	if first {
		return details
	}
	return slices.Concat(details,
		fileDetail("ca_file:", a.GetCaPem(), b.GetCaPem()),
		fileDetail("eab: hmac_file:", a.GetEab().GetHmacSha256(), b.GetEab().GetHmacSha256()),
		fileDetail("fallback: ca_file:", a.GetFallbackCaPem(), b.GetFallbackCaPem()),
		fileDetail("fallback: eab: hmac_file:", a.GetFallbackEab().GetHmacSha256(), b.GetFallbackEab().GetHmacSha256()),
		secretDetail("dns: ", providerA, providerB))
}

func dnsDetails(a, b *resourcev1.DnsRecords) []string {
	first := a == nil
	providerA, providerB := model.DNSProviderOf(a), model.DNSProviderOf(b)
	details := slices.Concat(
		setDetails("names", a.GetNames(), b.GetNames()),
		detailUnless(visible.Duration(model.DefaultDNSTTL), first, "ttl", duration(a.GetTtl()), duration(b.GetTtl())),
		detail(first, "records", providerA.String(), providerB.String()))
	if first {
		return details
	}
	return append(details, secretDetail("", providerA, providerB)...)
}

// diffRollout compares server.rollout, whose settings are split between the rollout resource and the
// max_removed_percent guard.
func diffRollout(old, new *model.Resources) []Change {
	name := model.RolloutName
	changes := diffKind(model.KindRollout, one(name, old.Rollout), one(name, new.Rollout), rolloutDetails)
	limit := func(r *model.Resources) string {
		if r.Guards.MaxRemovedPercent == nil {
			return "none"
		}
		return strconv.Itoa(int(*r.Guards.MaxRemovedPercent))
	}
	details := detail(false, "max_removed_percent", limit(old), limit(new))
	switch {
	case details == nil:
	case len(changes) > 0 && changes[0].Action != Removed:
		changes[0].Details = append(changes[0].Details, details...)
	default:
		changes = append(changes, Change{Action: Changed, Kind: model.KindRollout, Name: name, Details: details})
	}
	return changes
}

func rolloutDetails(a, b *resourcev1.Rollout) []string {
	first, d := a == nil, model.DefaultRollout()
	waves := func(r *resourcev1.Rollout) string { return strings.Join(r.GetWaves(), ", ") }
	return slices.Concat(
		detail(first, "strategy", a.GetStrategy(), b.GetStrategy()),
		detailUnless(visible.Duration(model.DefaultWatch), first, "watch",
			visible.Duration(model.WatchOf(a)), visible.Duration(model.WatchOf(b))),
		detailUnless(waves(d), first, "waves", waves(a), waves(b)),
		detailUnless(duration(d.MaxWait), first, "max_wait", duration(a.GetMaxWait()), duration(b.GetMaxWait())),
		detailUnless(d.OnLittleTraffic, first, "on_little_traffic", a.GetOnLittleTraffic(), b.GetOnLittleTraffic()))
}
