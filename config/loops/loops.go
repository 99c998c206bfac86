// Package loops finds the redirects of a config that send a client in a circle. It follows one sample
// URL for each host and listener of each redirect, so it cannot prove that there is no loop.
package loops

import (
	"cmp"
	"maps"
	"net/http"
	"net/url"
	resyntax "regexp/syntax"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxHops is the number of redirects after which browsers give up.
const maxHops = 20

// A request is a URL on a listener.
type request struct{ listener, host, path string }

type finder struct {
	*opens.Router
	config    *model.Resources
	listeners map[string]*resourcev1.Listener
}

// Find returns the sorted names of the routes whose redirects return to them again and again.
func Find(config *model.Resources) (routes []string) {
	f := finder{config: config, listeners: config.Listeners()}
	maps.DeleteFunc(f.listeners, func(_ string, l *resourcev1.Listener) bool { return l.GetTcp() })

	for name, r := range config.Routes {
		if r.GetRedirect() == nil || !repeats(r) {
			continue
		}
		if f.Router == nil {
			f.Router = opens.NewRouter(config)
		}
		if f.startsLoop(name) {
			routes = append(routes, name)
		}
	}
	slices.Sort(routes)
	return routes
}

// repeats reports whether a redirected request can satisfy the route's conditions again.
func repeats(r *resourcev1.Route) bool {
	sameMethod := len(r.GetMethods()) == 0 || slices.Contains(r.GetMethods(), http.MethodGet)
	sameQuery := len(r.GetQuery()) == 0 || !strings.ContainsAny(r.GetRedirect().GetTo(), "?#")
	_, headers := model.CutPathRegex(r.GetHeaders())
	return sameMethod && sameQuery && len(headers) == 0
}

// Sample returns a host that a pattern matches, and a path that a route matches.
func Sample(pattern string, r *resourcev1.Route) (host, path string) {
	host, path = cmp.Or(strings.Replace(pattern, "*", "any", 1), "any.invalid"), r.GetPath()
	if r.GetMatch() != resourcev1.PathMatch_PATH_MATCH_REGEX {
		return host, cmp.Or(path, "/")
	}
	parsed, err := resyntax.Parse(path, resyntax.Perl)
	if err != nil {
		return host, "/"
	}
	return host, "/" + strings.TrimPrefix(syntax.ShortestMatch(parsed), "/")
}

func (f *finder) startsLoop(name string) bool {
	r := f.config.Routes[name]
	for listener, l := range f.listeners {
		for _, pattern := range model.HostsOf(r) {
			host, path := Sample(pattern, r)
			if model.Serves(listener, l, r) && f.returnsTo(name, request{listener, host, path}) {
				return true
			}
		}
	}
	return false
}

// returnsTo reports whether the redirects that begin with a request never end, and keep passing a route.
func (f *finder) returnsTo(start string, at request) bool {
	visits := 0
	for range maxHops {
		name, certain := f.Lookup(at.listener, at.host, at.path)
		r := f.config.Routes[name]
		if r.GetRedirect() == nil || !certain && name != start {
			return false
		}
		if name == start {
			visits++
		}

		var ok bool
		if at, ok = f.follow(r, at); !ok {
			return false
		}
	}
	return visits > 2
}

// follow returns the request that a route's redirect causes, if it reaches one of the listeners.
func (f *finder) follow(r *resourcev1.Route, at request) (_ request, ok bool) {
	u, err := url.Parse(f.location(r, at))
	if err != nil || u.String() == "" {
		return at, false
	}

	if u.Host != "" {
		// A route without hosts may be moving its clients to another server.
		host := strings.ToLower(u.Hostname())
		at.listener = f.listenerOf(u)
		if at.listener == "" || host != at.host && !f.namesHost(at.listener, host, u.EscapedPath()) {
			return at, false
		}
		at.host = host
	}
	if at.path, err = syntax.NormalizePath("/" + strings.TrimLeft(u.EscapedPath(), "/")); err != nil {
		return at, false
	}

	if f.listeners[at.listener].GetHttpsRedirect() {
		if next, _ := f.Lookup(at.listener, at.host, at.path); len(f.config.Routes[next].GetListeners()) == 0 {
			at.listener = model.ListenerName
		}
	}
	if schemeOf(f.listeners[at.listener]) == "http" {
		next, _ := f.Lookup(at.listener, at.host, at.path)
		if f.config.Routes[next].GetHttps().GetRedirect() != 0 {
			at.listener = f.listenerOf(&url.URL{Scheme: "https"})
		}
	}
	return at, at.listener != ""
}

// namesHost reports whether a route with hosts serves a URL.
func (f *finder) namesHost(listener, host, path string) bool {
	name, _ := f.Lookup(listener, host, "/"+strings.TrimLeft(path, "/"))
	return len(f.config.Routes[name].GetHosts()) > 0
}

// location expands a route's redirect. It returns "" if that is impossible.
func (f *finder) location(r *resourcev1.Route, at request) string {
	var names, groups []string
	if r.GetMatch() == resourcev1.PathMatch_PATH_MATCH_REGEX {
		names = model.GroupsOf(f.Regexp(r.GetPath()).SubexpNames())
		groups = f.Regexp(r.GetPath()).FindStringSubmatch(at.path)
	}
	template, err := model.ParseTemplate(r.GetRedirect().GetTo(), names)
	if err != nil {
		return ""
	}

	var to strings.Builder
	for _, part := range template {
		switch prefix := r.GetRedirect().GetStripPrefix(); part.Variable {
		case model.NoVariable:
			to.WriteString(part.Literal)
		case model.VariablePath:
			if !syntax.IsBelow(at.path, prefix) {
				prefix = ""
			}
			to.WriteString(at.path[len(prefix):])
		case model.VariableHost:
			to.WriteString(at.host)
		case model.VariablePort:
			to.WriteString(strconv.Itoa(int(f.listeners[at.listener].GetPort())))
		case model.VariableScheme:
			to.WriteString(schemeOf(f.listeners[at.listener]))
		case model.VariableGroup:
			to.WriteString(groups[model.GroupIndex(f.Regexp(r.GetPath()), part.Group)])
		}
	}
	return to.String()
}

func schemeOf(l *resourcev1.Listener) string {
	if model.HasTLS(l) || l.GetAdditional().GetTlsOffloaded() {
		return "https"
	}
	return "http"
}

// listenerOf returns the name of the listener that serves u, or "". A URL without a port may reach the
// listener through a port mapping.
func (f *finder) listenerOf(u *url.URL) string {
	port := cmp.Or(u.Port(), map[string]string{"http": "80", "https": "443"}[u.Scheme])
	for name, l := range f.listeners {
		if schemeOf(l) == u.Scheme && strconv.Itoa(int(l.GetPort())) == port {
			return name
		}
	}
	for _, name := range []string{model.ListenerName, model.PlainListenerName} {
		if l := f.listeners[name]; l != nil && schemeOf(l) == u.Scheme && u.Port() == "" {
			return name
		}
	}
	return ""
}
