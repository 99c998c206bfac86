package diff

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func listenerDetails(a, b *resourcev1.Listener) []string {
	first := a == nil
	address := func(l *resourcev1.Listener) string {
		return model.BackendAddress(&resourcev1.Backend{Host: cmp.Or(l.GetHost(), "*"), Port: l.GetPort()})
	}
	onOff := func(l *resourcev1.Listener) string {
		if !model.HasTLS(l) {
			return "off"
		}
		return "on"
	}
	details := detail(first, "host/port", address(a), address(b))
	details = append(details, detailUnless("off", first, "ssl", onOff(a), onOff(b))...)
	details = append(details, listenerTLSDetails(first, a, b)...)
	details = append(details, detailUnless(false, first, "proxy_protocol", a.GetProxyProtocol(), b.GetProxyProtocol())...)
	details = append(details, detailUnless(true, first, "request_sample", !a.GetNoRequestSample(), !b.GetNoRequestSample())...)
	details = append(details, detailUnless(false, first, "default", a.GetAdditional().GetDefault(), b.GetAdditional().GetDefault())...)
	details = append(details, detailUnless(0, first, "https_port", a.GetHttpsPort(), b.GetHttpsPort())...)
	details = append(details, timeoutDetails(first, model.ClientTimeoutsOf(a), model.ClientTimeoutsOf(b))...)
	details = append(details, tracingDetails(a.GetTracing(), b.GetTracing())...)
	pages := func(l *resourcev1.Listener) string {
		return model.FormatErrorPages(&resourcev1.ErrorPages{Pages: l.GetErrorPages()})
	}
	details = append(details, detailUnless("off", first, "error_pages without a route", pages(a), pages(b))...)
	return append(details, setDetails("trusted_proxies", a.GetTrustedProxies(), b.GetTrustedProxies())...)
}

func certificateDetails(a, b *resourcev1.Certificate) []string {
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

// expiry returns "expires 2027-01-02" for the first certificate of a chain.
func expiry(chain []byte) string {
	if block, _ := pem.Decode(chain); block != nil {
		if certificate, err := x509.ParseCertificate(block.Bytes); err == nil {
			return "expires " + certificate.NotAfter.UTC().Format(time.DateOnly)
		}
	}
	return "cannot be read"
}

// listenerTLSDetails describes the changed TLS settings, or a new listener's non-default settings.
func listenerTLSDetails(first bool, a, b *resourcev1.Listener) []string {
	version := func(l *resourcev1.Listener) string { return cmp.Or(l.GetMinVersion(), "1.2") }
	hsts := func(l *resourcev1.Listener) string { return visible.Duration(l.GetHsts().AsDuration()) }
	mode := func(l *resourcev1.Listener) string {
		return cmp.Or(model.ClientAuthModes[l.GetClientAuth().GetMode()], "off")
	}
	header := func(l *resourcev1.Listener) string { return cmp.Or(l.GetClientAuth().GetSubjectHeader(), "none") }
	details := detailUnless("1.2", first, "ssl: min_version", version(a), version(b))
	details = append(details, detailUnless("0s", first, "ssl: hsts", hsts(a), hsts(b))...)
	details = append(details, detailUnless("off", first, "ssl: client_auth", mode(a), mode(b))...)
	details = append(details, detailUnless("none", first, "ssl: client_auth: subject_header", header(a), header(b))...)
	if !first && !bytes.Equal(a.GetClientAuth().GetCaPem(), b.GetClientAuth().GetCaPem()) {
		details = append(details, "ssl: client_auth: ca_file changed")
	}
	return details
}

// tracingDetails describes what changed, omitting header values.
func tracingDetails(a, b *resourcev1.Tracing) []string {
	switch {
	case b == nil && a == nil:
		return nil
	case b == nil:
		return []string{"tracing: off"}
	}
	first := a == nil
	details := detail(first, "tracing: endpoint", a.GetEndpoint(), b.GetEndpoint())
	details = append(details, detail(first, "tracing: protocol", a.GetProtocol(), b.GetProtocol())...)
	details = append(details, detail(first, "tracing: percent", a.GetPercent(), b.GetPercent())...)
	details = append(details,
		detailUnless(true, first, "tracing: continue_traces", a.GetContinueTraces(), b.GetContinueTraces())...)
	details = append(details, detailUnless(model.DefaultTracingService, first, "tracing: service", a.GetService(), b.GetService())...)
	if !bytes.Equal(a.GetCaPem(), b.GetCaPem()) {
		details = append(details, "tracing: ca_file "+present(a.GetCaPem(), b.GetCaPem()))
	}
	values := func(t *resourcev1.Tracing) map[string]string {
		all := make(map[string]string)
		for _, f := range t.GetHeaders() {
			all[f.Name] = f.Value
		}
		return all
	}
	before, after := values(a), values(b)
	names := func(t *resourcev1.Tracing) (names []string) {
		for _, f := range t.GetHeaders() {
			names = append(names, f.Name)
		}
		return names
	}
	details = append(details, setDetails("tracing: headers", names(a), names(b))...)
	for _, name := range names(b) {
		if was, ok := before[name]; ok && was != after[name] {
			details = append(details, fmt.Sprintf("tracing: headers: %s changed", name))
		}
	}
	return details
}
