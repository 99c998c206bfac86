package diff

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func listenerDetails(a, b *resourcev1.Listener) []string {
	first := a == nil
	onOff := func(l *resourcev1.Listener) string {
		if !model.HasTLS(l) {
			return "off"
		}
		return "on"
	}
	pages := func(l *resourcev1.Listener) string {
		return model.FormatErrorPages(&resourcev1.ErrorPages{Pages: l.GetErrorPages()})
	}
	return slices.Concat(
		detail(first, "host/port", model.ListenAddress(a), model.ListenAddress(b)),
		detailUnless(false, first, "tcp", a.GetTcp(), b.GetTcp()),
		detailUnless("off", first, "ssl", onOff(a), onOff(b)),
		listenerTLSDetails(first, a, b),
		detailUnless(false, first, "tls_offloaded", a.GetAdditional().GetTlsOffloaded(),
			b.GetAdditional().GetTlsOffloaded()),
		detailUnless(false, first, "http3", a.GetHttp3(), b.GetHttp3()),
		detailUnless(false, first, "proxy_protocol", a.GetProxyProtocol(), b.GetProxyProtocol()),
		detailUnless(true, first, "request_sample", !a.GetNoRequestSample(), !b.GetNoRequestSample()),
		detailUnless(size(model.DefaultCacheBytes), first, "cache: max_bytes", size(model.CacheBytesOf(a)), size(model.CacheBytesOf(b))),
		detailUnless(false, first, "default", a.GetAdditional().GetDefault(), b.GetAdditional().GetDefault()),
		detailUnless(true, first, "check_server_name",
			!a.GetAdditional().GetNoServerNameCheck(), !b.GetAdditional().GetNoServerNameCheck()),
		detailUnless(true, first, "local_backends", !a.GetNoLocalBackends(), !b.GetNoLocalBackends()),
		detailUnless("none", first, "client_ip_header",
			cmp.Or(a.GetClientIpHeader(), "none"), cmp.Or(b.GetClientIpHeader(), "none")),
		detailUnless(0, first, "https_port", cmp.Or(a.GetHttpsPort(), a.GetHttp3Port()), cmp.Or(b.GetHttpsPort(), b.GetHttp3Port())),
		timeoutDetails(first, model.ClientTimeoutsOf(a), model.ClientTimeoutsOf(b)),
		tracingDetails(a.GetTracing(), b.GetTracing()),
		detailUnless("off", first, "error_pages without a route", pages(a), pages(b)),
		setDetails("trusted_proxies", a.GetTrustedProxies(), b.GetTrustedProxies()))
}

func certificateDetails(a, b *resourcev1.Certificate) []string {
	scopes := func(c *resourcev1.Certificate) (texts []string) {
		for _, s := range c.GetScopes() {
			hosts := "its own names"
			if len(s.Listeners) > 0 {
				hosts = "all hosts"
			}
			texts = append(texts, model.WithListeners(cmp.Or(strings.Join(s.Hosts, ","), hosts), s.Listeners))
		}
		return texts
	}
	details := setDetails("served for", scopes(a), scopes(b))
	if details == nil && !slices.Equal(scopes(a), scopes(b)) {
		details = []string{"served for: reordered"}
	}
	return append(keyPairDetails(a, b), details...)
}

func keyPairDetails(a, b *resourcev1.Certificate) []string {
	switch {
	case a == nil:
		return []string{"certificate: " + expiry(b.ChainPem)}
	case !bytes.Equal(a.ChainPem, b.ChainPem):
		return []string{"certificate: changed (" + expiry(b.ChainPem) + ")"}
	case !bytes.Equal(a.KeyPem, b.KeyPem):
		return []string{"key: re-encoded"} // the same certificate implies the same key
	}
	return nil
}

// expiry describes the expiry of a chain's first certificate, as in "expires 2027-01-02".
func expiry(chain []byte) string {
	if block, _ := pem.Decode(chain); block != nil {
		if certificate, err := x509.ParseCertificate(block.Bytes); err == nil {
			return "expires " + certificate.NotAfter.UTC().Format(time.DateOnly)
		}
	}
	return "unreadable"
}

// listenerTLSDetails describes the changed TLS settings, or a new listener's non-default settings.
func listenerTLSDetails(first bool, a, b *resourcev1.Listener) []string {
	version := func(l *resourcev1.Listener) string { return cmp.Or(l.GetMinVersion(), "1.2") }
	mode := func(l *resourcev1.Listener) string {
		return cmp.Or(model.ClientAuthModes[l.GetClientAuth().GetMode()], "off")
	}
	header := func(l *resourcev1.Listener) string { return cmp.Or(l.GetClientAuth().GetSubjectHeader(), "none") }
	details := slices.Concat(
		detailUnless("1.2", first, "ssl: min_version", version(a), version(b)),
		detailUnless("0s", first, "ssl: hsts", duration(a.GetHsts()), duration(b.GetHsts())),
		detailUnless(false, first, "ssl: local_ca", a.GetLocalCa() != nil, b.GetLocalCa() != nil),
		setDetails("ssl: local_ca: domains", a.GetLocalCa().GetDomains(), b.GetLocalCa().GetDomains()),
		setDetails("ssl: acme: replace_files", a.GetPreferAcme(), b.GetPreferAcme()),
		detailUnless("off", first, "ssl: client_auth", mode(a), mode(b)),
		detailUnless("none", first, "ssl: client_auth: subject_header", header(a), header(b)))
	before, after := optionalClientAuth(a.GetClientAuth()), optionalClientAuth(b.GetClientAuth())
	for i, s := range after {
		details = append(details, detailUnless("none", first, "ssl: client_auth: "+s.key,
			before[i].value, s.value)...)
	}
	if !first && !bytes.Equal(a.GetClientAuth().GetCaPem(), b.GetClientAuth().GetCaPem()) {
		details = append(details, "ssl: client_auth: ca_file changed")
	}
	from, to := a.GetClientAuthRules(), b.GetClientAuthRules()
	for i := range max(len(from), len(to)) {
		key := fmt.Sprintf("ssl: client_auth[%d]", i)
		details = append(details, detailUnless("none", first, key, clientAuthText(from, i), clientAuthText(to, i))...)
	}
	return details
}

// clientAuthText describes rules[i], with hashes of its files.
func clientAuthText(rules []*resourcev1.ClientAuthRule, i int) string {
	if i >= len(rules) {
		return "none"
	}
	rule, settings := rules[i], rules[i].GetSettings()
	text := cmp.Or(model.ClientAuthModes[settings.GetMode()], "off")
	if len(rule.Hosts) > 0 {
		text += " for " + strings.Join(rule.Hosts, ",")
	}
	text = model.WithListeners(text, rule.Listeners)
	if ca := settings.GetCaPem(); ca != nil {
		text += ", ca_file " + model.ShortHash(string(ca))
	}
	if rule.CrlPem != nil {
		text += ", crl_file " + model.ShortHash(string(rule.CrlPem))
	}
	text += ", subject_header " + settings.GetSubjectHeader()
	for _, s := range optionalClientAuth(settings) {
		if s.value != "none" {
			text += ", " + s.key + " " + s.value
		}
	}
	return text
}

// optionalClientAuth lists the keys of client_auth that have no default.
func optionalClientAuth(c *resourcev1.ClientAuth) []setting {
	depth := "none"
	if c != nil && c.VerifyDepth != nil {
		depth = fmt.Sprint(c.GetVerifyDepth())
	}
	return []setting{
		{key: "issuer_header", value: cmp.Or(c.GetIssuerHeader(), "none")},
		{key: "verify_header", value: cmp.Or(c.GetVerifyHeader(), "none")},
		{key: "certificate_header", value: cmp.Or(c.GetCertificateHeader(), "none")},
		{key: "verify_depth", value: depth},
	}
}

// tracingDetails describes the changed tracing settings, omitting header values.
func tracingDetails(a, b *resourcev1.Tracing) []string {
	switch {
	case b == nil && a == nil:
		return nil
	case b == nil:
		return []string{"tracing: off"}
	}
	first := a == nil
	headers := func(t *resourcev1.Tracing) (names []string, values map[string]string) {
		values = make(map[string]string)
		for _, f := range t.GetHeaders() {
			names, values[f.Name] = append(names, f.Name), f.Value
		}
		return names, values
	}
	oldNames, before := headers(a)
	names, after := headers(b)
	details := slices.Concat(
		detail(first, "tracing: endpoint", a.GetEndpoint(), b.GetEndpoint()),
		detail(first, "tracing: protocol", a.GetProtocol(), b.GetProtocol()),
		detail(first, "tracing: percent", a.GetPercent(), b.GetPercent()),
		detailUnless(true, first, "tracing: continue_traces", a.GetContinueTraces(), b.GetContinueTraces()),
		detailUnless(model.DefaultTracingService, first, "tracing: service", a.GetService(), b.GetService()),
		fileDetail("tracing: ca_file", a.GetCaPem(), b.GetCaPem()),
		setDetails("tracing: headers", oldNames, names))
	for _, name := range names {
		if was, ok := before[name]; ok && was != after[name] {
			details = append(details, "tracing: headers: "+name+" changed")
		}
	}
	return details
}
