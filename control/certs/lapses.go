package certs

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/certs/acme"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxLapseWarnings is the number of certificates that get a warning of their own.
const maxLapseWarnings = 5

// lapses finds the certificates that a config does not renew, although it serves their names over TLS.
type lapses struct {
	config    *model.Resources
	team      string   // if set, only this team's routes count
	certified []string // sorted
	// served holds the host patterns of the TLS routes, and "" for a route without hosts.
	served map[string]bool
	// uncertified holds a served host without a certificate, by the wildcard that would cover it.
	uncertified map[string]string
}

// newLapses indexes a config. listed holds the names from ssl.acme.hosts_url.
func newLapses(r *model.Resources, team string, listed []string) *lapses {
	l := &lapses{
		config: r, team: team, certified: r.CertifiedNames(listed...),
		served: map[string]bool{}, uncertified: map[string]string{},
	}

	listeners := r.Listeners()
	for name, route := range r.Routes {
		if team != "" && !teams.Owns(team, name) || !servesTLS(route, listeners) {
			continue
		}
		for _, host := range model.HostsOf(route) {
			l.served[host] = true
			if !model.ListsHost(l.certified, host) {
				l.uncertified[model.WildcardOf(host)] = host
			}
		}
	}
	return l
}

// servesTLS reports whether a route terminates TLS, other than to reject unknown hosts.
func servesTLS(route *resourcev1.Route, listeners map[string]*resourcev1.Listener) bool {
	if route.GetTcp() != nil {
		return route.GetTcp().GetSsl()
	}
	if len(route.GetHosts()) == 0 && route.GetRespond().GetStatus() >= http.StatusBadRequest {
		return false
	}

	for name, l := range listeners {
		if model.HasTLS(l) && model.Serves(name, l, route) {
			return true
		}
	}
	return false
}

// reason says why a name's certificate is still needed, and how to keep it. It returns "" if the config
// renews the certificate or does not need it. l may be nil.
func (l *lapses) reason(name string) string {
	if l == nil || model.ListsHost(l.certified, name) {
		return ""
	}

	host := l.uncertified[name]
	for pattern := range model.HostPatterns(name) {
		if host == "" && l.served[pattern] {
			host = pattern
		}
	}
	if host == "" && !l.served[""] {
		return ""
	}

	route := "a route for " + host
	if host == "" {
		route = "a route without hosts"
	}
	return fmt.Sprintf("no longer renewed, although %s still serves it over HTTPS (to keep it, %s)",
		route, l.remedy(name))
}

func (l *lapses) remedy(name string) string {
	settings, localCA := l.config.ACME, l.config.LocalCA()
	switch {
	case l.team != "", localCA != nil && model.LocalCAPermits(localCA.GetDomains(), name):
		return "list the name in a route's hosts"
	case model.IsPrivateName(name) && settings == nil:
		return "restore ssl.local_ca or ssl.acme"
	case settings == nil:
		return "restore ssl.acme"
	case strings.HasPrefix(name, "*.") && !model.UsesDNSChallenge(settings):
		return "restore the dns-01 challenge"
	}
	return "list the name in ssl.acme.hosts"
}

// LapseWarnings returns a warning for each issued certificate that next stops renewing but still needs.
func (i *Issuer) LapseWarnings(next *model.Resources, team string) (warnings []string) {
	active, _ := i.settings()
	renewed := slices.AppendSeq(slices.Clone(active.Names), maps.Keys(active.Replacements))
	if active.Local != nil {
		renewed = append(renewed, active.Local.Names...)
	}
	if active.List != nil && next.ACME.GetHostsUrl() == "" {
		renewed = append(renewed, active.List.Names...)
	}
	if len(renewed) == 0 {
		return nil
	}

	var listed []string
	if list := i.list.Load(); list != nil && next.ACME.GetHostsUrl() != "" {
		listed = list.names
	}

	slices.Sort(renewed)
	l := newLapses(next, team, listed)
	for _, name := range slices.Compact(renewed) {
		if reason := l.reason(name); reason != "" && i.o.Store.Entry(acme.CertificatePrefix+name) != nil {
			warnings = append(warnings,
				fmt.Sprintf("the certificate for %s is %s; it will be removed within seven days", name, reason))
		}
	}
	if more := len(warnings) - maxLapseWarnings; more > 0 {
		warnings = append(warnings[:maxLapseWarnings], "the same applies to "+visible.Count(more, "more certificate"))
	}
	return warnings
}

// activeLapses returns the lapses of a revision. It returns nil with hosts_url, whose names are meant to come and go.
func (i *Issuer) activeLapses(active *store.Snapshot) *lapses {
	r, err := i.o.Revisions.Resources(active)
	if err != nil || r.ACME.GetHostsUrl() != "" {
		return nil
	}
	return newLapses(r, "", nil)
}

// lapseReason is [lapses.reason] for the active revision.
func (i *Issuer) lapseReason(name string) string {
	if _, known := i.settings(); !known {
		return ""
	}
	return i.current.Load().lapses().reason(name)
}

// LapseNote returns a status note about the first certificate that lapses, or "".
func (i *Issuer) LapseNote() string {
	for _, e := range i.o.Store.Entries(acme.CertificatePrefix) {
		name := strings.TrimPrefix(e.Key, acme.CertificatePrefix)
		if reason := i.lapseReason(name); reason != "" {
			return fmt.Sprintf("the certificate for %s is %s; see pyservectl get certificates", name, reason)
		}
	}
	return ""
}
