package config

import (
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// sslSettings is the ssl section as written.
type sslSettings struct {
	enabled           option[bool]
	certFile, keyFile option[string]
	certificates      []certificateFiles
	hasInvalidList    bool // the problems of certificates are reported
	minVersion        option[string]
	hsts              option[time.Duration]
	clientAuth        option[clientAuth]
	acme              option[*resourcev1.Acme]
	hasACME           bool // also if it has problems
}

// mostHSTS is twice what browsers require for their preload lists.
const mostHSTS = 2 * 365 * 24 * time.Hour

var sslSection = section[sslSettings]{
	form: "a mapping with enabled, cert_file and key_file",
	keys: []key[sslSettings]{
		{name: "enabled", form: "true or false", initial: "false", about: "`server.port` speaks TLS (1.2 and up; HTTP/1.1 and HTTP/2), and only TLS",
			read: func(r *reader, v value, s *sslSettings) { take(&s.enabled, v, r.boolean) }},
		{name: "cert_file", form: "file name", about: "PEM: the certificate, then its intermediates; read next to the document and sent along with it. Clients that send no name, or an unknown one, get this certificate",
			read: func(r *reader, v value, s *sslSettings) { take(&s.certFile, v, r.fileName) }},
		{name: "key_file", form: "file name", about: "PEM: the certificate's private key, without a passphrase",
			read: func(r *reader, v value, s *sslSettings) { take(&s.keyFile, v, r.fileName) }},
		{name: "certificates", form: "list of cert_file and key_file", initial: "[]", about: "further certificates, for clients that send one of their names; without `cert_file`, the first is the default",
			read: func(r *reader, v value, s *sslSettings) {
				before := r.errorCount()
				s.certificates = r.certificateList(v)
				s.hasInvalidList = r.errorCount() > before
			}},
		{name: "min_version", form: "1.2 or 1.3", initial: `"1.2"`, about: "the lowest version of TLS",
			read: func(r *reader, v value, s *sslSettings) { take(&s.minVersion, v, r.tlsVersion) }},
		{name: "hsts", form: "time, 0s to 17520h", initial: "0s", about: "browsers use only HTTPS for this time after a response over TLS (`Strict-Transport-Security`); a backend's own header stays. 0s: no header",
			read: func(r *reader, v value, s *sslSettings) {
				take(&s.hsts, v, func(v value) (time.Duration, bool) { return r.duration(v, 0, mostHSTS) })
			}},
		{name: "client_auth", form: "section", about: "certificates of clients",
			read: func(r *reader, v value, s *sslSettings) { take(&s.clientAuth, v, r.clientAuth) }},
		{name: "acme", form: "section", about: "certificates that control gets and renews; see [TLS and certificates](tls.md)",
			read: func(r *reader, v value, s *sslSettings) { s.hasACME = true; take(&s.acme, v, r.acme) }},
	},
}

// tlsVersion reads 1.2 or 1.3, with or without quotes.
func (r *reader) tlsVersion(v value) (string, bool) {
	if r.recordsShape(v, func() shape { return shape{"enum": []any{"1.2", "1.3", 1.2, 1.3}} }) {
		return "", false
	}
	return r.choice(v, []string{"1.2", "1.3"})
}

// hasOnlyACME reports whether there are no certificates from files.
func (s *sslSettings) hasOnlyACME() bool {
	return s.hasACME && !s.certFile.isSet() && !s.keyFile.isSet() && len(s.certificates) == 0
}

// secure adds the TLS settings to the listeners that have a certificate. The main listener always has the name of the subject header, which
// no listener lets clients send.
func (s *sslSettings) secure(out *model.Resources) {
	if s.clientAuth.isSet() {
		out.Listener.ClientAuth = s.clientAuth.value.resource(false)
	}
	for _, l := range out.Listeners() {
		if l.Certificate == "" {
			continue
		}
		if s.clientAuth.isSet() {
			l.ClientAuth = s.clientAuth.value.resource(true)
		}
		if s.minVersion.value != "1.2" {
			l.MinVersion = s.minVersion.value
		}
		if s.hsts.value > 0 {
			l.Hsts = durationpb.New(s.hsts.value)
		}
		out.ACME = s.acme.value
		if l.Acme = s.hasACME; s.hasOnlyACME() {
			l.Certificate = ""
		}
	}
}

// clientAuth is the client_auth section as written.
type clientAuth struct {
	mode          option[string]
	caFile        option[string]
	subjectHeader option[string]
	ca            []byte
}

const defaultSubjectHeader = "X-Client-Subject"

var clientAuthSection = section[clientAuth]{
	form: "a mapping such as {mode: require, ca_file: clients.pem}",
	keys: []key[clientAuth]{
		{name: "mode", form: "off, request or require", initial: "off", about: "request: clients can show a certificate; require: connections without one are refused. An invalid certificate is refused with both",
			read: func(r *reader, v value, c *clientAuth) {
				takeUnlessOff(r, &c.mode, v, "off", func(v value) (string, bool) { return r.choice(v, []string{"off", "request", "require"}) })
			}},
		{name: "ca_file", form: "file name", about: "PEM: the authorities that may have signed the clients' certificates",
			read: func(r *reader, v value, c *clientAuth) { take(&c.caFile, v, r.fileName) }},
		{name: "subject_header", form: "header name", initial: defaultSubjectHeader, about: "has the subject of the client's certificate, such as `CN=alice,O=Example`. Backends get it, and routes can require it with `headers`. From all other requests it is removed, also if `mode` is off",
			read: func(r *reader, v value, c *clientAuth) { take(&c.subjectHeader, v, r.subjectHeader) }},
	},
}

func (r *reader) clientAuth(v value) (clientAuth, bool) {
	before := r.errorCount()
	var c clientAuth
	clientAuthSection.read(r, v, &c)
	switch isOn := c.mode.isSet() && c.mode.value != "off"; {
	case isOn && !c.caFile.isSet():
		r.errorf(c.mode.at, "needs the authorities of the clients' certificates: write ca_file")
	case isOn:
		c.ca = r.authorities(c.caFile)
	case c.caFile.isSet() && !c.mode.isSet():
		r.warnf(c.caFile.at, "is not used: write mode: request or require")
	}
	return c, r.errorCount() == before
}

// subjectHeader reads the name of a header field that requests have only from the proxy.
func (r *reader) subjectHeader(v value) (string, bool) {
	name, ok := r.text(v, "the name of a header field, such as "+defaultSubjectHeader)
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
	case !isFieldName(name) || len(name) > longestFieldName:
		r.errorf(v, "%s is not the name of a header field: write letters, digits and hyphens", quote(name))
	case reserved:
		r.errorf(v, "%s has another meaning: write a name such as %s", quote(name), defaultSubjectHeader)
	default:
		return name, true
	}
	return "", false
}

// resource returns the section for a listener. Without TLS, only the header matters: it is removed from all requests.
func (c *clientAuth) resource(secure bool) *resourcev1.ClientAuth {
	out := &resourcev1.ClientAuth{SubjectHeader: c.subjectHeader.or(defaultSubjectHeader)}
	if !secure {
		return out
	}
	for mode, word := range model.ClientAuthModes {
		if word == c.mode.value {
			out.Mode, out.CaPem = mode, c.ca
		}
	}
	return out
}
