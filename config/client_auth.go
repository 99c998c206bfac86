package config

import (
	"crypto/x509"
	"encoding/pem"
	"net/netip"
	"slices"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	defaultSubjectHeader = "X-Client-Subject"
	// maxClientAuthEntries limits the client_auth list, whose entries the parser compares pairwise.
	maxClientAuthEntries = 1000
)

// clientAuthList is client_auth as written.
type clientAuthList struct {
	entries []clientAuth
	// isGlobal is set for a single section without hosts, listeners and crl_file. It is stored in each listener,
	// where nodes of all releases read it.
	isGlobal bool
}

// clientAuth is a section of client_auth as written.
type clientAuth struct {
	at                place
	hosts, listeners  option[[]string]
	mode              option[string]
	caFile, crlFile   option[string]
	subjectHeader     option[string]
	issuerHeader      option[string]
	verifyHeader      option[string]
	certificateHeader option[string]
	verifyDepth       option[uint32]
	ca, crl           []byte
	crlExpires        int64
}

var clientAuthSection = section[sslDecoder, clientAuth]{
	Form: "a mapping such as {mode: require, ca_file: clients.pem}",
	Keys: []key[sslDecoder, clientAuth]{
		{Name: "hosts", Since: 4, Form: "list of hosts",
			Doc:  "applies the entry only to these hosts; `\"*.example.com\"` matches any subdomain",
			Read: func(r sslDecoder, v value, c *clientAuth) { c.hosts.Take(v, matchDecoder{r.Reader}.hostPatterns) }},
		{Name: "listeners", Since: 4, Form: "list of names",
			Doc: "applies the entry only to these listeners; `main` is `server.port`",
			Read: func(r sslDecoder, v value, c *clientAuth) {
				c.listeners.Take(v, matchDecoder{r.Reader}.routeListeners)
			}},
		{Name: "mode", Form: "off, request, require or unverified", Default: "off",
			Doc: "request: a client certificate is optional; require: connections without one are rejected. " +
				"Both modes reject invalid certificates. unverified: any certificate or none is accepted, and " +
				"establishes no identity",
			Read: func(r sslDecoder, v value, c *clientAuth) {
				c.mode.TakeUnlessOff(r, v, "off", r.AsChoice("off", "request", "require", "unverified"))
			}},
		{Name: "ca_file", Form: "file name", Doc: "the PEM CA bundle used to verify client certificates",
			Read: func(r sslDecoder, v value, c *clientAuth) { c.caFile.Take(v, r.FileName) }},
		{Name: "crl_file", Since: 4, Form: "file name",
			Doc:  "certificate revocation lists (CRLs) of the CAs in `ca_file`: any number, in PEM or DER",
			Read: func(r sslDecoder, v value, c *clientAuth) { c.crlFile.Take(v, r.FileName) }},
		{Name: "subject_header", Form: "header name", Default: defaultSubjectHeader,
			Doc: "the header that carries the client certificate's subject, such as `CN=alice,O=Example`. " +
				"It is sent to backends, and routes can match it with `headers`. " +
				"It is removed from all other requests, even if `mode` is off",
			Read: func(r sslDecoder, v value, c *clientAuth) { c.subjectHeader.Take(v, r.subjectHeader) }},
		{Name: "issuer_header", Since: 5, Form: "header name",
			Doc:  "like `subject_header`, for the certificate's issuer",
			Read: func(r sslDecoder, v value, c *clientAuth) { c.issuerHeader.Take(v, r.subjectHeader) }},
		{Name: "verify_header", Since: 5, Form: "header name",
			Doc: "like `subject_header`, for the result: `SUCCESS`, `NONE` without a certificate, " +
				"or `FAILED` for any certificate in mode unverified",
			Read: func(r sslDecoder, v value, c *clientAuth) { c.verifyHeader.Take(v, r.subjectHeader) }},
		{Name: "certificate_header", Since: 5, Form: "header name",
			Doc:  "like `subject_header`, for the certificate as percent-encoded PEM; also set in mode unverified",
			Read: func(r sslDecoder, v value, c *clientAuth) { c.certificateHeader.Take(v, r.subjectHeader) }},
		{Name: "verify_depth", Since: 5, Form: "number, 0 to 100",
			Doc: "the maximum number of intermediate CAs between the certificate and a CA of `ca_file`; " +
				"the default is no limit",
			Read: func(r sslDecoder, v value, c *clientAuth) { c.verifyDepth.Take(v, r.AsUint32(0, 100)) }},
	},
}

// clientAuthList reads a section or a list of sections.
func (r sslDecoder) clientAuthList(v value) (list clientAuthList, ok bool) {
	before := r.ErrorCount()
	if v.Node.Kind != yaml.SequenceNode {
		c := r.clientAuth(v)
		isGlobal := !c.hosts.IsSet() && !c.listeners.IsSet() && !c.crlFile.IsSet()
		return clientAuthList{[]clientAuth{c}, isGlobal}, r.ErrorCount() == before
	}
	r.Uses(4, "ssl.client_auth: list")
	r.List(v, clientAuthSection.Form, func(item value) {
		switch {
		case syntax.IsNull(item.Node):
			r.WrongValue(item, "expected "+clientAuthSection.Form)
		case len(list.entries) < maxClientAuthEntries:
			list.entries = append(list.entries, r.clientAuth(item))
		case r.ErrorCount() == before:
			r.Errorf(item, "too many entries (limit %d)", maxClientAuthEntries)
		}
	})
	return list, r.ErrorCount() == before
}

func (r sslDecoder) clientAuth(v value) clientAuth {
	c := clientAuth{at: v.Where()}
	clientAuthSection.Read(r, v, &c)
	for _, host := range c.hosts.Value {
		if _, err := netip.ParseAddr(host); err == nil {
			r.Errorf(c.hosts.At, "%s is an IP address, for which clients send no server name: use listeners", quote(host))
		}
	}
	var headers []string
	for _, name := range model.CertificateHeaders(c.resource()) {
		if slices.Contains(headers, foldHeaderName(name)) {
			r.Errorf(v, "the header %s is used twice: use a different name for each value", quote(name))
		}
		headers = append(headers, foldHeaderName(name))
	}
	switch isOn := c.mode.Or("off") != "off"; {
	case c.mode.Value == "unverified":
		r.Uses(4, "ssl.client_auth.mode: unverified")
		if c.caFile.IsSet() { // names the CAs in the certificate request
			c.ca = r.caBundle(c.caFile)
		}
		if c.crlFile.IsSet() {
			r.Warnf(c.crlFile.At, "has no effect: set mode: request or require")
		}
	case isOn && !c.caFile.IsSet():
		r.Errorf(c.mode.At, "requires a CA to verify client certificates: set ca_file")
	case isOn:
		if c.ca = r.caBundle(c.caFile); c.crlFile.IsSet() {
			r.readCRLs(&c)
		}
	case c.caFile.IsSet() && !c.mode.IsSet():
		r.Warnf(c.caFile.At, "has no effect: set mode: request or require")
	case c.crlFile.IsSet() && !c.mode.IsSet():
		r.Warnf(c.crlFile.At, "has no effect: set mode: request or require")
	}
	return c
}

// readCRLs reads crl_file.
func (r sslDecoder) readCRLs(c *clientAuth) {
	at, name := c.crlFile.At, quote(c.crlFile.Value)
	if r.isNameOnly(c.crlFile) {
		c.crl = []byte(c.crlFile.Value)
		return
	}
	data, ok := r.contentUpTo(c.crlFile, maxListBytes)
	if !ok {
		return
	}
	lists, err := credentials.ParseCRLs(data)
	if err != nil {
		r.Errorf(at, "%s %s", name, err)
		return
	}
	for _, list := range lists {
		c.crl = append(c.crl, pem.EncodeToMemory(&pem.Block{Type: credentials.CRLBlock, Bytes: list.Raw})...)
		if next := list.NextUpdate; !next.IsZero() && (c.crlExpires == 0 || next.Unix() < c.crlExpires) {
			c.crlExpires = next.Unix()
		}
	}
	if len(c.crl) > maxListBytes { // the stored copy must remain readable
		r.Errorf(at, "%s exceeds %d MiB as PEM", name, maxListBytes>>20)
	}
	if c.ca != nil && !r.isNameOnly(c.caFile) {
		r.checkCRLIssuers(c, lists)
	}
	if end := time.Unix(c.crlExpires, 0); c.crlExpires != 0 && r.now.After(end) {
		r.Warnf(at, "a CRL in %s expired on %s: nodes enforce it, but it may lack later revocations",
			name, end.UTC().Format(time.DateOnly))
	}
}

// checkCRLIssuers reports a CRL that no CA in ca_file has signed. If each CA has its own CRL, the
// others belong to intermediate CAs that clients send.
func (r sslDecoder) checkCRLIssuers(c *clientAuth, lists []*x509.RevocationList) {
	unknown := slices.Clone(lists)
	complete := true
	for _, block := range credentials.ParsePEM(c.ca) {
		ca, err := x509.ParseCertificate(block.DER)
		signed := func(list *x509.RevocationList) bool {
			return err == nil && credentials.IsSignedBy(list, ca)
		}
		complete = complete && slices.ContainsFunc(lists, signed)
		unknown = slices.DeleteFunc(unknown, signed)
	}

	if len(unknown) > 0 && !complete {
		r.Problemf(len(unknown) < len(lists), c.crlFile.At,
			"the CRL of %s in %s is not signed by a CA in ca_file: "+
				"use that CA's CRL, or add the intermediate CA that signed it to ca_file",
			quote(unknown[0].Issuer.String()), quote(c.crlFile.Value))
	}
}

// subjectHeader reads the name of a request header that only the proxy may set.
func (r sslDecoder) subjectHeader(v value) (string, bool) {
	name, ok := r.Text(v, "a header name such as "+defaultSubjectHeader)
	if !ok {
		return "", false
	}
	lower := strings.ToLower(name)
	folded := strings.ReplaceAll(lower, "_", "-")
	reserved := fixedFields[folded] != "" || requestFields[folded] != "" || strings.HasPrefix(folded, "x-forwarded-")
	for _, field := range append([]string{"cookie", "authorization", "content-type", "forwarded", "origin"}, replacedFields...) {
		reserved = reserved || folded == field
	}
	switch {
	case !syntax.IsToken(name) || len(name) > maxHeaderNameBytes:
		r.Errorf(v, "%s is not a header name: use only letters, digits and hyphens", quote(name))
	case reserved:
		r.Errorf(v, "%s is a reserved header: use a name such as %s", quote(name), defaultSubjectHeader)
	default:
		return name, true
	}
	return "", false
}

// addClientAuth adds client_auth to the listeners in out, which must have their TLS settings.
func (r sslDecoder) addClientAuth(list clientAuthList, out *model.Resources) {
	listeners := out.Listeners()
	if list.isGlobal {
		// All listeners strip the main listener's headers, so it stores their names even without TLS.
		out.Listener.ClientAuth = list.entries[0].resource()
		out.Listener.ClientAuth.Mode, out.Listener.ClientAuth.CaPem = 0, nil
		for _, l := range listeners {
			if model.HasTLS(l) {
				l.ClientAuth = list.entries[0].resource()
			}
		}
		return
	}
	for i, c := range list.entries {
		needsTLS := ""
		if c.mode.Or("off") != "off" {
			needsTLS = "client certificates"
		}
		r.checkTLSListeners(c.listeners, listeners, needsTLS)
		if j := slices.IndexFunc(list.entries[:i], c.isShadowedBy); j >= 0 {
			r.Warnf(c.at, "unreachable entry: the entry on %s matches first: move this one above it", r.LineOf(list.entries[j].at))
		}
		out.Listener.ClientAuthRules = append(out.Listener.ClientAuthRules, &resourcev1.ClientAuthRule{
			Hosts: c.hosts.Value, Listeners: c.listeners.Value, Settings: c.resource(), CrlPem: c.crl, CrlExpires: c.crlExpires,
		})
	}
}

// isShadowedBy reports whether earlier matches all hosts and listeners of c.
func (c *clientAuth) isShadowedBy(earlier clientAuth) bool {
	return model.CoversHosts(earlier.hosts.Value, c.hosts.Value) &&
		model.CoversHosts(earlier.listeners.Value, c.listeners.Value) // names are sorted, and have no wildcards
}

func (c *clientAuth) resource() *resourcev1.ClientAuth {
	out := &resourcev1.ClientAuth{
		SubjectHeader: c.subjectHeader.Or(defaultSubjectHeader), IssuerHeader: c.issuerHeader.Value,
		VerifyHeader: c.verifyHeader.Value, CertificateHeader: c.certificateHeader.Value,
	}
	if c.verifyDepth.IsSet() {
		out.VerifyDepth = new(c.verifyDepth.Value)
	}
	for mode, word := range model.ClientAuthModes {
		if word == c.mode.Value {
			out.Mode, out.CaPem = mode, c.ca
		}
	}
	return out
}
