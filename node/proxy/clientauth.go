package proxy

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"

	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/clientauth"
	"github.com/pyserve/pyserve/node/route"
)

// ClientTLS holds what requests need of their connection's TLS handshake.
type ClientTLS struct {
	handshake clientauth.Handshake
	subject   []byte // of the verified client certificate, or nil
}

// TLSOf returns the ClientTLS of a connection, or nil if it does not use TLS.
func TLSOf(nc net.Conn) *ClientTLS {
	if secured, ok := nc.(*tls.Conn); ok {
		return TLSFromState(secured.ConnectionState())
	}
	return nil
}

// TLSFromState is like TLSOf, but takes a TLS connection state.
func TLSFromState(state tls.ConnectionState) *ClientTLS {
	c := &ClientTLS{handshake: clientauth.Handshake{ServerName: clientauth.ServerName(state.ServerName)}}
	if chains := state.VerifiedChains; len(chains) > 0 {
		c.handshake.Chains, c.subject = chains, []byte(certificates.Subject(chains[0][0]))
		c.handshake.Issuer = []byte(certificates.Issuer(chains[0][0]))
	}
	if sent := state.PeerCertificates; len(sent) > 0 {
		c.handshake.Certificate = sync.OnceValue(func() []byte { return escapedPEM(sent[0]) })
	}
	return c
}

// escapedPEM encodes a certificate like nginx's $ssl_client_escaped_cert.
func escapedPEM(c *x509.Certificate) []byte {
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})
	return []byte(strings.ReplaceAll(url.QueryEscape(string(text)), "+", "%20"))
}

var verifySuccess, verifyFailed, verifyNone = []byte("SUCCESS"), []byte("FAILED"), []byte("NONE")

// setCertificateHeaders removes the headers of all rules from the request, and adds those of the
// connection's rule.
func (x *Exchange) setCertificateHeaders() {
	for _, name := range x.table.CertificateHeaders {
		x.Request.Reserve(name, nil, nil)
	}
	if x.handshake == nil {
		return
	}

	set := func(name string, value []byte) {
		if name != "" && value != nil {
			x.subjectHead = x.Request.Reserve(name, value, x.subjectHead)
		}
	}
	rule := x.table.ClientAuth.For(x.handshake.ServerName)
	switch {
	case rule.SubjectHeader != "" && x.client.Subject != nil:
		set(rule.SubjectHeader, x.client.Subject)
		set(rule.IssuerHeader, x.handshake.Issuer)
		set(rule.VerifyHeader, verifySuccess)
	case rule.Mode == tls.RequestClientCert && x.handshake.Certificate != nil:
		set(rule.VerifyHeader, verifyFailed)
	default: // also for an unverified certificate that an earlier config accepted
		set(rule.VerifyHeader, verifyNone)
		return
	}
	if rule.CertificateHeader != "" && x.handshake.Certificate != nil {
		set(rule.CertificateHeader, x.handshake.Certificate())
		x.client.SendsCertificate = true
	}
}

// checkClientAuth rejects a request whose connection does not meet its host's rule. After a 421, clients may repeat
// the request on a new connection (RFC 9110 section 15.5.20).
func (x *Exchange) checkClientAuth(host []byte) *Failure {
	if _, simulated := x.downstream.(*explained); simulated && x.client.Secure {
		return nil
	}
	err := x.table.ClientAuth.Check(x.handshake, host)
	if err == nil {
		return nil
	}
	f := refused(http.StatusMisdirectedRequest, "This host needs a TLS connection of its own.", err)
	f.setting = "ssl.client_auth"
	return f
}

// simulateHandshake assumes a TLS connection for the request's host. The subject header simulates a valid certificate.
func (e *Explanation) simulateHandshake(x *Exchange) {
	x.handshake = &clientauth.Handshake{ServerName: route.CanonicalHost(nil, x.Request.Authority())}
	rule := x.table.ClientAuth.For(x.handshake.ServerName)
	if rule.SubjectHeader != "" {
		x.client.Subject = bytes.Clone(x.Request.EndToEnd(rule.SubjectHeader))
	}
	if rule.Mode == tls.RequireAndVerifyClientCert && x.client.Subject == nil {
		e.Open = append(e.Open, "the TLS handshake fails without a client certificate")
	}
}
