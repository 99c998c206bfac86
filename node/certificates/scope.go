package certificates

import (
	"crypto/tls"
	"slices"
	"time"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// scope is an entry of ssl.certificates with hosts or listeners.
type scope struct {
	certificate      *Certificate
	hosts, listeners []string
}

// SetScopes assigns the certificate to hosts and listeners. Call it before [NewIndex].
func (c *Certificate) SetScopes(all []*resourcev1.CertificateScope) {
	for _, s := range all {
		if len(s.GetHosts())+len(s.GetListeners()) > 0 {
			c.scopes = append(c.scopes, &scope{c, s.GetHosts(), s.GetListeners()})
		}
	}
	c.onlyScoped = len(all) > 0 && len(c.scopes) == len(all)
}

func (x *Index) addScope(s *scope) {
	for _, host := range s.hosts {
		x.scopes[host] = append(x.scopes[host], s)
	}
	if len(s.hosts) == 0 {
		x.scopes[""] = append(x.scopes[""], s)
	}
}

// HasScopes reports whether any certificate is assigned to hosts or listeners.
func (x *Index) HasScopes() bool { return x != nil && len(x.scopes) > 0 }

// scopesFor returns the most specific scopes that match a listener and a lowercase host.
func (x *Index) scopesFor(listener, host string) []*scope {
	if !x.HasScopes() {
		return nil
	}
	const maxName = 255 // bounds the work for a long host; no pattern is longer (RFC 1035 section 2.3.4)
	for pattern := range model.HostPatterns(host[max(0, len(host)-maxName):]) {
		if found := onListener(x.scopes[pattern], listener); found != nil {
			return found
		}
	}
	return onListener(x.scopes[""], listener)
}

// onListener returns the scopes that name the listener, or else those that name none.
func onListener(all []*scope, listener string) []*scope {
	var named, unnamed []*scope
	for _, s := range all {
		if len(s.listeners) == 0 {
			unnamed = append(unnamed, s)
		} else if slices.Contains(s.listeners, listener) {
			named = append(named, s)
		}
	}
	if named != nil {
		return named
	}
	return unnamed
}

// assigned returns the certificates of the scopes that match host, best first. If some of them cover the host, it
// returns only those.
func (s *Selector) assigned(host string) []*Certificate {
	var all, covering []*Certificate
	for _, one := range s.files.scopesFor(s.settings.Listener, host) {
		if all = append(all, one.certificate); one.certificate.covers(host) {
			covering = append(covering, one.certificate)
		}
	}
	if covering != nil {
		all = covering
	}
	slices.SortFunc(all, compare)
	return all
}

// isAssignedByListener reports whether the scopes that match host name the listener. ACME does not
// replace their certificates.
func (s *Selector) isAssignedByListener(host string) bool {
	scopes := s.files.scopesFor(s.settings.Listener, host)
	return len(scopes) > 0 && len(scopes[0].listeners) > 0
}

func (c *Certificate) covers(host string) bool { return c.Leaf().VerifyHostname(host) == nil }

// IsMisdirected reports whether a request's host and its connection's server name, both in lower case, match
// different scopes.
func (s *Selector) IsMisdirected(serverName, host []byte) bool {
	listener := s.settings.Listener
	return string(serverName) != string(host) &&
		!slices.Equal(s.files.scopesFor(listener, string(serverName)), s.files.scopesFor(listener, string(host)))
}

// HasCertificate reports whether a handshake for a lowercase server name gets any certificate.
func (s *Selector) HasCertificate(serverName string) bool {
	return s.find(&tls.ClientHelloInfo{ServerName: serverName}, time.Now()) != nil
}
