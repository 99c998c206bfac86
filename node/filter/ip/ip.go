// Package ip allows and denies clients by address.
package ip

import (
	"errors"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/node/filter"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Filter implements a route's ip option, which allows or denies clients by address.
type Filter struct {
	allow, deny []*ipset.Set // allow is nil if all addresses are allowed
}

// New compiles the option. load returns the addresses in a file resource.
func New(settings *resourcev1.AddressFilter, load func(file string) (*ipset.Set, error)) (*Filter, error) {
	allow, err := compile(settings.GetAllow(), settings.GetAllowFile(), load)
	if err != nil {
		return nil, err
	}
	deny, err := compile(settings.GetDeny(), settings.GetDenyFile(), load)
	if err != nil {
		return nil, err
	}
	return &Filter{allow, deny}, nil
}

func compile(networks []string, file string, load func(string) (*ipset.Set, error)) (sets []*ipset.Set, _ error) {
	if len(networks) > 0 {
		set, problems := ipset.Parse([]byte(strings.Join(networks, "\n")))
		if problems != nil {
			return nil, problems[0]
		}
		sets = append(sets, set)
	}
	if file == "" {
		return sets, nil
	}
	set, err := load(file)
	return append(sets, set), err
}

// Equal reports whether two filters, which may be nil, have the same lists.
func (f *Filter) Equal(other *Filter) bool {
	return f == other || f != nil && other != nil &&
		slices.EqualFunc(f.allow, other.allow, (*ipset.Set).Equal) && slices.EqualFunc(f.deny, other.deny, (*ipset.Set).Equal)
}

var (
	errDenied     = errors.New("client address is denied")
	errNotAllowed = errors.New("client address is not in the allow list")
)

// FilterRequest rejects clients that are denied or not allowed.
func (f *Filter) FilterRequest(c *filter.Context) *filter.Response {
	if err := f.Check(c.Client.RealIP); err != nil {
		return c.Reject(http.StatusForbidden, "Access from your IP address is not allowed.", err)
	}
	return nil
}

// Check returns an error if client is on the denylist, or if there is an allowlist and client is not on it.
func (f *Filter) Check(client netip.Addr) error {
	contains := func(s *ipset.Set) bool { return s.Contains(client) }
	switch {
	case slices.ContainsFunc(f.deny, contains):
		return errDenied
	case f.allow != nil && !slices.ContainsFunc(f.allow, contains):
		return errNotAllowed
	}
	return nil
}

// SkipReason implements [filter.Explainer].
func (f *Filter) SkipReason(c *filter.Context) string {
	if c.Client.RealIP.IsValid() {
		return ""
	}
	return "the client's address is unknown: add -H 'X-Forwarded-For: ADDRESS'"
}
