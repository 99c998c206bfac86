package certificates

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"iter"
	"slices"
	"strings"
	"time"
)

// Settings are the TLS settings of a listener. The zero value is TLS 1.2 and up without client certificates.
type Settings struct {
	// MinVersion is a version of package tls. 0: TLS 1.2.
	MinVersion uint16
	// ClientAuth is whether clients show a certificate, and ClientCAs who may have signed it.
	ClientAuth tls.ClientAuthType
	ClientCAs  *x509.CertPool
	// ClientAuthID differs between settings with another ClientAuth or other ClientCAs. Sessions of one are not resumed with the other.
	ClientAuthID [sha256.Size]byte
}

// isEqual reports whether both yield the same configuration.
func (s Settings) isEqual(other Settings) bool {
	return s.MinVersion == other.MinVersion && s.ClientAuthID == other.ClientAuthID
}

// Selector selects the certificates of listeners with the same settings, in one generation.
type Selector struct {
	store *Store
	files *Index
	// fallbacks are the default certificate and those that can replace it for clients that do not support its kind of key.
	fallbacks []*Certificate
	settings  Settings
	config    *tls.Config
	http3     *tls.Config
}

// served is the configuration for handshakes with one certificate. It is valid for one day.
type served struct {
	settings Settings
	secrets  *[][]byte
	day      int64
	config   *tls.Config
}

// Selector returns a selector for the certificates in files. fallback is for clients that send no name, or an unknown one; nil: one of the
// issued certificates.
func (s *Store) Selector(files *Index, fallback *Certificate, settings Settings) *Selector {
	if settings.MinVersion == 0 {
		settings.MinVersion = tls.VersionTLS12
	}
	made := &Selector{store: s, files: files, settings: settings}
	if fallback != nil {
		made.fallbacks = []*Certificate{fallback}
		if len(fallback.names) > 0 {
			made.fallbacks = slices.AppendSeq(made.fallbacks, files.find(fallback.names[0]))
		}
	}
	made.config = &tls.Config{ClientAuth: settings.ClientAuth, ClientCAs: settings.ClientCAs, GetConfigForClient: made.configFor}
	made.http3 = &tls.Config{ClientAuth: settings.ClientAuth, ClientCAs: settings.ClientCAs, GetConfigForClient: made.http3ConfigFor}
	return made
}

var errNoCertificate = errors.New("there is no certificate yet")

// Config returns the configuration with which connections start. The certificate is selected during the handshake, and with it another
// configuration with the same client authentication.
func (s *Selector) Config() *tls.Config { return s.config }

// HTTP3Config is Config for QUIC connections that speak HTTP/3.
func (s *Selector) HTTP3Config() *tls.Config { return s.http3 }

func (s *Selector) http3ConfigFor(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	now := time.Now()
	c := s.find(hello, now)
	if c == nil {
		return nil, errNoCertificate
	}
	config := s.serve(c, now).Clone()
	config.MinVersion, config.NextProtos = tls.VersionTLS13, []string{"h3"}
	return config, nil
}

func (s *Selector) configFor(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if config := s.store.Challenges.Config(hello); config != nil {
		return config, nil
	}
	now := time.Now()
	c := s.find(hello, now)
	if c == nil {
		return nil, errNoCertificate
	}
	return withALPNFallback(s.serve(c, now), hello.SupportedProtos), nil
}

// find returns the certificate for a client, or nil if there is none at all. Certificates from files come before issued ones. One that is
// expired, or not valid yet, is used only if no other has the name.
func (s *Selector) find(hello *tls.ClientHelloInfo, now time.Time) *Certificate {
	host, issued := strings.ToLower(hello.ServerName), s.store.issued.Load()
	unnamed := *hello
	unnamed.ServerName = "" // the names are compared already
	best := choice{hello: &unnamed, now: now}
	for _, candidates := range []iter.Seq[*Certificate]{s.files.find(host), issued.index.find(host)} {
		if best.from(candidates) {
			return best.certificate
		}
	}
	if best.certificate == nil && !best.from(slices.Values(s.fallbacks)) && best.certificate == nil {
		best.certificate = issued.fallback
	}
	return best.certificate
}

// choice is the best certificate so far.
type choice struct {
	hello       *tls.ClientHelloInfo
	now         time.Time
	certificate *Certificate
	isSupported bool
}

// from takes the first certificate that the client supports and accepts, and returns true. If there is none, it takes one that comes
// closest, unless an earlier one does: the client then reports the reason.
func (b *choice) from(candidates iter.Seq[*Certificate]) bool {
	for c := range candidates {
		isSupported := b.hello.SupportsCertificate(&c.pair) == nil
		if isSupported && c.isValidAt(b.now) {
			b.certificate = c
			return true
		}
		if b.certificate == nil || isSupported && !b.isSupported {
			b.certificate, b.isSupported = c, isSupported
		}
	}
	return false
}

// serve returns the configuration for a certificate. Handshakes with the same settings share it until the keys of tickets change.
func (s *Selector) serve(c *Certificate, now time.Time) *tls.Config {
	today, secrets := now.Unix()/int64(day/time.Second), s.store.tickets.secrets.Load()
	if last := c.served.Load(); last != nil && last.day == today && last.secrets == secrets && last.settings.isEqual(s.settings) {
		return last.config
	}
	config := &tls.Config{
		MinVersion: s.settings.MinVersion, NextProtos: []string{"h2", "http/1.1", "http/1.0"}, Certificates: []tls.Certificate{c.pair},
		ClientAuth: s.settings.ClientAuth, ClientCAs: s.settings.ClientCAs,
	}
	config.SetSessionTicketKeys(keys(*secrets, today, c.identity, s.settings.ClientAuthID))
	c.served.Store(&served{s.settings, secrets, today, config})
	return config
}

// withALPNFallback returns c, or a copy without ALPN if the client offers only protocols that c does not support. RFC 7301
// section 3.2 requires the handshake to fail then, but some old clients offer "http/0.9", "h2c" or "spdy/3.1" and still speak
// HTTP/1.
func withALPNFallback(c *tls.Config, offered []string) *tls.Config {
	known := func(protocol string) bool { return slices.Contains(c.NextProtos, protocol) }
	if len(offered) == 0 || slices.ContainsFunc(offered, known) {
		return c
	}
	c = c.Clone()
	c.NextProtos = nil
	return c
}
