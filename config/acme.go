package config

import (
	"encoding/base64"
	"errors"
	"maps"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// acmeSettings is the ssl.acme section as written.
type acmeSettings struct {
	email, directory, caFile, profile, challenge option[string]
	hosts                                        option[[]string]
	eab                                          option[*resourcev1.ExternalAccount]
	fallback                                     option[fallbackCA]
	dns                                          option[acmeDNSSettings]
}

var acmeSection = section[acmeSettings]{
	form: "a mapping such as {email: ops@example.com}",
	keys: []key[acmeSettings]{
		{name: "email", form: "email address", about: "the account's contact address; Let's Encrypt sends no expiry notices",
			read: func(r *reader, v value, s *acmeSettings) { take(&s.email, v, r.email) }},
		{name: "hosts", form: "list of host names", initial: "[]",
			about: "names that need a certificate in addition to the routes' hosts; a wildcard needs `challenge: dns-01`",
			read:  func(r *reader, v value, s *acmeSettings) { take(&s.hosts, v, r.acmeHosts) }},
		{name: "directory", form: "URL",
			about: "the CA's ACME directory; the default is Let's Encrypt. Changing it replaces all certificates",
			read:  func(r *reader, v value, s *acmeSettings) { take(&s.directory, v, r.acmeDirectory) }},
		{name: "fallback", form: "URL or section",
			about: "a second CA, used for missing or expiring certificates while the primary CA fails",
			read:  func(r *reader, v value, s *acmeSettings) { take(&s.fallback, v, r.acmeFallback) }},
		{name: "ca_file", form: "file name", about: "PEM roots that verify the ACME server; the default is the system roots",
			read: func(r *reader, v value, s *acmeSettings) { take(&s.caFile, v, r.fileName) }},
		{name: "profile", form: "name",
			about: "a certificate profile of the primary CA, such as `shortlived`. Changing it replaces all certificates",
			read: func(r *reader, v value, s *acmeSettings) {
				take(&s.profile, v, func(v value) (string, bool) { return r.text(v, "a profile name") })
			}},
		{name: "eab", form: "section", about: "external account binding, if the CA requires it",
			read: func(r *reader, v value, s *acmeSettings) { take(&s.eab, v, r.externalAccount) }},
		{name: "challenge", form: "http-01, tls-alpn-01 or dns-01", initial: model.ChallengeHTTP,
			about: "how the CA validates a name: on port 80, on port 443, or with a TXT record",
			read: func(r *reader, v value, s *acmeSettings) {
				take(&s.challenge, v, func(v value) (string, bool) {
					return r.choice(v, []string{model.ChallengeHTTP, model.ChallengeTLS, model.ChallengeDNS})
				})
			}},
		{name: "dns", form: "section", about: "how to change DNS records for `dns-01`",
			read: func(r *reader, v value, s *acmeSettings) { take(&s.dns, v, r.acmeDNS) }},
	},
}

// fallbackCA is ssl.acme.fallback as written, with the content of ca_file.
type fallbackCA struct {
	directory, caFile option[string]
	eab               option[*resourcev1.ExternalAccount]
	roots             []byte
}

var fallbackCASection = section[fallbackCA]{
	form: "the URL of an ACME directory, or a mapping with directory",
	keys: []key[fallbackCA]{
		{name: "directory", form: "URL", about: "the fallback CA's ACME directory; required",
			read: func(r *reader, v value, s *fallbackCA) { take(&s.directory, v, r.acmeDirectory) }},
		{name: "ca_file", form: "file name",
			about: "PEM roots that verify its ACME server; the default is `ssl.acme.ca_file` and the system roots",
			read:  func(r *reader, v value, s *fallbackCA) { take(&s.caFile, v, r.fileName) }},
		{name: "eab", form: "section", about: "external account binding, if the fallback CA requires it",
			read: func(r *reader, v value, s *fallbackCA) { take(&s.eab, v, r.externalAccount) }},
	},
}

func (r *reader) acmeFallback(v value) (s fallbackCA, ok bool) {
	if v.node.Kind == yaml.ScalarNode {
		take(&s.directory, v, r.acmeDirectory)
		return s, s.directory.isSet()
	}
	before := r.errorCount()
	if !fallbackCASection.read(r, v, &s) {
		return s, false
	}
	if s.directory.value == "" && (s.caFile.isSet() || s.eab.isSet()) && r.errorCount() == before {
		r.errorf(v, "directory is missing: write the URL of the fallback CA's ACME directory")
	}
	if s.caFile.isSet() {
		s.roots = r.authorities(s.caFile)
	}
	return s, r.errorCount() == before
}

// acmeDNSSettings is the dns section of ssl.acme as written.
type acmeDNSSettings struct {
	provider dnsProviderSettings
	resolver option[string]
}

var acmeDNSSection = section[acmeDNSSettings]{
	form: "a mapping with rfc2136, or with hook: true",
	keys: append(dnsProviderKeys(func(s *acmeDNSSettings) *dnsProviderSettings { return &s.provider }),
		key[acmeDNSSettings]{name: "resolver", form: "host or host:port",
			about: "the DNS server for all lookups; the default is the `rfc2136` server, then the system's resolvers",
			read:  func(r *reader, v value, s *acmeDNSSettings) { take(&s.resolver, v, r.dnsServer) }}),
}

func (r *reader) acmeDNS(v value) (s acmeDNSSettings, ok bool) {
	return s, acmeDNSSection.read(r, v, &s)
}

// externalAccountSettings is the eab section as written.
type externalAccountSettings struct{ keyID, hmacFile option[string] }

var externalAccountSection = section[externalAccountSettings]{
	form: "a mapping with key_id and hmac_file",
	keys: []key[externalAccountSettings]{
		{name: "key_id", form: "text", about: "the key ID from the CA",
			read: func(r *reader, v value, s *externalAccountSettings) {
				take(&s.keyID, v, func(v value) (string, bool) { return r.text(v, "the key ID from the CA") })
			}},
		{name: "hmac_file", form: "file name", about: "the HMAC key in base64; relative to the config file, never sent to nodes",
			read: func(r *reader, v value, s *externalAccountSettings) {
				take(&s.hmacFile, v, func(v value) (string, bool) { return r.pathOf(v, "a file with the HMAC key") })
			}},
	},
}

func (r *reader) externalAccount(v value) (*resourcev1.ExternalAccount, bool) {
	before := r.errorCount()
	var s externalAccountSettings
	if !externalAccountSection.read(r, v, &s) || r.errorCount() != before {
		return nil, false
	}
	if s.keyID.value == "" && s.hmacFile.value == "" {
		return nil, false // the defaults shown in the reference
	}
	if s.keyID.value == "" || s.hmacFile.value == "" {
		r.errorf(v, "needs both key_id and hmac_file: the CA provides them")
		return nil, false
	}
	out := &resourcev1.ExternalAccount{KeyId: s.keyID.value}
	if r.isNameOnly(s.hmacFile) {
		out.HmacSha256 = []byte(s.hmacFile.value)
		return out, true
	}
	data, ok := r.content(s.hmacFile)
	if !ok {
		return nil, false
	}
	if _, err := ParseMACKey(data); err != nil {
		r.errorf(s.hmacFile.at, "%s %s", quote(s.hmacFile.value), err)
		return nil, false
	}
	out.HmacSha256 = r.keepControlSecret(data)
	return out, true
}

// ParseMACKey normalizes an external account's HMAC key to unpadded base64url. CAs use either alphabet.
// Errors never quote the file.
func ParseMACKey(file []byte) (string, error) {
	text := strings.TrimSpace(strings.TrimPrefix(string(file), "\uFEFF"))
	text = strings.NewReplacer("+", "-", "/", "_").Replace(strings.TrimRight(text, "="))
	key, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || len(key) < 16 {
		return "", errors.New("is not an HMAC key: the file must contain only the base64 key from the CA")
	}
	return text, nil
}

func (r *reader) email(v value) (string, bool) {
	text, ok := r.text(v, "an email address")
	if !ok || text == "" {
		return "", false
	}
	address := strings.TrimPrefix(text, "mailto:")
	local, host, ok := strings.Cut(address, "@")
	invalid := func(c rune) bool { return c <= ' ' || c > '~' || strings.ContainsRune(`,?&<>"`, c) }
	if !ok || local == "" || checkName(strings.ToLower(host)) != nil || strings.ContainsFunc(local, invalid) {
		r.errorf(v, "%s is not an email address: write one such as ops@example.com", quote(text))
		return "", false
	}
	return address, true
}

// acmeDirectory reads a directory URL. Plain HTTP is allowed only for a test CA on loopback.
func (r *reader) acmeDirectory(v value) (string, bool) {
	text, ok := r.text(v, "the URL of an ACME directory")
	if !ok || text == "" {
		return "", false
	}
	u, err := url.Parse(text)
	switch {
	case strings.EqualFold(text, "letsencrypt") || strings.EqualFold(text, "production"):
		r.errorf(v, "%s is not a URL: delete the line for Let's Encrypt", quote(text))
	case strings.EqualFold(text, "staging") || strings.EqualFold(text, "letsencrypt-staging"):
		r.errorf(v, "%s is not a URL: write %s", quote(text), model.LetsEncryptStaging)
	case err != nil || u.Hostname() == "" || u.User != nil || u.Fragment != "" || u.Scheme != "https" && u.Scheme != "http":
		r.errorf(v, "%s is not an ACME directory URL: write one such as %s", quote(text), model.LetsEncryptStaging)
	case u.Scheme == "http" && !isLoopback(u.Hostname()):
		r.errorf(v, "ACME requires TLS: write https://%s", strings.TrimPrefix(text, "http://"))
	default:
		return text, true
	}
	return "", false
}

func isLoopback(host string) bool {
	a, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && a.IsLoopback()
}

func (r *reader) acmeHosts(v value) ([]string, bool) {
	var hosts []string
	ok := r.list(v, "a list such as [www.example.com]", func(item value) {
		host, ok := r.hostPattern(item)
		if !ok {
			return
		}
		if _, err := netip.ParseAddr(host); err == nil {
			r.errorf(item, "%s is an IP address: ssl.acme supports only host names", quote(host))
			return
		}
		hosts = append(hosts, host)
	})
	slices.Sort(hosts)
	return slices.Compact(hosts), ok
}

// acme reads ssl.acme.
func (r *reader) acme(v value) (*resourcev1.Acme, bool) {
	before := r.errorCount()
	var s acmeSettings
	var roots []byte
	isMapping := acmeSection.read(r, v, &s)
	if s.caFile.isSet() { // even after errors: the first parse collects all file names
		roots = r.authorities(s.caFile)
	}
	if !isMapping || r.errorCount() != before {
		return nil, false
	}
	fallback := s.fallback.value
	out := &resourcev1.Acme{
		Email: s.email.value, Hosts: s.hosts.value, Challenge: s.challenge.or(model.ChallengeHTTP),
		Directory: s.directory.or(model.LetsEncrypt), CaPem: roots, Eab: s.eab.value, Profile: s.profile.value,
		Fallback: fallback.directory.value, FallbackCaPem: fallback.roots, FallbackEab: fallback.eab.value,
	}
	if out.Fallback == out.Directory {
		r.errorf(s.fallback.at, "is the same as the primary CA: use another CA, or delete the line")
	}
	r.acmeProvider(v, &s, out)
	for _, host := range out.Hosts {
		switch {
		case strings.HasPrefix(host, "*.") && out.Challenge != model.ChallengeDNS:
			r.errorf(s.hosts.at, "%s is a wildcard: set challenge: dns-01, or list each name", quote(host))
		case model.IsPrivateName(host) && !model.MayBePrivateCA(out):
			r.errorf(s.hosts.at, "%s is not a public name, so Let's Encrypt will not certify it: delete it, or use a private CA",
				quote(host))
		}
	}
	return out, r.errorCount() == before
}

// acmeProvider reads the dns section, which belongs to dns-01.
func (r *reader) acmeProvider(at located, s *acmeSettings, out *resourcev1.Acme) {
	switch isDNS := out.Challenge == model.ChallengeDNS; {
	case isDNS && !s.dns.isSet():
		r.errorf(at, "dns-01 requires a DNS provider: add a dns section with rfc2136 or hook: true")
	case isDNS:
		out.Dns, out.Resolver = r.dnsProvider(s.dns.at, s.dns.value.provider), s.dns.value.resolver.value
	case s.dns.isSet():
		r.warnf(s.dns.at, "has no effect without challenge: dns-01")
	}
}

// checkACME reports names that the CA cannot validate, and a section that covers no name.
func (r *reader) checkACME(s *sslSettings, out *model.Resources) {
	if out.ACME == nil || r.errorCount() > 0 {
		return
	}
	at := s.acme.at
	names, unchecked := out.ClassifyACMENames()
	for _, wildcard := range unchecked {
		r.warnf(at, "%s will get no certificate: set challenge: dns-01, or list each name", quote(wildcard))
	}
	if len(names) == 0 && len(unchecked) == 0 {
		advice := "add a name such as shop.example.com to a route's hosts or to ssl.acme.hosts"
		if s.hasOnlyACME() {
			r.errorf(at, "no public name needs a certificate: %s", advice)
		} else {
			r.warnf(at, "has no effect, because certificate files cover all names: delete acme, or %s", advice)
		}
		return
	}
	listeners := slices.Collect(maps.Values(out.Listeners()))
	hasPlainHTTP := slices.ContainsFunc(listeners, func(l *resourcev1.Listener) bool { return !model.HasTLS(l) })
	if out.ACME.GetChallenge() == model.ChallengeHTTP && !hasPlainHTTP {
		r.warnf(at, "http-01 needs a plain HTTP listener for port 80: set server.http_port: 80, or challenge: tls-alpn-01")
	}
}
