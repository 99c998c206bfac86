package proxy

import (
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
)

// identities holds the headers in which routes tell backends who the client is, by host key. Clients
// must not set them on any of the owner's routes for that host, which often lead to the same backend.
type identities map[string]*hostIdentities

type hostIdentities struct {
	headers map[string][]string // by team
	// inheritable holds the auth policies of the cluster's routes. Equal ones are identical.
	inheritable map[filter.Identifier]bool
}

func (all *identities) add(r *Route) {
	if *all == nil {
		*all = identities{}
	}
	team := model.TeamOf(r.name)
	for _, key := range r.hostKeys() {
		h := (*all)[key]
		if h == nil {
			h = &hostIdentities{map[string][]string{}, map[filter.Identifier]bool{}}
			(*all)[key] = h
		}

		if team == "" {
			h.inheritable[r.identifier] = true
		}
		for _, name := range r.identifier.IdentityHeaders() {
			carriesCredentials := strings.EqualFold(name, "authorization") || strings.EqualFold(name, "cookie")
			if !carriesCredentials && !slices.Contains(h.headers[team], name) {
				h.headers[team] = append(h.headers[team], name)
			}
		}
	}
}

// inherits reports whether a team's route has the auth of one of the cluster's routes for a host.
func (all identities) inherits(host []byte, r *Route) bool {
	if login := r.Login(); login != nil {
		return login.Inherited()
	}
	for key, ok := host, true; ok; key, ok = widerKey(key) {
		if h := all[string(key)]; h != nil && h.inheritable[r.identifier] {
			return true
		}
	}
	return false
}

// removeIdentities removes the identity headers of a route's owner from the request, and also those
// of the cluster if the route inherits its auth.
func (x *Exchange) removeIdentities(host []byte, found *Route) {
	all := x.table.Restrictions.identities
	if all == nil {
		return
	}
	remove := func(names []string) {
		for _, name := range names {
			if found.identifier == nil || !found.identifier.ReadsHeader(name) {
				x.Request.Reserve(name, nil, nil)
			}
		}
	}

	team := model.TeamOf(found.name)
	inherits := team != "" && all.inherits(host, found)
	for key, ok := host, true; ok; key, ok = widerKey(key) {
		h := all[string(key)]
		if h == nil {
			continue
		}
		remove(h.headers[team])
		if inherits {
			remove(h.headers[""])
		}
	}
}
