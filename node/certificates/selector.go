package certificates

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/clientauth"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Settings holds a listener's TLS settings. The zero value means TLS 1.2 or later, without client
// certificates.
type Settings struct {
	// Listener is the listener's name.
	Listener string
	// MinVersion is a tls.VersionTLS constant. Zero means TLS 1.2.
	MinVersion uint16
	// Clients holds the rules for client certificates. It may be nil.
	Clients *clientauth.Rules
	// LocalCA is nil if the listener serves no certificates from the local CA.
	LocalCA *resourcev1.LocalCa
	// PreferACME lists the sorted names for which a valid ACME certificate takes precedence over files.
	PreferACME []string
}

// Selector selects certificates for one listener of a generation.
type Selector struct {
	store *Store
	files *Index
	// fallbacks holds the default certificate, followed by alternatives for clients that do not support the
	// default certificate's key type.
	fallbacks []*Certificate
	settings  Settings
	config    *tls.Config
	http3     *tls.Config
}

// served is the cached TLS config for one certificate. The cache entry is valid for one day.
type served struct {
	minVersion uint16
	clientAuth [sha256.Size]byte // see clientauth.Rule.ID
	secrets    *[][]byte
	day        int64
	config     *tls.Config
}

// Selector returns a selector for the certificates in files. The fallback certificate is served to clients that
// send no server name or an unknown name. If fallback is nil, an issued certificate is used instead.
func (s *Store) Selector(files *Index, fallback *Certificate, settings Settings) *Selector {
	if settings.MinVersion == 0 {
		settings.MinVersion = tls.VersionTLS12
	}
	if settings.Clients == nil {
		settings.Clients = &clientauth.Rules{}
	}
	made := &Selector{store: s, files: files, settings: settings}
	if fallback != nil && !fallback.onlyScoped {
		made.fallbacks = []*Certificate{fallback}
		if len(fallback.names) > 0 {
			made.fallbacks = slices.AppendSeq(made.fallbacks, files.find(fallback.names[0]))
		}
	}
	id := settings.Clients.ID()
	made.config = &tls.Config{ServerName: id, GetConfigForClient: made.configFor}
	made.http3 = &tls.Config{ServerName: id, GetConfigForClient: made.http3ConfigFor}
	return made
}

// ErrNoCertificate fails a handshake for which there is no certificate.
var ErrNoCertificate = errors.New("no certificate available yet")

// Config returns the initial TLS config for connections. During the handshake it is replaced by the selected
// certificate's config. Its ServerName, which servers do not use, identifies the rules for client certificates.
func (s *Selector) Config() *tls.Config { return s.config }

// HTTP3Config is like Config, for HTTP/3.
func (s *Selector) HTTP3Config() *tls.Config { return s.http3 }

func (s *Selector) http3ConfigFor(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	now := time.Now()
	c := s.find(hello, now)
	if c == nil {
		return nil, ErrNoCertificate
	}
	config := s.serve(c, hello, now).Clone()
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
		return nil, ErrNoCertificate
	}
	return withALPNFallback(s.serve(c, hello, now), hello.SupportedProtos), nil
}

// find returns the best certificate for a client, or nil if there are none. Files take precedence
// over ACME, except for [Settings.PreferACME], and ACME over the local CA. A certificate outside
// its validity period is used only if no other matches the name.
func (s *Selector) find(hello *tls.ClientHelloInfo, now time.Time) *Certificate {
	host := strings.ToLower(hello.ServerName)
	acme, local := s.issued()
	unnamed := *hello
	unnamed.ServerName = "" // names are matched by the index
	best := choice{hello: &unnamed, now: now}

	if s.prefersACME(host) && best.from(acme.index.find(host)) {
		return best.certificate
	}
	if assigned := s.assigned(host); assigned != nil {
		if !best.from(slices.Values(assigned)) && !s.isAssignedByListener(host) {
			best.from(acme.index.find(host))
		}
		return best.certificate
	}

	if best.from(s.files.find(host)) || best.from(acme.index.find(host)) ||
		s.IsLocal(host) && best.from(local.index.find(host)) {
		return best.certificate
	}
	if best.certificate != nil {
		return best.certificate
	}

	// The local CA's certificates are served only for their names, which should stay private, and
	// to clients that send no name.
	if host != "" {
		local = issuedSet{}
	}
	if local.fallback != nil && best.from(local.index.find(localAddress(hello))) {
		return best.certificate
	}
	best.from(slices.Values(s.fallbacks))
	if local.fallback != nil && len(local.fallback.names) == 0 { // for an IP address, which NAT may have changed
		return cmp.Or(best.certificate, local.fallback)
	}
	return cmp.Or(best.certificate, acme.fallback, local.fallback)
}

// issued returns the issued certificates that the listener serves.
func (s *Selector) issued() (acme, local issuedSet) {
	all := s.store.issued.Load()
	if s.settings.LocalCA == nil {
		return all.acme, issuedSet{}
	}
	return all.acme, all.local
}

func (s *Selector) prefersACME(host string) bool {
	return model.ListsHost(s.settings.PreferACME, host) && !s.isAssignedByListener(host)
}

// localAddress returns the IP address to which a client has connected, or "".
func localAddress(hello *tls.ClientHelloInfo) string {
	if hello.Conn == nil {
		return ""
	}
	address, err := netip.ParseAddrPort(hello.Conn.LocalAddr().String())
	if err != nil {
		return ""
	}
	return address.Addr().Unmap().String()
}

// choice tracks the best certificate found so far.
type choice struct {
	hello       *tls.ClientHelloInfo
	now         time.Time
	certificate *Certificate
	isSupported bool
}

// from selects the first currently valid candidate that the client supports, and reports whether it found one.
// If not, it keeps the closest match so far, so that the client can report a specific certificate error.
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

// serve returns the TLS config for a certificate. It is cached until the settings or ticket keys change.
func (s *Selector) serve(c *Certificate, hello *tls.ClientHelloInfo, now time.Time) *tls.Config {
	rule := s.settings.Clients.For(clientauth.ServerName(hello.ServerName))
	today, secrets := now.Unix()/int64(day/time.Second), s.store.tickets.secrets.Load()
	if last := c.served.Load(); last != nil && last.day == today && last.secrets == secrets &&
		last.minVersion == s.settings.MinVersion && last.clientAuth == rule.ID {
		return last.config
	}
	config := &tls.Config{
		MinVersion: s.settings.MinVersion, NextProtos: []string{"h2", "http/1.1", "http/1.0"}, Certificates: []tls.Certificate{c.pair},
		ClientAuth: rule.Mode, ClientCAs: rule.CAs,
		VerifyConnection: func(state tls.ConnectionState) error { return rule.Verify(state.VerifiedChains) },
	}
	config.SetSessionTicketKeys(keys(*secrets, today, c.identity, rule.ID)) // no session resumes under another rule
	c.served.Store(&served{s.settings.MinVersion, rule.ID, secrets, today, config})
	return config
}

// withALPNFallback returns c, or a copy without ALPN if the client offers only protocols that c does not
// support. RFC 7301 section 3.2 requires the handshake to fail then, but some old clients offer "http/0.9",
// "h2c" or "spdy/3.1" and still speak HTTP/1.
func withALPNFallback(c *tls.Config, offered []string) *tls.Config {
	known := func(protocol string) bool { return slices.Contains(c.NextProtos, protocol) }
	if len(offered) == 0 || slices.ContainsFunc(offered, known) {
		return c
	}
	c = c.Clone()
	c.NextProtos = nil
	return c
}

// postgresProtocol is the ALPN protocol that PostgreSQL clients require with sslnegotiation=direct.
const postgresProtocol = "postgresql"

// TCPConfig is like Config, for TCP routes. It does not negotiate an HTTP version, which the backend might not speak.
func (s *Selector) TCPConfig() *tls.Config {
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if config := s.store.Challenges.Config(hello); config != nil {
			return config, nil
		}
		now := time.Now()
		c := s.find(hello, now)
		if c == nil {
			return nil, ErrNoCertificate
		}
		config := s.serve(c, hello, now).Clone()
		if config.NextProtos = nil; slices.Contains(hello.SupportedProtos, postgresProtocol) {
			config.NextProtos = []string{postgresProtocol}
		}
		return config, nil
	}}
}
