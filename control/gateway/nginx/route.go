package nginx

import (
	"cmp"
	"maps"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// Location is a path of an Ingress.
type Location struct {
	Host, Path    string
	Regex         string // the path as a regex, if the Ingress makes it one
	Service, Port string // as the Ingress names them
	// Backend is an entry of a route's backends. If it is nil, the response is Status.
	Backend options
	Status  int
	// Plain is set for a backend that does not belong to the Ingress. It gets the request unchanged.
	Plain bool
	// CatchAll is set for the default backend of all hosts, which is neither redirected nor rewritten.
	CatchAll bool
}

// Route holds the route options of a location, apart from what depends on other Ingresses.
type Route struct {
	options options
	files   map[string][]byte
	sources translate.Sources
	// backend is nil if the route has its own response. protocol holds further keys of each backend.
	backend, backup, protocol options
	ownTLS                    bool // the backend's TLS settings come from a Secret

	https                   options
	redirectIfTLS, redirect int // the status of a redirect to HTTPS, or 0

	allow, deny                 []netip.Prefix
	anonymous, unlimited, early []netip.Prefix // see [Route.Actions]
}

// builder holds the state of one [Annotations.Route] call.
type builder struct {
	*Annotations
	Location
	route  *Route
	groups int // of Regex
}

// Route translates the annotations for one location.
func (a *Annotations) Route(l Location) *Route {
	r := &Route{options: options{}, files: map[string][]byte{}, sources: a.sources, protocol: options{}}
	b := &builder{Annotations: a, Location: l, route: r}
	if regex, err := regexp.Compile(l.Regex); err == nil {
		b.groups = regex.NumSubexp()
	}

	for _, row := range table {
		if row.access != nil {
			row.access(b)
		}
	}
	switch {
	case r.options["redirect"] != nil: // ingress-nginx redirects before it checks anything else
		kept := options{"redirect": r.options["redirect"]}
		if cors := r.options["cors"]; cors != nil {
			kept["cors"] = cors
		}
		if r.Restricts() { // so that nodes reject other spellings of the path
			kept["ip"] = translate.Unavailable(0)["ip"]
		}
		r = &Route{options: kept, https: r.https}
	case l.Backend == nil:
		r.options["respond"] = options{"status": l.Status}
	default:
		r.backend = l.Backend
		b.addForwardingHeaders()
		for _, row := range table {
			if row.proxy != nil && !l.Plain {
				row.proxy(b)
			}
		}
	}

	if a.Refusals == nil && (len(a.own) > 0 || len(a.defaults) > 0 || len(a.settings.globalAuth) > 0) {
		if err := translate.CheckIngressActions(l.Regex, r.Actions(Host{})); err != nil {
			a.refuse("path "+l.Path, "%v", err)
		}
	}
	return r
}

// Restricts reports whether the route rejects some clients.
func (r *Route) Restricts() bool { return r.options["auth"] != nil || r.options["ip"] != nil }

// Backend returns the route's entry of backends without TLS or HTTP/2, or nil.
func (r *Route) Backend() options { return r.backend }

// HasBackendSecret reports whether the route has its own proxy-ssl-secret.
func (r *Route) HasBackendSecret() bool { return r.ownTLS }

// Host is what other Ingresses contribute to a route.
type Host struct {
	TLS        bool        // the host has a certificate, which may be the default one
	ClientAuth *ClientAuth // nil if unset
	BackendTLS *Route      // the host's first route with a proxy-ssl-secret, or nil

	Canary        *Canary // nil if unset
	CanaryBackend options
}

// Actions returns the routes of the location in order. Only the last has no conditions.
func (r *Route) Actions(h Host) []translate.IngressAction {
	main := translate.IngressAction{Options: maps.Clone(r.options), Files: r.files, Sources: r.sources}
	https := maps.Clone(r.https)
	if status := cmp.Or(r.redirect, r.redirectIfTLS); r.redirect != 0 || status != 0 && h.TLS {
		https["redirect"] = status
	}
	if len(https) > 0 {
		main.Options["https"] = https
	}
	if r.options["tls"] != nil && !r.ownTLS && h.BackendTLS != nil {
		main.Options["tls"], main.Files = h.BackendTLS.options["tls"], maps.Clone(r.files)
		maps.Copy(main.Files, h.BackendTLS.files)
	}

	actions := []translate.IngressAction{main}
	if r.backend != nil {
		actions = r.withBackends(main, h)
	}
	actions = branch(actions, r.unlimited, "rate_limit")
	actions = branch(actions, r.anonymous, "auth")

	forbidden := options{"respond": options{"status": http.StatusForbidden}}
	for _, key := range []string{"https", "cors"} {
		if section := main.Options[key]; section != nil {
			forbidden[key] = section
		}
	}
	if r.early != nil { // ip would also reject their CORS preflights
		denied := translate.IngressAction{
			Conditions: options{"clients": networkTexts(r.early)}, Options: forbidden,
		}
		actions = slices.Insert(actions, 0, denied)
	}
	if h.ClientAuth != nil && h.ClientAuth.subject != "" {
		for i, action := range actions {
			actions[i] = withHeader(action, subjectHeader, h.ClientAuth.subject)
		}
		actions = append(actions, translate.IngressAction{Options: forbidden})
	}
	return actions
}

// withBackends returns an action for each way in which a request can select its backends.
func (r *Route) withBackends(main translate.IngressAction, h Host) []translate.IngressAction {
	own := []any{r.withProtocol(r.backend)}
	if r.backup != nil {
		own = append(own, with(r.withProtocol(r.backup), "backup", true))
	}
	if h.Canary == nil {
		main.Options["backends"] = own
		return []translate.IngressAction{main}
	}
	return h.Canary.actions(main, r.withProtocol(r.backend), r.withProtocol(h.CanaryBackend))
}

func (r *Route) withProtocol(backend options) options {
	backend = maps.Clone(backend)
	maps.Copy(backend, r.protocol)
	return backend
}

// with returns a copy of section with one more key.
func with(section options, key string, value any) options {
	copied := make(options, len(section)+1)
	maps.Copy(copied, section)
	copied[key] = value
	return copied
}

// withHeader returns an action with a further condition.
func withHeader(a translate.IngressAction, name, regex string) translate.IngressAction {
	headers, _ := a.Conditions["headers"].(options)
	headers = with(headers, strings.ToLower(name), options{"regex": regex})
	a.Conditions = with(a.Conditions, "headers", headers)
	return a
}

// branch precedes each action by a copy without an option, for some clients.
func branch(actions []translate.IngressAction, clients []netip.Prefix, option string,
) (all []translate.IngressAction) {
	for _, action := range actions {
		exempt := clients
		if texts, ok := action.Conditions["clients"].([]string); ok {
			own, _ := parseNetworks(strings.Join(texts, ","))
			exempt = subtract(clients, complement(own))
		}
		if exempt != nil {
			copied := action
			copied.Conditions = with(action.Conditions, "clients", networkTexts(exempt))
			copied.Options = maps.Clone(action.Options)
			delete(copied.Options, option)
			all = append(all, copied)
		}
		all = append(all, action)
	}
	return all
}

// section returns a nested section of the route's options, and creates it if necessary.
func (b *builder) section(keys ...string) options {
	section := b.route.options
	for _, key := range keys {
		if section[key] == nil {
			section[key] = options{}
		}
		section = section[key].(options)
	}
	return section
}

var variable = regexp.MustCompile(`\$(?:\d|\w+|\{\w+\})|\{`)

// variables maps nginx's variables to template variables.
var variables = map[string]string{
	"host": "{host}", "http_host": "{host}", "best_http_host": "{host}",
	"scheme": "{scheme}", "pass_access_scheme": "{scheme}",
	"request_uri": "{path}?{query}", "escaped_request_uri": "{path}?{query}",
	"uri": "{path}", "is_args": "?", "args": "{query}", "query_string": "{query}",
	"remote_addr": "{client_ip}", "request_method": "{method}",
	"req_id": "{request_id}", "request_id": "{request_id}",
}

// template converts a value of an annotation to a template. It refuses unknown variables.
func (b *builder) template(name, text string) string {
	return variable.ReplaceAllStringFunc(text, func(match string) string {
		if match == "{" {
			return model.EscapeTemplate(match)
		}
		key := strings.Trim(match, "${}")
		if known, ok := b.constant(key); ok {
			return known
		}
		if group, err := strconv.Atoi(key); err == nil && group > 0 && group <= b.groups {
			return "$" + strconv.Itoa(group)
		} else if err == nil {
			return ""
		}
		if known, ok := variables[key]; ok {
			return known
		}
		if header, ok := strings.CutPrefix(key, "http_"); ok {
			return "{header:" + strings.ReplaceAll(header, "_", "-") + "}"
		}
		b.refuse(name, "the variable %s is not supported", match)
		return ""
	})
}

// constant returns the value of a variable that is the same for all requests of the location.
func (b *builder) constant(variable string) (string, bool) {
	switch variable {
	case "namespace":
		return b.ingress.Namespace, true
	case "ingress_name":
		return b.ingress.Name, true
	case "service_name":
		return b.Service, true
	case "service_port":
		return b.Port, true
	}
	return "", false
}
