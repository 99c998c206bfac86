package config

import (
	"fmt"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxHosts is the maximum number of hosts per route.
	maxHosts  = 200
	maxWeight = 1000
)

// entry is one item of reverse_proxy as written.
type entry struct {
	at   place
	path option[string]
	*entryConditions
	// single is the backend defined by the host, port and ssl keys. It is the backing array of backends if no
	// list is given.
	single   [1]backend
	backends option[[]backend]
	*policies
	*entryExtras
}

// entryExtras holds rarely used settings, to keep entries small in configs with 100,000 routes.
type entryExtras struct {
	label     option[string] // the route's name, as written
	match     option[string]
	split     option[[]part]
	templates []syntax.TemplateUse
	// forwardPath is the template for the forwarded path. Only locations set it. If it is empty, the request
	// path is forwarded after strip_path.
	forwardPath string
	// stripPrefix is the prefix that strip_path removes, if it differs from path.
	stripPrefix string
	// bodyHasVariables is set if the respond body contains variables.
	bodyHasVariables bool
	// requestVariables is set if a template uses {port} or {header:NAME}.
	requestVariables bool
	// isUnserved is set for a location without a backend or a response.
	isUnserved bool
}

// entryConditions holds an entry's match conditions other than the path.
type entryConditions struct {
	hosts           option[[]string]
	listeners       option[[]string] // resource names
	methods         option[[]string]
	headers, query  option[[]*resourcev1.FieldMatch]
	pathRegex       option[string]
	clients         option[clientList]
	priority, order option[int32]
}

// noConditions is shared by all entries without conditions, to save memory. Call [entry.ownConditions] before
// modifying an entry's conditions.
var noConditions entryConditions

// ownConditions returns the entry's conditions for modification, allocating them if needed.
func (e *entry) ownConditions() *entryConditions {
	if e.entryConditions == &noConditions || e.entryConditions == nil { // the schema reads into an empty entry
		e.entryConditions = new(entryConditions)
	}
	return e.entryConditions
}

// noExtras is shared by all entries without rarely used settings, to save memory. Call [entry.ownExtras] before
// modifying an entry's extras.
var noExtras entryExtras

// ownExtras returns the entry's extras for modification, allocating them if needed.
func (e *entry) ownExtras() *entryExtras {
	if e.entryExtras == &noExtras || e.entryExtras == nil { // the schema reads into an empty entry
		e.entryExtras = new(entryExtras)
	}
	return e.entryExtras
}

// copy returns a shallow copy of e whose extras can be modified independently.
func (e *entry) copy() *entry {
	own, extras := *e, *e.entryExtras
	own.entryExtras = &extras
	return &own
}

func newEntry(at place) *entry {
	return &entry{at: at, entryConditions: &noConditions, policies: &noPolicies, entryExtras: &noExtras}
}

// entrySection declares the keys of a route.
var entrySection = section[*reader, entry]{
	Form: "a mapping such as {path: /api, host: localhost, port: 3000}",
	Keys: slices.Concat(destinationKeys, optionKeys(false), optionKeys(true), unsupportedKeys),

	Advise: routeAdvice,
}

// routeAdvice returns the error message for an unknown route key that appears to specify a backend, or "".
func routeAdvice(key string, v value) string {
	if advice := discoveryAdvice(key, v.Node.Value); advice != "" {
		return "unknown key: use backends: [" + advice + "]"
	}
	return syntax.AddressAdvice(key, v)
}

// destinationKeys declares a route's match conditions and backends.
var destinationKeys = []key[*reader, entry]{
	{Name: "name", Form: "text, at most 128 bytes",
		Doc: "the route's name in metrics, logs and commands; by default it is derived from the route's conditions, " +
			"with values replaced by short hashes",
		Read: func(r *reader, v value, e *entry) { e.ownExtras().label.Take(v, matchDecoder{r.Reader}.routeName) }},
	{Name: "path", Form: "path, `{literal: PATH}`, or regex with `match: regex`", Default: "/",
		Doc:  "the path to match; a prefix matches whole segments: `/api` matches `/api` and `/api/x`, but not `/apix`",
		Read: func(r *reader, v value, e *entry) { e.path.Take(v, matchDecoder{r.Reader}.routePath) }},
	{Name: "match", Form: "prefix, exact or regex", Default: "prefix",
		Doc:  "how `path` is matched; a regex uses RE2 syntax and matches anywhere in the path unless anchored",
		Read: func(r *reader, v value, e *entry) { e.ownExtras().match.Take(v, matchDecoder{r.Reader}.match) }},
	{Name: "path_regex", Since: 5, Form: "regex",
		Doc: "matches only requests whose normalized path also matches this RE2 regex, anywhere unless anchored; " +
			"it counts as one condition",
		Read: func(r *reader, v value, e *entry) {
			e.ownConditions().pathRegex.Take(v, matchDecoder{r.Reader}.pathRegex)
		}},
	{Name: "hosts", Form: "list of hosts",
		Doc: "matches only requests for these hosts; `\"*.example.com\"` matches any subdomain, and `\"*\"` any host",
		Read: func(r *reader, v value, e *entry) {
			e.ownConditions().hosts.Take(v, matchDecoder{r.Reader}.hostPatterns)
		}},
	{Name: "listeners", Form: "list of names",
		Doc: "the listeners that serve the route: names from `server.listeners`, `main` for `server.port`, " +
			"or `http` for `server.http_port`; the default is the main listener and any with `default: true`",
		Read: func(r *reader, v value, e *entry) {
			e.ownConditions().listeners.Take(v, matchDecoder{r.Reader}.routeListeners)
		}},
	{Name: "methods", Form: "list of methods",
		Doc:  "matches only requests with these methods; GET does not include HEAD; `\"*\"` matches any method",
		Read: func(r *reader, v value, e *entry) { e.ownConditions().methods.Take(v, matchDecoder{r.Reader}.methods) }},
	{Name: "headers", Form: "mapping of names to conditions",
		Doc: "matches only requests with these headers: `{X-Version: \"2\"}`, `{X-Version: {regex: " +
			"\"^2\"}}`, `{X-Debug: {present: true}}`",
		Read: func(r *reader, v value, e *entry) {
			e.ownConditions().headers.Take(v, matchDecoder{r.Reader}.headerMatches)
		}},
	{Name: "query", Form: "mapping of names to conditions",
		Doc: "matches only requests with these query parameters; the syntax is the same as for `headers`",
		Read: func(r *reader, v value, e *entry) {
			e.ownConditions().query.Take(v, matchDecoder{r.Reader}.queryMatches)
		}},
	{Name: "clients", Since: 4, Form: "list of networks and addresses",
		Doc: "matches only requests from these client addresses, as `ip` determines them; " +
			"other clients go to [another route](../guides/access.md#addresses)",
		Read: func(r *reader, v value, e *entry) { e.ownConditions().clients.Take(v, matchDecoder{r.Reader}.clients) }},
	{Name: "priority", Since: 3, Form: "integer, may be negative", Default: "0",
		Doc: "the matching route with the highest priority is selected; see [Precedence](#precedence)",
		Read: func(r *reader, v value, e *entry) {
			e.ownConditions().priority.Take(v, matchDecoder{r.Reader}.rank)
		}},
	{Name: "order", Since: 4, Form: "integer, may be negative", Default: "0",
		Doc:  "among matching routes with the same host and path, the lowest order is selected; see [Precedence](#precedence)",
		Read: func(r *reader, v value, e *entry) { e.ownConditions().order.Take(v, matchDecoder{r.Reader}.rank) }},
	{Name: "host", Form: "host name, IP address or Unix socket", Default: "localhost",
		Doc: "the backend's address; " +
			"a Unix socket, such as `unix:/run/app.sock`, has no port and is local to each node",
		Read: func(r *reader, v value, e *entry) { e.single[0].host.Take(v, backendDecoder{r.Reader}.backendHost) }},
	{Name: "port", Form: "number, 1 to 65535", Default: "80", Doc: "the backend's port",
		Read: func(r *reader, v value, e *entry) { e.single[0].port.Take(v, r.Port) }},
	{Name: "ssl", Form: "true or false", Default: "false", Doc: "connects to the backend over TLS",
		Read: func(r *reader, v value, e *entry) { e.single[0].ssl.Take(v, r.Bool) }},
	{Name: "backends", Form: "list of backends", Doc: "multiple backends, instead of `host`, `port` and `ssl`",
		Read: func(r *reader, v value, e *entry) { e.backends.Take(v, backendDecoder{r.Reader}.backends) }},
	{Name: "split", Form: "list of parts",
		Doc:  "splits traffic by weight between groups of backends, instead of `host`, `port`, `ssl` and `backends`",
		Read: func(r *reader, v value, e *entry) { e.ownExtras().split.Take(v, splitDecoder{r, e}.decode) }},
}

// unsupportedKeys declares route keys that are ignored or misplaced, each with a suggested fix.
var unsupportedKeys = []key[*reader, entry]{
	{Name: "websocket", Use: syntax.Unused,
		Note: "has no effect, because nodes detect upgrades by their headers: remove it"},
	{Name: "weight", Use: syntax.Misplaced, Note: "use backends, with a weight for each"},
}

// routePath reads a path or regex. It is validated later, because the match key may follow it.
func (r matchDecoder) routePath(v value) (string, bool) {
	if v.Node.Kind == yaml.MappingNode && (r.Recording() || v.Has("literal")) {
		r.Uses(4, "{literal: PATH}")
		return r.Literal(v)
	}
	return r.Text(v, `a path such as "/api"`)
}

func (r matchDecoder) match(v value) (string, bool) {
	return r.Choice(v, []string{"prefix", "exact", "regex"})
}

// hostPatterns reads a list of hosts and sorts it, since the order is insignificant.
func (r matchDecoder) hostPatterns(v value) ([]string, bool) { return r.hostPatternsUpTo(v, maxHosts) }

func (r matchDecoder) hostPatternsUpTo(v value, limit int) ([]string, bool) {
	before := r.ErrorCount()
	every := false
	var hosts []string
	r.List(r.Words(v), "a list such as [api.example.com]", func(item value) {
		if syntax.IsWildcard(item, "*") || syntax.IsWildcard(item, "_") && !r.Tolerates(AcceptedBefore) { // nginx writes "_"
			every = true
			return
		}
		host, ok := r.HostPattern(item)
		switch {
		case !ok:
		case len(hosts) == limit:
			r.Errorf(item, "too many hosts (limit %d): use a wildcard, or split the route", limit)
		case slices.Contains(hosts, host):
			r.Warnf(item, "%s is listed twice", quote(host))
		default:
			hosts = append(hosts, host)
		}
	})
	if every {
		return nil, r.ErrorCount() == before
	}
	if len(hosts) == 0 && r.ErrorCount() == before {
		r.Errorf(v, "empty list: add a host, or remove the key to match every host")
	}
	slices.Sort(hosts)
	return hosts, r.ErrorCount() == before
}

// entry reads one item of reverse_proxy and validates it in isolation. It returns false if the entry has
// errors.
func (r *reader) entry(v value) (*entry, bool) {
	before := r.ErrorCount()
	e := newEntry(v.Where())
	if syntax.IsNull(v.Node) {
		r.WrongValue(v, "expected "+entrySection.Form)
		return nil, false
	}
	r.Guarded = r.guardsOf(v, r.defaultGuards) != 0
	defer func() { r.Guarded = false }()
	if !entrySection.Read(r, v, e) {
		return nil, false
	}
	e.addPathCondition()
	if e.match.Value == "regex" {
		r.checkRegex(e)
	} else if e.path.IsSet() {
		r.checkPath(e)
	}
	r.checkTemplates(e)
	r.warnStripped(e, e.rewrite)
	if r.checkBody(e, e.respond) {
		e.ownExtras().bodyHasVariables = true
	}
	switch {
	case e.respondsDirectly():
		r.checkDirectResponse(e)
	case e.split.IsSet():
		r.takeSplit(e)
	case e.backends.IsSet():
		r.rejectBackendKeys(e, e.single[0].written(), "backends", "set it in backends, or remove backends")
	default:
		e.single[0].at = e.at
		e.backends.Value = e.single[:]
		if b := &e.single[0]; e.hosts.IsSet() && !b.host.IsSet() && !b.port.IsSet() && r.ErrorCount() == before {
			r.Warnf(e.hosts.At, "the route has no backend and defaults to localhost:80; hosts does not set a backend: "+
				"set host and port, or backends")
		}
	}
	r.checkHostEdit(e)
	if limit := e.timeouts.Value.GetRequest().AsDuration(); limit > 0 && e.retries.Value.GetBackoff().AsDuration() >= limit {
		r.Warnf(e.retries.At, "backoff is not shorter than timeouts.request, so every retry ends in 504: lower backoff")
	}
	for i := range e.backends.Value {
		b := &e.backends.Value[i]
		if _, socket := syntax.SocketPath(b.host.Value); socket {
			if b.port.IsSet() {
				r.Errorf(b.port.At, "a Unix socket has no port: remove port")
			}
		} else if b.ssl.Value && !b.port.IsSet() && b.source == nil {
			r.Warnf(b.ssl.At, "the port defaults to 80 even with TLS: set port: 443, or port: 80 if that is intended")
		} else if b.port.Value == 443 && !b.ssl.IsSet() && b.source == nil {
			r.Warnf(b.port.At, "requests to port 443 are sent without TLS: use ssl: true or https://, "+
				"or ssl: false if that is intended")
		}
	}
	return e, r.ErrorCount() == before
}

func (r *reader) checkPath(e *entry) {
	text, prefix := e.path.Value, e.match.Or("prefix") == "prefix"
	literal := r.IsLiteral(e.path.At)
	if plain, ok := syntax.PlainPrefix(text); ok && prefix && text != "" && !literal {
		if !r.Tolerates(AcceptedBefore) {
			text = plain
		} else {
			r.Warnf(e.path.At, `"*" is literal text, as in 0.1.0: use %s to match everything under it`, quote(plain))
		}
	}
	path, err := syntax.CheckPath(text, prefix)
	if plain, star := syntax.PlainPrefix(text); !literal && (!star || !prefix) {
		advice := syntax.PatternAdvice(text, func(expression string) string { return r.advise(e, expression) })
		if star && e.path.At != e.at {
			advice = fmt.Sprintf("%s is a prefix: use match: prefix and path: %s", quote(text), plain)
		}
		if advice != "" {
			if err != nil {
				r.Errorf(e.path.At, "%s", advice)
				return
			}
			r.Unmatchedf(e.path.At, "%s", advice)
		}
	}
	if err != nil {
		r.Errorf(e.path.At, "%s", err)
		return
	}
	e.path.Value = path
}

// regexForm formats a regex in the config syntax of a location or a route.
func (e *entry) regexForm(expression string) string {
	if e.path.At == e.at {
		return quote("~" + expression)
	}
	return "match: regex and path: '" + strings.ReplaceAll(expression, "'", "''") + "'"
}

// advise formats a suggested regex for the entry. It also records the suggested route in r.advised, so that
// it can later be checked for reachability.
func (r *reader) advise(e *entry, expression string) string {
	if e.path.At != e.at && len(r.advised) < syntax.MaxProblems {
		advised := e.copy()
		advised.path.Value, advised.match.Value = expression, "regex"
		r.advised = append(r.advised, advised)
	}
	return e.regexForm(expression)
}

func (r *reader) checkRegex(e *entry) {
	if e.stripPath.Value {
		r.Errorf(e.stripPath.At, "a regex cannot be stripped from a path: set strip_path: false, or remove the key")
	}
	if !e.path.IsSet() {
		r.Errorf(e.match.At, `match: regex requires a pattern: set path, such as path: "^/v[0-9]+/"`)
		return
	}
	if r.IsLiteral(e.path.At) {
		r.Errorf(e.path.At, "a literal path cannot be a regex: use match: prefix or match: exact")
	} else if r.CheckRegex(e.path.At, e.path.Value) {
		if why := syntax.Unmatchable(e.path.Value); why != "" {
			r.Unmatchedf(e.path.At, "no path matches %s: %s", quote(e.path.Value), why)
		}
	}
}

// rejectBackendKeys reports each of keys that is set, because it conflicts with the key other.
func (r *reader) rejectBackendKeys(e *entry, keys []place, other, advice string) {
	b := &e.single[0]
	_, isSocket := syntax.SocketPath(b.host.Value)
	for _, at := range keys {
		switch {
		case !at.IsSet():
		case at == b.host.At && !isSocket && !b.port.IsSet() && !e.hosts.IsSet():
			r.Errorf(at, "cannot be combined with %s: to match requests for this host, use hosts: [%s]; otherwise %s",
				other, quote(b.host.Value), advice)
		default:
			r.Errorf(at, "cannot be combined with %s: %s", other, advice)
		}
	}
}

// pathMatch returns the match key as an enum.
func (e *entry) pathMatch() resourcev1.PathMatch {
	switch e.match.Value {
	case "exact":
		return resourcev1.PathMatch_PATH_MATCH_EXACT
	case "regex":
		return resourcev1.PathMatch_PATH_MATCH_REGEX
	}
	return resourcev1.PathMatch_PATH_MATCH_PREFIX
}

// guards has a bit for each of [model.AccessOptions] that a route enables.
type guards uint

// guardsOf returns the access restrictions of a route or of server.defaults. Explicit settings
// override inherited settings.
func (r *reader) guardsOf(options value, inherited guards) guards {
	if options.Node.Kind != yaml.MappingNode {
		return inherited
	}
	for name, node := range syntax.Pairs(options.Node) {
		if i := model.AccessIndex(name.Value); i >= 0 && !syntax.IsNull(node) {
			if inherited &^= 1 << i; r.legacy.IsActive(options.Child(name.Value, node)) {
				inherited |= 1 << i
			}
		}
	}
	return inherited
}

func (r *reader) guardsOfDefaults(server value) guards {
	if server.Node.Kind != yaml.MappingNode {
		return 0
	}
	for name, node := range syntax.Pairs(server.Node) {
		if name.Value == "defaults" {
			return r.guardsOf(server.Child(name.Value, node), 0)
		}
	}
	return 0
}
