package proxy

import (
	"errors"
	"fmt"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/node/filter/auth"
	"github.com/pyserve/pyserve/node/filter/ip"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Access holds a route's access control. Routes with equal settings can share it. The zero value admits all clients.
type Access struct {
	Addresses *ip.Filter
	Auth      *auth.Policy
}

// NewAccess builds a route's access control. policy returns an auth policy, and addresses returns the IP set
// in a file resource; both may return shared values.
func NewAccess(r *resourcev1.Route, policy func(*resourcev1.Auth) (*auth.Policy, error),
	addresses func(file string) (*ipset.Set, error)) (a Access, err error) {
	if r.GetIp() != nil {
		if a.Addresses, err = ip.New(r.GetIp(), addresses); err != nil {
			return a, fmt.Errorf("ip: %w", err)
		}
	}
	if r.GetAuth() != nil {
		a.Auth, err = policy(r.GetAuth())
	}
	return a, err
}

// check returns an error if a required filter is missing, which would leave the route unprotected.
func (a *Access) check(r *resourcev1.Route) error {
	if (r.GetIp() != nil) != (a.Addresses != nil) || (r.GetAuth() != nil) != (a.Auth != nil) {
		return errors.New("auth, ip: the route's access control was not compiled")
	}
	return nil
}
