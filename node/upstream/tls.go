package upstream

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"strings"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	"google.golang.org/protobuf/proto"
)

// digest identifies the content of a message within this process, which is all that protobuf's deterministic encoding guarantees.
// A nil message and an empty one differ.
type digest [sha256.Size]byte

func digestOf(m proto.Message) digest {
	if !m.ProtoReflect().IsValid() {
		return digest{}
	}
	// Marshal fails only for strings that are not UTF-8, which cannot come from a decoded message. The error is hashed too, so
	// that two such messages do not become equal.
	content, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		content = append(content, err.Error()...)
	}
	return sha256.Sum256(content)
}

// tlsTemplate is a parsed BackendTls. All backends of a pool share it: a thousand copies of a large CA bundle would need too much
// time and memory.
type tlsTemplate struct {
	config *tls.Config // cloned for each backend
	refs   int         // guarded by Registry.mu
}

// parseTLS builds the template. It alone decides what is verified, so requests, upgrades and probes always trust the same
// servers.
func parseTLS(t *resourcev1.BackendTls) (*tls.Config, error) {
	config := &tls.Config{
		MinVersion: tls.VersionTLS12,
		ServerName: t.GetServerName(),
		// Without ALPN, a server that prefers HTTP/2 may still assume it.
		NextProtos:         []string{protocolHTTP1},
		InsecureSkipVerify: t.GetInsecureSkipVerify(),
	}
	if t.GetRenegotiation() || len(t.GetChainPem()) > 0 && t.Renegotiation == nil {
		config.Renegotiation = tls.RenegotiateFreelyAsClient // a server may renegotiate for each request on a connection
	}
	if ca := t.GetCaPem(); len(ca) > 0 {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(ca) {
			return nil, &SpecError{Field: "tls.ca_file", Reason: "holds no certificate in PEM form"}
		}
	}
	chain, key := t.GetChainPem(), t.GetKeyPem()
	switch {
	case len(chain) == 0 && len(key) == 0:
		return config, nil
	case len(chain) == 0:
		return nil, &SpecError{Field: "tls.cert_file", Reason: "is needed beside tls.key_file"}
	case len(key) == 0:
		return nil, &SpecError{Field: "tls.key_file", Reason: "is needed beside tls.cert_file"}
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		// crypto/tls does not return which of the two is wrong, except as text.
		return nil, &SpecError{Field: "tls.cert_file", Reason: "cannot be used with tls.key_file: " + strings.TrimPrefix(err.Error(), "tls: ")}
	}
	// Like nginx, ignore the server's list of acceptable CAs: it is often incomplete, or names only the root of a chain
	// whose intermediates the server has.
	config.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		anyCA := *request
		if anyCA.AcceptableCAs = nil; anyCA.SupportsCertificate(&pair) != nil {
			return new(tls.Certificate), nil // the server decides whether it needs one
		}
		return &pair, nil
	}
	return config, nil
}

// configFor returns the configuration for one backend. Backends do not share a session cache, because servers with the same name
// need not accept each other's tickets.
//
// The cache holds one session, since a backend has one server name, which is the key. Connections opened at the same time offer
// the same ticket. RFC 8446 appendix C.4 advises against that, because observers can link such connections; those of one proxy
// can be linked anyway. A server that accepts a ticket only once does a full handshake.
func (m *tlsTemplate) configFor(host string) *tls.Config {
	config := m.config.Clone()
	if config.ServerName == "" {
		config.ServerName = strings.TrimSuffix(host, ".")
	}
	config.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	return config
}

// tlsConfigAs returns the configuration for another server name. The certificate may still be for the backend's own name.
func tlsConfigAs(own *tls.Config, as Identity) *tls.Config {
	config := own.Clone()
	config.ServerName = string(as.Name)
	config.ClientSessionCache = nil // it holds one session, which is for the backend's own name
	if own.InsecureSkipVerify {
		return config
	}
	names := append([]string{own.ServerName}, strings.Split(as.Accepted, ",")...)
	if as.Accepted != "" {
		names = append(names, config.ServerName) // the certificate may match it by a wildcard
	}
	config.InsecureSkipVerify = true // crypto/tls would accept only the server name
	config.VerifyConnection = func(state tls.ConnectionState) error {
		return verifyNames(state.PeerCertificates, own.RootCAs, names)
	}
	return config
}

// The names of the protocols in ALPN (RFC 7301 section 6).
const protocolHTTP1, protocolHTTP2 = "http/1.1", "h2"

// offer is what a handshake offers by ALPN.
type offer uint8

const (
	offerHTTP1 offer = iota
	offerHTTP2
	offerBoth
)

// in returns the configuration with the offer. Nil: no TLS.
func (o offer) in(config *tls.Config) *tls.Config {
	if config == nil || o == offerHTTP1 {
		return config
	}
	config = config.Clone()
	if config.NextProtos = []string{protocolHTTP2, protocolHTTP1}; o == offerHTTP2 {
		config.NextProtos = config.NextProtos[:1]
		config.ClientSessionCache = nil // it holds one session, which is for most requests
	}
	return config
}

// verifyNames verifies a chain like crypto/tls, but accepts any of several names.
func verifyNames(chain []*x509.Certificate, roots *x509.CertPool, names []string) error {
	if len(chain) == 0 {
		return errors.New("the backend sent no certificate")
	}
	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}
	if _, err := chain[0].Verify(options); err != nil {
		return err
	}
	err := errors.New("no name is accepted")
	for _, name := range names {
		if name == "" {
			continue
		}
		if err = chain[0].VerifyHostname(name); err == nil {
			return nil
		}
	}
	return err
}
