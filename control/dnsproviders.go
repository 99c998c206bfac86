package control

import (
	"errors"
	"fmt"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// dnsProviders opens the providers of DNS records that a configuration names.
type dnsProviders struct {
	hook   *dnsrecords.Hook // nil: there is no --dns-hook
	secret func(sha256 []byte) []byte
}

func (p *dnsProviders) open(m *resourcev1.DnsProvider) (dnsrecords.Provider, error) {
	if m.GetHook() {
		if p.hook == nil {
			return nil, errors.New("the configuration has hook: true, and this control was started without --dns-hook: start all controls with it")
		}
		return p.hook, nil
	}
	u := m.GetRfc2136()
	key, err := config.ParseTSIGKey(p.secret(u.GetSecretSha256()))
	if err != nil {
		return nil, fmt.Errorf("the stored key for %s %w", u.GetServer(), err)
	}
	return &dnsrecords.Update{Server: u.GetServer(), Zone: u.GetZone(), Key: u.GetKey(), Secret: key.Secret, Algorithm: u.GetAlgorithm()}, nil
}
