package proxy

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/filter/auth"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Access has what decides which clients a route serves. Routes with equal settings can share it. The zero value serves all clients.
type Access struct {
	Addresses *AddressFilter
	Auth      *auth.Policy
}

// NewAccess returns what a route needs. policy and addresses return the parts of it, which may be shared; addresses gets the name of a resource of
// kind file.
func NewAccess(r *resourcev1.Route, policy func(*resourcev1.Auth) (*auth.Policy, error), addresses func(file string) (*ipset.Set, error)) (a Access, err error) {
	if r.GetIp() != nil {
		if a.Addresses, err = newAddressFilter(r.GetIp(), addresses); err != nil {
			return a, fmt.Errorf("ip: %w", err)
		}
	}
	if r.GetAuth() != nil {
		a.Auth, err = policy(r.GetAuth())
	}
	return a, err
}

// check fails if a part is missing that the route's resource needs. Without it, the route would be open.
func (a *Access) check(r *resourcev1.Route) error {
	if (r.GetIp() != nil) != (a.Addresses != nil) || (r.GetAuth() != nil) != (a.Auth != nil) {
		return errors.New("auth, ip: the route's restriction of access was not compiled")
	}
	return nil
}

// AddressFilter allows and denies clients by their address.
type AddressFilter struct {
	allow, deny []*ipset.Set // nil: there is no such list
}

func newAddressFilter(r *resourcev1.AddressFilter, list func(file string) (*ipset.Set, error)) (*AddressFilter, error) {
	f := &AddressFilter{}
	for _, side := range []struct {
		into     *[]*ipset.Set
		networks []string
		file     string
	}{{&f.allow, r.GetAllow(), r.GetAllowFile()}, {&f.deny, r.GetDeny(), r.GetDenyFile()}} {
		if len(side.networks) > 0 {
			set, problems := ipset.Parse([]byte(strings.Join(side.networks, "\n")))
			if problems != nil {
				return nil, problems[0]
			}
			*side.into = append(*side.into, set)
		}
		if side.file != "" {
			set, err := list(side.file)
			if err != nil {
				return nil, err
			}
			*side.into = append(*side.into, set)
		}
	}
	return f, nil
}

// checkAddress refuses a client by its address.
func (x *Exchange) checkAddress() *filter.Response {
	f, client := x.route.access.Addresses, x.client.RealIP
	for _, set := range f.deny {
		if set.Contains(client) {
			return x.ctx.Reject(http.StatusForbidden, addressDenied, errDenied)
		}
	}
	if f.allow == nil {
		return nil
	}
	for _, set := range f.allow {
		if set.Contains(client) {
			return nil
		}
	}
	return x.ctx.Reject(http.StatusForbidden, addressDenied, errNotAllowed)
}

const addressDenied = "Clients with your address are not allowed here."

var (
	errDenied     = errors.New("the client's address is denied")
	errNotAllowed = errors.New("the client's address is not among those allowed")
)

// authenticate refuses a client whose identity the route's policy does not accept. The backend gets the fields that describe the others.
func (x *Exchange) authenticate() *filter.Response {
	identity, refusal := x.route.access.Auth.Authenticate(&auth.Request{Request: &x.Request, Client: &x.client, Path: x.target.routed, Via: authVia, Trace: x.trace})
	if refusal != nil {
		return x.refuseClient(refusal)
	}
	x.identity = identity
	for _, f := range identity.Fields {
		x.subjectHead = x.Request.Reserve(f.Name, f.Value, x.subjectHead)
	}
	return nil
}

func (x *Exchange) refuseClient(refusal *auth.Refusal) *filter.Response {
	c := &x.ctx
	if page := refusal.Response; page != nil && !c.Call { // gRPC clients follow no redirect and read no page
		r := c.Respond(refusal.Status, page.Body)
		r.Header.Buf = append(r.Header.Buf, page.Fields...)
		r.Message, r.Err = "The authentication service has failed.", refusal.Err // recorded for a 5xx only
		return r
	}
	r := c.Reject(refusal.Status, refusal.Sentence, refusal.Err)
	if r.Status < http.StatusBadRequest {
		r.Status = http.StatusUnauthorized
	}
	if refusal.Challenge != "" {
		r.Header.Add("WWW-Authenticate", refusal.Challenge)
	}
	return r
}
