package ingress

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"github.com/pyserve/pyserve/control/gateway/nginx"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// This file expresses the host model of ingress-nginx as ordinary routes.

// hostState holds what applies to all paths of a host with compatibility.
type hostState struct {
	tls         bool
	certificate *translate.IngressCertificate // nil if unset
	clientAuth  *nginx.ClientAuth             // nil if unset
	backendTLS  map[string]*nginx.Route       // each namespace's first route with a proxy-ssl-secret
	canaries    []*conversion                 // those that are not refused
	exactPaths  map[string]bool
	// extensible has the served locations that may also apply to requests for a shorter path.
	extensible []*location

	www       *conversion // the first member with from-to-www-redirect, or nil
	wwwRoute  *translate.IngressRoute
	coversWWW bool // the certificate is also for wwwName
}

// addHost adds the rules of a host with compatibility.
func (s *server) addHost() {
	served := slices.DeleteFunc(slices.Clone(s.members), func(c *conversion) bool {
		return c.refused || s.blocked[c] != ""
	})
	s.readMembers(served)
	s.readLocations()
	s.chooseCertificate()

	taken := map[match]bool{}
	add := func(l *location, rule translate.IngressRule, actions ...translate.IngressAction) {
		if m := (match{rule.Match, rule.Path}); !taken[m] {
			taken[m] = true
			s.addRule(l, rule, actions...)
		}
	}
	s.addAppRoot(taken)
	for i, l := range s.order {
		if m, ok := s.matchOf(l, taken); ok && m.kind == regex {
			add(l, translate.IngressRule{Match: regex, Path: m.path, Rank: i + 1}, s.actions(l)...)
		} else if ok {
			add(l, translate.IngressRule{Match: m.kind, Path: m.path}, s.actions(l)...)
		}
	}
	s.addSlashRedirects(taken)

	s.checkCanaries()
	s.addPassthrough(served)
	if s.wwwName() != "" {
		s.addWWWRedirect()
	}
	if s.host == "" {
		s.addGatewayRules()
	}
}

func (s *server) readMembers(served []*conversion) {
	s.tls = s.wildcardTLS || s.source != "" && hasTLS(s.members)
	var authOwner *conversion
	for _, c := range served {
		if c.annotations.Canary != nil {
			s.canaries = append(s.canaries, c)
		}
		hasPaths := len(c.paths[s.source]) > 0
		if auth := c.annotations.ClientAuth; auth != nil && s.clientAuth == nil && hasPaths {
			s.clientAuth, authOwner = auth, c
		} else if auth != nil && s.clientAuth != nil && auth.Key != s.clientAuth.Key {
			s.warnf(c, ReasonConflict, "auth-tls-secret is not used for %s: the older Ingress %s "+
				"also has it", s.displayName(), nameOf(authOwner.in))
		}
		if c.annotations.WWWRedirect && hasPaths && s.www == nil {
			s.www = c
		}
	}
}

func (s *server) readLocations() {
	s.backendTLS, s.exactPaths = map[string]*nginx.Route{}, map[string]bool{}
	for _, l := range s.order {
		if l.isExact() {
			s.exactPaths[l.path] = true
		}
		if s.refuses(l) {
			continue
		}
		if namespace := l.owner.in.Namespace; l.route.HasBackendSecret() && s.backendTLS[namespace] == nil {
			s.backendTLS[namespace] = l.route
		}
		isWider := l.isLoose() || hasEncodable(l.path) || s.regexIn[l.owner.in.Namespace]
		if !s.isRegex && isWider && l.route.Restricts() {
			s.extensible = append(s.extensible, l)
		}
	}
}

// matchOf returns the match of a location. ok is false for a refused regex, which has only guards.
func (s *server) matchOf(l *location, taken map[match]bool) (m match, ok bool) {
	switch {
	case !s.isRegex:
		m = l.plainMatch()
		if m.kind == prefix && taken[m] { // by the same path with a trailing slash
			m.kind = exact
		}
		return m, true
	case l.path == "/":
		return match{prefix, "/"}, true
	case s.refuses(l) && !isLiteral(l.path):
		return match{}, false
	}

	path := l.path
	if s.exactPaths[path] && !l.isExact() && !l.owner.annotations.IsRegex(path) {
		path = strings.TrimSuffix(path, "/") + "/"
	}
	text, err := pathRegex(path)
	return match{regex, text}, err == nil // findBlocked has refused the others
}

// actions returns the routes of a location, or nil if it is refused.
func (s *server) actions(l *location) []translate.IngressAction {
	if s.refuses(l) {
		return nil
	}
	return append(s.extensions(l), s.ownActions(l)...)
}

func (s *server) ownActions(l *location) []translate.IngressAction {
	host := nginx.Host{TLS: s.tls, ClientAuth: s.clientAuth}
	host.BackendTLS = s.backendTLS[l.owner.in.Namespace]
	actions := l.route.Actions(host)

	canary := s.canaryOf(l)
	if canary == nil {
		return actions
	}
	host.Canary, host.CanaryBackend = canary.owner.annotations.Canary, canary.route.Backend()
	divided := l.route.Actions(host)
	own := ""
	if l.owner.annotations.IsRegex(l.path) {
		own, _ = pathRegex(l.path) // l is not refused
	}
	if err := translate.CheckIngressActions(own, divided); err != nil {
		s.warnf(canary.owner, ReasonUnsupportedAnnotations, "%s: %v", refusalEffect(true), err)
		return actions
	}
	return divided
}

// canaryOf returns the location of the oldest canary for l, or nil.
func (s *server) canaryOf(l *location) *location {
	if l.route.Backend() == nil {
		return nil
	}
	for _, c := range s.canaries {
		for _, other := range s.canaryLocations(c) {
			sameService := c.in.Namespace == l.owner.in.Namespace && other.service == l.service &&
				other.route.Backend()["port"] == l.route.Backend()["port"]
			if other.path == l.path && other.isExact() == l.isExact() &&
				other.route.Backend() != nil && !sameService {
				return other
			}
		}
	}
	return nil
}

func (s *server) canaryLocations(c *conversion) []*location {
	if s.source == "" && c.catchAll != nil {
		return []*location{c.catchAll}
	}
	return c.paths[s.source]
}

// checkCanaries warns about the paths of canaries that get no requests.
func (s *server) checkCanaries() {
	for _, c := range s.canaries {
		for _, canary := range s.canaryLocations(c) {
			isMain := func(l *location) bool {
				return l.path == canary.path && !s.refuses(l) && s.canaryOf(l) == canary
			}
			if !slices.ContainsFunc(s.order, isMain) {
				s.warnf(c, ReasonConflict,
					"the canary gets no requests for the path %s of %s: it needs a served "+
						"Ingress with that path, another Service and no older canary", canary.path,
					s.displayName())
			}
		}
	}
}

// extensions returns the actions of the namespace's restricted locations for requests that would otherwise
// reach l, such as percent-encoded forms of their paths.
func (s *server) extensions(l *location) (actions []translate.IngressAction) {
	namespace := l.owner.in.Namespace
	for _, other := range s.extensible {
		if other.owner.in.Namespace != namespace || l.isExact() || len(other.path) <= len(l.path) ||
			!mayOverlap(other, l) {
			continue
		}

		covered := *other
		switch {
		case s.regexIn[namespace]:
		case other.isLoose() && other.service == l.service && !l.route.Restricts():
			s.warnf(other.owner, ReasonDiffers,
				"the restrictions of %s also apply to longer names, such as "+
					"%[1]s.php, because these reach the same Service; to exempt them, use the "+
					"pathType Prefix", other.path)
		case !hasEncodable(other.path):
			continue
		case !other.isExact():
			covered.pathType = networkingv1.PathTypePrefix
		}

		for _, action := range s.ownActions(other) {
			conditions := translate.Options{"path_regex": covered.coverage(s.regexIn[namespace])}
			maps.Copy(conditions, action.Conditions)
			action.Conditions = conditions
			actions = append(actions, action)
		}
	}
	return actions
}

func redirect(to string, status int) translate.IngressAction {
	section := translate.Options{"to": to, "status": status}
	return translate.IngressAction{Options: translate.Options{"redirect": section}}
}

// addSpecial adds a rule that belongs to no location, and has no guards.
func (s *server) addSpecial(key routeKey, name string, m match, action translate.IngressAction) {
	route := s.route(key)
	route.Rules = append(route.Rules, translate.IngressRule{
		Name: name, Match: m.kind, Path: m.path, Actions: []translate.IngressAction{action},
	})
}

func (s *server) addAppRoot(taken map[match]bool) {
	for _, l := range s.order {
		if root := l.owner.annotations.AppRoot; root != "" && !s.refuses(l) &&
			!(l.isDefault && s.source == "") {
			taken[match{exact, "/"}] = true
			s.addSpecial(routeKey{owner: l.owner}, "app-root", match{exact, "/"},
				redirect(root, http.StatusFound))
			return
		}
	}
}

// addSlashRedirects redirects /a to /a/ if only the latter is a path, as nginx does.
func (s *server) addSlashRedirects(taken map[match]bool) {
	for _, l := range s.order {
		if s.isRegex || s.refuses(l) || l.path == "/" || !strings.HasSuffix(l.path, "/") {
			continue
		}
		bare := strings.TrimSuffix(l.path, "/")
		m := (&location{owner: l.owner, path: bare, pathType: networkingv1.PathTypeExact}).plainMatch()
		if !taken[m] && !slices.ContainsFunc(s.order, func(other *location) bool {
			return other.path == bare
		}) {
			taken[m] = true
			s.addSpecial(routeKey{owner: l.owner}, l.name+"/slash", m,
				redirect("{path}/", http.StatusMovedPermanently))
		}
	}
}

func (s *server) addPassthrough(served []*conversion) {
	i := slices.IndexFunc(served, func(c *conversion) bool {
		return c.annotations.Passthrough && c.annotations.Canary == nil
	})
	if i < 0 || s.host != s.source {
		return
	}
	root := slices.IndexFunc(s.order, func(l *location) bool { return l.path == "/" && l.service != "" })
	if root < 0 || s.host == "" || s.host[0] == '*' || s.refuses(s.order[root]) ||
		s.order[root].route.Backend() == nil {
		s.warnf(served[i], ReasonIgnored,
			"ssl-passthrough: ignored for %s, as by ingress-nginx: it needs a host "+
				"without a wildcard, and a backend for the path /", s.displayName())
		return
	}
	l := s.order[root]
	s.route(routeKey{owner: l.owner, yields: l.isDefault}).Passthrough = l.route.Backend()
}

// addGatewayRules adds the rules that come from no Ingress.
func (s *server) addGatewayRules() {
	base := s.members[slices.IndexFunc(s.members, func(c *conversion) bool { return c.in.UID == baseUID })]
	// The probes of some load balancers rely on it.
	s.addSpecial(routeKey{owner: base, yields: true}, "healthz", match{exact, "/healthz"},
		respond(http.StatusOK))

	for _, conditions := range base.settings.Blocks {
		action := respond(http.StatusForbidden)
		action.Conditions = translate.Options{"priority": 1, "headers": conditions["headers"]}
		s.addSpecial(routeKey{owner: base}, "blocked", match{prefix, "/"}, action)
	}
}

// wwwName returns the name that from-to-www-redirect redirects to the host, or "".
func (s *server) wwwName() string {
	if s.www == nil || s.host != s.source || s.host == "" || s.host[0] == '*' {
		return ""
	}
	return otherWWWName(s.host)
}

func otherWWWName(host string) string {
	if bare, ok := strings.CutPrefix(host, "www."); ok {
		return bare
	}
	return "www." + host
}

// addWWWRedirect adds the route for wwwName, which is used unless that is a host itself.
func (s *server) addWWWRedirect() {
	scheme := "http"
	if s.tls {
		scheme = "https"
	}
	s.wwwRoute = newRoute(s.www.in, serverKey{s.gateway, s.wwwName()})
	s.wwwRoute.Yields = true
	s.wwwRoute.Rules = []translate.IngressRule{{
		Name: "www", Match: prefix, Path: "/",
		Actions: []translate.IngressAction{redirect(scheme+"://"+s.host+"{path}",
			s.www.settings.RedirectStatus)},
	}}
}
