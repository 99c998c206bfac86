package config

import (
	"encoding/base64"
	"errors"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// acmeSettings is the ssl.acme section as written.
type acmeSettings struct {
	email, directory, caFile, profile, challenge option[string]
	wildcardChallenge, hostsURL                  option[string]
	hosts                                        option[[]string]
	hostsInterval                                option[time.Duration]
	replaceFiles                                 option[bool]
	ordersPerHour                                option[uint32]
	eab                                          option[*resourcev1.ExternalAccount]
	fallback                                     option[fallbackCA]
	dns                                          option[acmeDNSSettings]
}

type acmeDecoder struct{ *fileReader }

var acmeSection = section[acmeDecoder, acmeSettings]{
	Form: "a mapping such as {email: ops@example.com}",
	Keys: []key[acmeDecoder, acmeSettings]{
		{Name: "email", Form: "email address", Doc: "the account's contact address; Let's Encrypt sends no expiry notices",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.email.Take(v, r.email) }},
		{Name: "hosts", Form: "list of host names", Default: "[]",
			Doc: "additional names to obtain certificates for, besides the routes' hosts; " +
				"wildcards require `dns-01`. A name that a certificate file covers is ordered " +
				"when a third of the file's lifetime is left",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.hosts.Take(v, r.acmeHosts) }},
		{Name: "replace_files", Since: 5, Form: "true or false", Default: "false",
			Doc: "orders the names in `hosts` at once even if a certificate file covers them, and prefers the result; " +
				"see [Move from certbot](../guides/acme.md#move-from-certbot)",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.replaceFiles.Take(v, r.Bool) }},
		{Name: "hosts_url", Since: 4, Form: "URL, `{file: NAME}` or `{env: NAME}`",
			Doc: "a list of [customer domains](../guides/customer-domains.md), which the leader polls: " +
				"one name per line, or a JSON array",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.hostsURL.Take(v, r.acmeHostsURL) }},
		{Name: "hosts_interval", Since: 4, Form: "duration, 1s to 24h", Default: "1m", Doc: "the polling interval of `hosts_url`",
			Read: func(r acmeDecoder, v value, s *acmeSettings) {
				s.hostsInterval.Take(v, r.AsDuration(time.Second, 24*time.Hour))
			}},
		{Name: "orders_per_hour", Since: 4, Form: "number, 1 to 1000000",
			Doc: "the limit on new orders at each CA, and the size of a burst; the default is a burst of 250, then 80 per hour. " +
				"Scheduled renewals are exempt",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.ordersPerHour.Take(v, r.AsUint32(1, 1_000_000)) }},
		{Name: "directory", Form: "URL",
			Doc:  "the CA's ACME directory; the default is Let's Encrypt. Changing it replaces all certificates",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.directory.Take(v, r.acmeDirectory) }},
		{Name: "fallback", Since: 3, Form: "URL or section",
			Doc:  "a fallback CA, used for missing or expiring certificates while the primary CA is failing",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.fallback.Take(v, r.acmeFallback) }},
		{Name: "ca_file", Form: "file name",
			Doc:  "the PEM CA bundle used to verify the ACME server; the default is the system roots",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.caFile.Take(v, r.FileName) }},
		{Name: "profile", Form: "name",
			Doc:  "a certificate profile of the primary CA, such as `shortlived`. Changing it replaces all certificates",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.profile.Take(v, r.AsText("a profile name")) }},
		{Name: "eab", Form: "section", Doc: "external account binding, if the CA requires it",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.eab.Take(v, r.externalAccount) }},
		{Name: "challenge", Form: "http-01, tls-alpn-01 or dns-01", Default: model.ChallengeHTTP,
			Doc: "the challenge type: HTTP on port 80, TLS-ALPN on port 443, or a DNS TXT record",
			Read: func(r acmeDecoder, v value, s *acmeSettings) {
				s.challenge.Take(v, r.AsChoice(model.ChallengeHTTP, model.ChallengeTLS, model.ChallengeDNS))
			}},
		{Name: "wildcard_challenge", Since: 4, Form: "dns-01", Doc: "the challenge type for wildcards; other names use `challenge`",
			Read: func(r acmeDecoder, v value, s *acmeSettings) {
				s.wildcardChallenge.Take(v, r.AsChoice(model.ChallengeDNS))
			}},
		{Name: "dns", Form: "section", Doc: "the DNS provider for `dns-01`",
			Read: func(r acmeDecoder, v value, s *acmeSettings) { s.dns.Take(v, dnsDecoder(r).acmeDNS) }},
	},
}

// fallbackCA is ssl.acme.fallback as written, plus the content of ca_file.
type fallbackCA struct {
	directory, caFile option[string]
	eab               option[*resourcev1.ExternalAccount]
	roots             []byte
}

var fallbackCASection = section[acmeDecoder, fallbackCA]{
	Form: "the URL of an ACME directory, or a mapping with directory",
	Keys: []key[acmeDecoder, fallbackCA]{
		{Name: "directory", Form: "URL", Doc: "the fallback CA's ACME directory; required",
			Read: func(r acmeDecoder, v value, s *fallbackCA) { s.directory.Take(v, r.acmeDirectory) }},
		{Name: "ca_file", Form: "file name",
			Doc: "the PEM CA bundle for the fallback ACME server; " +
				"the default is `ssl.acme.ca_file` and the system roots",
			Read: func(r acmeDecoder, v value, s *fallbackCA) { s.caFile.Take(v, r.FileName) }},
		{Name: "eab", Form: "section", Doc: "external account binding, if the fallback CA requires it",
			Read: func(r acmeDecoder, v value, s *fallbackCA) { s.eab.Take(v, r.externalAccount) }},
	},
}

func (r acmeDecoder) acmeFallback(v value) (s fallbackCA, ok bool) {
	if v.Node.Kind == yaml.ScalarNode {
		s.directory.Take(v, r.acmeDirectory)
		return s, s.directory.IsSet()
	}
	before := r.ErrorCount()
	if !fallbackCASection.Read(r, v, &s) {
		return s, false
	}
	if s.directory.Value == "" && (s.caFile.IsSet() || s.eab.IsSet()) && r.ErrorCount() == before {
		r.Errorf(v, "missing directory setting: set it to the fallback CA's ACME directory URL")
	}
	if s.caFile.IsSet() {
		s.roots = r.caBundle(s.caFile)
	}
	return s, r.ErrorCount() == before
}

// acmeDNSSettings is the dns section of ssl.acme as written.
type acmeDNSSettings struct {
	provider dnsProviderSettings
	resolver option[string]
}

var acmeDNSSection = section[dnsDecoder, acmeDNSSettings]{
	Form: "a mapping with " + dnsProviderChoices(", or with "),
	Keys: append(dnsProviderKeys(func(s *acmeDNSSettings) *dnsProviderSettings { return &s.provider }),
		key[dnsDecoder, acmeDNSSettings]{Name: "resolver", Form: "host or host:port",
			Doc: "the DNS server for all lookups, including those for `hosts_url`; " +
				"the default is the `rfc2136` server, then the system's resolvers",
			Read: func(r dnsDecoder, v value, s *acmeDNSSettings) { s.resolver.Take(v, r.dnsServer) }}),
}

func (r dnsDecoder) acmeDNS(v value) (s acmeDNSSettings, ok bool) {
	return s, acmeDNSSection.Read(r, v, &s)
}

// externalAccountSettings is the eab section as written.
type externalAccountSettings struct{ keyID, hmacFile option[string] }

var externalAccountSection = section[acmeDecoder, externalAccountSettings]{
	Form: "a mapping with key_id and hmac_file",
	Keys: []key[acmeDecoder, externalAccountSettings]{
		{Name: "key_id", Form: "text", Doc: "the key ID from the CA",
			Read: func(r acmeDecoder, v value, s *externalAccountSettings) {
				s.keyID.Take(v, r.AsText("the key ID from the CA"))
			}},
		{Name: "hmac_file", Form: "file name", Doc: "the HMAC key in base64; relative to the config file, never sent to nodes",
			Read: func(r acmeDecoder, v value, s *externalAccountSettings) {
				s.hmacFile.Take(v, r.AsFilePath("the HMAC key file"))
			}},
	},
}

func (r acmeDecoder) externalAccount(v value) (*resourcev1.ExternalAccount, bool) {
	var s externalAccountSettings
	if !externalAccountSection.ReadValid(r, v, &s) {
		return nil, false
	}
	if s.keyID.Value == "" && s.hmacFile.Value == "" {
		return nil, false // the defaults shown in the reference
	}
	if s.keyID.Value == "" || s.hmacFile.Value == "" {
		r.Errorf(v, "requires both key_id and hmac_file, which the CA provides")
		return nil, false
	}
	out := &resourcev1.ExternalAccount{KeyId: s.keyID.Value}
	if r.isNameOnly(s.hmacFile) {
		out.HmacSha256 = []byte(s.hmacFile.Value)
		return out, true
	}
	data, ok := r.content(s.hmacFile)
	if !ok {
		return nil, false
	}
	if _, err := ParseMACKey(data); err != nil {
		r.Errorf(s.hmacFile.At, "%s %s", quote(s.hmacFile.Value), err)
		return nil, false
	}
	out.HmacSha256 = r.keepControlSecret(data)
	return out, true
}

// ParseMACKey normalizes an external account's HMAC key to unpadded base64url. CAs supply the key in either
// standard or URL-safe base64. Errors never include the file's content.
func ParseMACKey(file []byte) (string, error) {
	text := strings.TrimSpace(strings.TrimPrefix(string(file), "\uFEFF"))
	text = strings.NewReplacer("+", "-", "/", "_").Replace(strings.TrimRight(text, "="))
	key, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(key) < 16 {
		return "", errors.New("is not an HMAC key: the file must contain only the base64 key from the CA")
	}
	return text, nil
}

func (r acmeDecoder) email(v value) (string, bool) {
	text, ok := r.Text(v, "an email address")
	if !ok || text == "" {
		return "", false
	}
	address := strings.TrimPrefix(text, "mailto:")
	local, host, ok := strings.Cut(address, "@")
	invalid := func(c rune) bool { return c <= ' ' || c > '~' || strings.ContainsRune(`,?&<>"`, c) }
	if !ok || local == "" || syntax.CheckHostName(strings.ToLower(host)) != nil || strings.ContainsFunc(local, invalid) {
		r.Errorf(v, "%s is not an email address: expected an address such as ops@example.com", quote(text))
		return "", false
	}
	return address, true
}

// acmeDirectory reads a directory URL. Plain HTTP is allowed only for a test CA on loopback.
func (r acmeDecoder) acmeDirectory(v value) (string, bool) {
	text, ok := r.Text(v, "the URL of an ACME directory")
	if !ok || text == "" {
		return "", false
	}
	u, err := url.Parse(text)
	switch {
	case strings.EqualFold(text, "letsencrypt") || strings.EqualFold(text, "production"):
		r.Errorf(v, "%s is not a URL: remove the line to use Let's Encrypt", quote(text))
	case strings.EqualFold(text, "staging") || strings.EqualFold(text, "letsencrypt-staging"):
		r.Errorf(v, "%s is not a URL: use %s", quote(text), model.LetsEncryptStaging)
	case err != nil || u.Hostname() == "" || u.User != nil || u.Fragment != "" || u.Scheme != "https" && u.Scheme != "http":
		r.Errorf(v, "%s is not an ACME directory URL: expected a URL such as %s", quote(text), model.LetsEncryptStaging)
	case u.Scheme == "http" && !isLoopback(u.Hostname()):
		r.Errorf(v, "ACME requires TLS: use https://%s", strings.TrimPrefix(text, "http://"))
	default:
		return text, true
	}
	return "", false
}

func isLoopback(host string) bool {
	a, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && a.IsLoopback()
}

func (r acmeDecoder) acmeHosts(v value) ([]string, bool) {
	var hosts []string
	ok := r.List(v, "a list such as [www.example.com]", func(item value) {
		host, ok := r.HostPattern(item)
		if !ok {
			return
		}
		if _, err := netip.ParseAddr(host); err == nil {
			r.Errorf(item, "%s is an IP address: ssl.acme supports only host names", quote(host))
			return
		}
		hosts = append(hosts, host)
	})
	slices.Sort(hosts)
	return slices.Compact(hosts), ok
}

// acmeHostsURL reads hosts_url. Messages do not quote it, since it may contain credentials.
func (r acmeDecoder) acmeHostsURL(v value) (text string, ok bool) {
	secret := isSecret(v)
	if secret {
		text, _, ok = r.secret(v)
	} else {
		text, ok = r.inlineText(v, "a URL, or {file: NAME}")
	}
	if !ok || isFileMarker(text) || text == "" && !secret {
		return text, ok && text != ""
	}
	text = strings.TrimSpace(text)
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Hostname() == "" || u.Scheme != "http" && u.Scheme != "https":
		r.Errorf(v, "invalid URL: expected a URL such as http://app.internal/domains")
		return "", false
	case secret:
		r.keepSecret(text)
	case u.User != nil || model.CredentialName.MatchString(u.RawQuery):
		r.Warnf(v, "contains credentials, which anyone who can read the config sees: use {file: NAME} or {env: NAME}")
	}
	return text, true
}

func (r acmeDecoder) decode(v value) (*resourcev1.Acme, bool) {
	before := r.ErrorCount()
	var s acmeSettings
	var roots []byte
	isMapping := acmeSection.Read(r, v, &s)
	if s.caFile.IsSet() { // even after errors: the first parse collects all file names
		roots = r.caBundle(s.caFile)
	}
	if !isMapping || r.ErrorCount() != before {
		return nil, false
	}
	fallback := s.fallback.Value
	out := &resourcev1.Acme{
		Email: s.email.Value, Hosts: s.hosts.Value, Challenge: s.challenge.Or(model.ChallengeHTTP),
		Directory: s.directory.Or(model.LetsEncrypt), CaPem: roots, Eab: s.eab.Value, Profile: s.profile.Value,
		Fallback: fallback.directory.Value, FallbackCaPem: fallback.roots, FallbackEab: fallback.eab.Value,
		HostsUrl: s.hostsURL.Value, OrdersPerHour: s.ordersPerHour.Value, ReplaceFiles: s.replaceFiles.Value,
	}
	if out.ReplaceFiles && len(out.Hosts) == 0 {
		r.Warnf(s.replaceFiles.At, "has no effect without hosts: list the names whose files it should replace")
	}
	if out.Challenge != model.ChallengeDNS {
		out.WildcardChallenge = s.wildcardChallenge.Value
	}
	if out.HostsUrl != "" {
		out.HostsInterval = durationpb.New(s.hostsInterval.Or(model.DefaultHostsInterval))
	} else if s.hostsInterval.IsSet() {
		r.Warnf(s.hostsInterval.At, "has no effect without hosts_url")
	}
	if out.Fallback == out.Directory {
		r.Errorf(s.fallback.At, "is the same as the primary CA: use another CA, or remove the line")
	}
	r.acmeProvider(v, &s, out)
	for _, host := range out.Hosts {
		switch {
		case strings.HasPrefix(host, "*.") && !model.UsesDNSChallenge(out):
			r.Errorf(s.hosts.At, "%s is a wildcard: set wildcard_challenge: dns-01, or list each name", quote(host))
		case model.IsPrivateName(host) && !model.MayBePrivateCA(out):
			r.Errorf(s.hosts.At, "%s is not a public name, which Let's Encrypt requires: "+
				"remove it, or use a private CA",
				quote(host))
		}
	}
	return out, r.ErrorCount() == before
}

// acmeProvider reads the dns section, whose provider applies only to dns-01.
func (r acmeDecoder) acmeProvider(at located, s *acmeSettings, out *resourcev1.Acme) {
	switch isDNS := model.UsesDNSChallenge(out); {
	case isDNS && !s.dns.IsSet():
		r.Errorf(at, "dns-01 requires a DNS provider: add a dns section with %s", dnsProviderChoices(" or "))
	case isDNS:
		out.Dns, out.Resolver = dnsDecoder(r).dnsProvider(s.dns.At, s.dns.Value.provider), s.dns.Value.resolver.Value
	case out.HostsUrl != "":
		if out.Resolver = s.dns.Value.resolver.Value; len(s.dns.Value.provider) > 0 {
			r.Warnf(s.dns.At, "the provider has no effect without dns-01 as challenge or wildcard_challenge")
		}
	case s.dns.IsSet():
		r.Warnf(s.dns.At, "has no effect without dns-01 as challenge or wildcard_challenge")
	}
}

// checkACME reports names that the CA cannot validate, and an acme section that applies to no names.
func (r acmeDecoder) checkACME(s *sslSettings, out *model.Resources) {
	if out.ACME == nil || r.ErrorCount() > 0 {
		return
	}
	at := s.acme.At
	names, unchecked := out.ClassifyACMENames()
	for _, wildcard := range unchecked {
		r.Warnf(at, "%s will not be issued a certificate: set wildcard_challenge: dns-01, or list each name", quote(wildcard))
	}
	names = slices.AppendSeq(names, maps.Keys(out.ACMEReplacements()))
	slices.Sort(names)
	if len(names)+len(unchecked)+len(out.ACME.GetHosts()) == 0 && out.ACME.GetHostsUrl() == "" {
		advice := "add a name such as shop.example.com to a route's hosts or to ssl.acme.hosts"
		if s.hasFiles() {
			r.Warnf(at, "has no effect, because certificate files cover all names: remove acme, or %s", advice)
		} else {
			r.Problemf(out.LocalCA() != nil, at, "no public names to obtain certificates for: %s", advice)
		}
		return
	}
	listeners := slices.Collect(maps.Values(httpListeners(out)))
	hasPlainHTTP := slices.ContainsFunc(listeners, func(l *resourcev1.Listener) bool { return !model.HasTLS(l) })
	onlyWildcards := len(names) > 0 && isWildcardHost(names[len(names)-1]) && out.ACME.GetHostsUrl() == "" // they sort first
	if out.ACME.GetChallenge() == model.ChallengeHTTP && !hasPlainHTTP && !onlyWildcards {
		r.Warnf(at, "http-01 requires a plain HTTP listener for port 80: "+
			"set server.http_port: 80, or challenge: tls-alpn-01")
	}
}
