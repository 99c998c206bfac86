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
	// byBackend holds the headers by backend address. It covers the cluster's routes whose names look
	// like a team's.
	byBackend map[string][]string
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
			h = &hostIdentities{map[string][]string{}, map[string][]string{}, map[filter.Identifier]bool{}}
			(*all)[key] = h
		}

		if team == "" {
			h.inheritable[r.identifier] = true
		}
		for _, name := range r.identifier.IdentityHeaders() {
			carriesCredentials := strings.EqualFold(name, "authorization") || strings.EqualFold(name, "cookie")
			if carriesCredentials {
				continue
			}
			h.headers[team] = withName(h.headers[team], name)
			for address := range r.backendAddresses {
				h.byBackend[address] = withName(h.byBackend[address], name)
			}
		}
	}
}

func withName(names []string, name string) []string {
	if slices.Contains(names, name) {
		return names
	}
	return append(names, name)
}

func (r *Route) backendAddresses(yield func(string) bool) {
	for _, p := range r.EachPool {
		for _, m := range p.Members() {
			if !yield(m.Backend.Address()) {
				return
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
// of the cluster if the route inherits its auth, and those that other routes send to its backends.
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
		if len(h.headers) > 1 || h.headers[team] == nil {
			for address := range found.backendAddresses {
				remove(h.byBackend[address])
			}
		}
	}
}
