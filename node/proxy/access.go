package proxy

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/node/filter/auth"
	"github.com/pyserve/pyserve/node/wire/http1"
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
func (x *Exchange) checkAddress() *Failure {
	f, client := x.route.access.Addresses, x.client.RealIP
	for _, set := range f.deny {
		if set.Contains(client) {
			return refused(http.StatusForbidden, addressDenied, errDenied)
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
	return refused(http.StatusForbidden, addressDenied, errNotAllowed)
}

const addressDenied = "Clients with your address are not allowed here."

var (
	errDenied     = errors.New("the client's address is denied")
	errNotAllowed = errors.New("the client's address is not among those allowed")
)

// authenticate refuses a client whose identity the route's policy does not accept. The backend gets the fields that describe the others.
func (x *Exchange) authenticate() *Failure {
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

// refuseClient returns the failure of a client that is not let in, or sends the authentication service's response.
func (x *Exchange) refuseClient(r *auth.Refusal) *Failure {
	x.challenge = r.Challenge
	f := refused(r.Status, r.Sentence, r.Err)
	switch {
	case r.Status >= http.StatusInternalServerError && r.Response == nil:
		f.Class = ClassOurs // the client has done nothing wrong
	case r.Response == nil:
	case x.isCall(): // gRPC clients follow no redirect and read no page
		if f.Status < http.StatusBadRequest {
			f.Status = http.StatusUnauthorized
		}
	default:
		return x.sendRefusal(f, r.Response)
	}
	return f
}

// sendRefusal sends the response of the authentication service. f is what it means for the client.
func (x *Exchange) sendRefusal(f *Failure, response *auth.Response) *Failure {
	if f.Status >= http.StatusInternalServerError { // the service itself has failed
		f.Class, f.setting, f.Message = ClassOurs, "auth", "The authentication service has failed."
		x.recordFailure(f)
		x.result.class = f.Class
		x.counts().Failed(x.shard, f.Class.index())
		defer x.logFailure(f, slog.LevelError)
	}
	header := append(http1.AppendContentLength(x.out[:0], int64(len(response.Body))), response.Fields...)
	return x.respond(f.Status, header, response.Body)
}

// appendAccessFields appends what the route's policy adds to a response: the challenge of a 401 or 403, and cookies of the authentication service.
func (x *Exchange) appendAccessFields(out []byte, status int) []byte {
	if x.challenge != "" && (status == http.StatusUnauthorized || status == http.StatusForbidden) {
		out = append(append(append(out, "WWW-Authenticate: "...), x.challenge...), "\r\n"...)
	}
	for _, cookie := range x.identity.Cookies {
		if with, err := http1.AppendField(out, "Set-Cookie", cookie); err == nil {
			out = with
		}
	}
	return out
}
