package model

import (
	"cmp"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config"
)

// route is a decision list entry being prepared for output.
type route struct {
	region
	outcome
	// key identifies the route's behavior: routes that behave the same, apart from the ip option, have equal
	// keys.
	key      string
	priority int
	// widened is set if the path was extended to cover requests that an earlier route already handles.
	widened bool
	// ip is shared by routes with identical address rules. It is set after validation, since blocklists can be long.
	ip      *ipSection
	comment string
	hidden  []*route // routes hidden by this closed route
}

// routeSection is an item of server.reverse_proxy.
type routeSection struct {
	Name      string    `yaml:"name,omitempty"`
	Path      string    `yaml:"path"`
	Match     string    `yaml:"match,omitempty"`
	Hosts     []string  `yaml:"hosts,omitempty"`
	Listeners []string  `yaml:"listeners,omitempty"`
	Methods   []string  `yaml:"methods,omitempty"`
	Headers   Map       `yaml:"headers,omitempty"`
	Query     Map       `yaml:"query,omitempty"`
	Clients   []string  `yaml:"clients,omitempty"`
	Priority  int       `yaml:"priority,omitempty"`
	Host      string    `yaml:"host,omitempty"`
	Port      int       `yaml:"port,omitempty"`
	SSL       bool      `yaml:"ssl,omitempty"`
	Backends  []Backend `yaml:"backends,omitempty"`
	Files     *Files    `yaml:"files,omitempty"`
	Redirect  any       `yaml:"redirect,omitempty"`
	Respond   any       `yaml:"respond,omitempty"`
	Options   Map       `yaml:",inline"`
}

// withoutBackend lists the options that also apply to redirects and fixed responses.
var withoutBackend = []string{"ip", "auth", "rate_limit", "cors", "response_headers", "security_headers", "error_pages"}

var numberedGroup = regexp.MustCompile(`\{([1-9])\}`)

// section returns the route's config section, without listeners.
func (r *route) section() *routeSection {
	s := r.outcome.section()
	s.Path, s.Hosts, s.Methods, s.Clients, s.Priority = "/", r.hosts, r.methods, r.clients.networks(), r.priority
	switch {
	case r.path == nil:
	case r.path.kind == kindExact:
		s.Path, s.Match = r.path.lead, "exact"
	case r.path.kind == kindSubtree:
		s.Path = r.path.lead
	default:
		s.Path, s.Match = r.path.regex, "regex"
	}
	s.Headers, s.Query = Map{}, Map{}
	for _, f := range r.fields {
		var value any = Map{"present": !f.absent}
		if f.value != nil {
			value = Map{"regex": f.value.regex}
			if f.value.kind == kindExact && f.value.lead != "" && !strings.ContainsAny(f.value.lead, "*^") {
				value = f.value.lead
			}
		}
		if f.query {
			s.Query[f.name] = value
		} else {
			s.Headers[http.CanonicalHeaderKey(f.name)] = value
		}
	}
	if r.ip != nil {
		s.Options["ip"] = r.ip
	}
	if !r.action.usesPath() || s.Match == "regex" || s.Path == "/" && s.Match == "" {
		return s
	}
	rewrite := r.action.Rewrite
	if !r.widened || rewrite == nil || rewrite.Regex != Prefix(s.Path+"/").regex || !strings.HasSuffix(string(rewrite.To), "/") {
		s.Options["strip_path"] = false
		return s
	}
	// strip_path is equivalent to replacing the route's prefix.
	rest := &Rewrite{AddPrefix: rewrite.AddPrefix + rewrite.To[:len(rewrite.To)-1], Query: rewrite.Query}
	s.Options["strip_path"], s.Options["rewrite"] = true, rest
	if rest.AddPrefix == "" && rest.Query == nil {
		delete(s.Options, "rewrite")
	}
	return s
}

func (o *outcome) section() *routeSection {
	a := o.action
	s := &routeSection{Options: Map{}}
	maps.Copy(s.Options, a.Other)
	if a.Rewrite != nil {
		s.Options["rewrite"] = a.Rewrite
	}
	if a.Auth != nil {
		s.Options["auth"] = a.Auth
	}
	if edits := foldEdits(a.Request); edits != nil {
		s.Options["request_headers"] = edits
		if slices.ContainsFunc(a.Request, func(e HeaderEdit) bool { return strings.EqualFold(e.Name, "Host") }) {
			delete(s.Options, "preserve_host")
		}
	}
	if edits := foldEdits(a.Response); edits != nil {
		s.Options["response_headers"] = edits
	}
	switch {
	case len(a.Backends) == 1 && a.Backends[0].Weight == nil:
		s.Host, s.Port, s.SSL = a.Backends[0].Host, a.Backends[0].Port, a.Backends[0].SSL
		return s
	case a.Backends != nil:
		s.Backends = a.Backends
		return s
	case a.Files != nil:
		s.Files = a.Files
	case a.Redirect != nil:
		to := a.Redirect.To
		if a.Redirect.Groups != nil {
			to = Template(numberedGroup.ReplaceAllString(string(to), "$${$1}"))
		}
		s.Redirect = struct {
			To     Template
			Status int
		}{to, a.Redirect.Status}
	default:
		respond := struct {
			Status      int
			Body        any    `yaml:",omitempty"`
			ContentType string `yaml:"content_type,omitempty"`
		}{Status: a.status()}
		if a.Respond != nil && a.Respond.Body != "" {
			respond.Body, respond.ContentType = a.Respond.Body.body(), a.Respond.ContentType
		}
		s.Respond = respond
	}
	maps.DeleteFunc(s.Options, func(key string, _ any) bool {
		return !slices.Contains(withoutBackend, key) && (a.Files == nil || !slices.Contains(withFiles, key))
	})
	return s
}

// optional lists the options that can be dropped without changing a route's matching or backends.
var optional = []string{
	"timeouts", "health_check", "sticky", "load_balancing", "compression", "retries", "circuit_breaker", "response_headers",
}

var problemKey = regexp.MustCompile(`^server\.reverse_proxy\[0\]\.(\w+)`)

// validate adjusts the route until package config accepts it. It drops invalid options that are listed in
// optional. Any other error makes the route fail closed.
func (r *route) validate(c *Config) {
	if redirect := r.action.Redirect; redirect != nil && redirect.Groups != nil {
		path := cmp.Or(r.path, Prefix("/"))
		if path.covers(redirect.Groups) || r.path == nil {
			r.path = newPattern(kindRegex, redirect.Groups.lead, redirect.Groups.regex)
		} else {
			r.outcome = closedBy(findingf(r.at,
				"redirect uses capture groups, but the route covers only some paths matching the regex"))
		}
	}
	for {
		problem := firstError(r.section())
		if problem == nil {
			break
		}
		key := ""
		if m := problemKey.FindStringSubmatch(problem.Path); m != nil {
			key = m[1]
		}
		why := findingf(r.at, "%s: %s", cmp.Or(key, "route"), problem.Message)
		if action := *r.action; slices.Contains(optional, key) && (action.Other[key] != nil || action.Response != nil) {
			if action.Other[key] == nil {
				action.Response = nil
			}
			action.Other = maps.Clone(action.Other)
			delete(action.Other, key)
			r.action = &action
			c.list(why)
			continue
		}
		switch {
		case key == "hosts" && r.hosts != nil:
			r.hosts = nil
		case key == "methods" && r.methods != nil:
			r.methods = nil
		case key == "clients" && r.clients != nil:
			r.clients = nil
		case (key == "headers" || key == "query") && r.fields != nil:
			r.fields = nil
		case r.closed && r.path != nil:
			r.path = nil
		case r.closed:
			r.region = region{sockets: r.sockets}
		}
		if !r.closed {
			r.outcome = closedBy(why)
		}
	}
	key, _ := yaml.Marshal(r.outcome.section()) // cannot fail: firstError has encoded it
	r.key = string(key)
}

// firstError returns the first error that package config finds in a route, or nil.
func firstError(s *routeSection) *config.Problem {
	text, err := yaml.Marshal(document{Server: server{Routes: []*routeSection{s}}})
	if err != nil {
		return &config.Problem{Message: err.Error()}
	}
	_, problems := config.Parse(text, func(string) ([]byte, error) { return nil, config.ErrStored })
	for _, p := range problems {
		if !p.Warning {
			return &p
		}
	}
	return nil
}
