package config

import (
	"fmt"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxHosts is the maximum number of hosts of a route.
	maxHosts = 200
	// maxWeight is the greatest weight of a backend.
	maxWeight = 1000
)

// entry is one item of reverse_proxy as written.
type entry struct {
	at   place
	path option[string]
	*entryConditions
	// single is the backend of the keys host, port and ssl. Without other ones, backends consists of it.
	single   [1]backend
	backends option[[]backend]
	*policies
	*entryExtras
}

// entryExtras are the settings that few of 100,000 entries have.
type entryExtras struct {
	label     option[string] // the route's name, as written
	match     option[string]
	split     option[[]part]
	templates []templateUse
	// forwardPath is the template of the forwarded path. Only locations have it. Empty: the path of the request, after
	// strip_path.
	forwardPath string
	// stripPrefix is what strip_path removes, if it is not the path.
	stripPrefix string
	// bodyHasVariables is set if the body of respond has variables.
	bodyHasVariables bool
	// isUnserved is set for a location without a backend or a response.
	isUnserved bool
	// isDeadEnd is set for a redirect of PyServe to a path that no route matches.
	isDeadEnd bool
}

// entryConditions are the conditions of an entry in addition to its path.
type entryConditions struct {
	hosts          option[[]string]
	listeners      option[[]string] // names of resources
	methods        option[[]string]
	headers, query option[[]*resourcev1.FieldMatch]
	priority       option[int32]
}

// noConditions are shared by all entries without conditions, as noPolicies are.
var noConditions entryConditions

// ownConditions returns the entry's conditions for a change.
func (e *entry) ownConditions() *entryConditions {
	if e.entryConditions == &noConditions || e.entryConditions == nil { // the schema reads into an empty entry
		e.entryConditions = new(entryConditions)
	}
	return e.entryConditions
}

// noExtras are shared by all entries without extras, as noPolicies are.
var noExtras entryExtras

// ownExtras returns the entry's extras for a change.
func (e *entry) ownExtras() *entryExtras {
	if e.entryExtras == &noExtras || e.entryExtras == nil { // the schema reads into an empty entry
		e.entryExtras = new(entryExtras)
	}
	return e.entryExtras
}

// copy returns a copy whose extras can be changed.
func (e *entry) copy() *entry {
	own, extras := *e, *e.entryExtras
	own.entryExtras = &extras
	return &own
}

func newEntry(at place) *entry {
	return &entry{at: at, entryConditions: &noConditions, policies: &noPolicies, entryExtras: &noExtras}
}

// newPathEntry returns an entry that PyServe's sections imply. It has policies of its own.
func newPathEntry(at place, match, path string) *entry {
	return &entry{at: at, path: option[string]{path, at}, entryConditions: &noConditions, policies: new(policies), entryExtras: &entryExtras{match: option[string]{match, at}}}
}

// entrySection declares the keys of a route.
var entrySection = section[entry]{
	form: "a mapping such as {path: /api, host: localhost, port: 3000}",
	keys: slices.Concat(destinationKeys, optionKeys(false), optionKeys(true), formerKeys),

	advise: addressAdvice,
}

// destinationKeys are the matching conditions and the backends of a route.
var destinationKeys = []key[entry]{
	{name: "name", form: "text, at most 128 bytes", about: "the route's name in metrics, logs and commands; the default consists of the route's conditions, with a short hash instead of each value",
		read: func(r *reader, v value, e *entry) { take(&e.ownExtras().label, v, r.routeName) }},
	{name: "path", form: "path, or expression with match regex", initial: "/", about: "the path to match; a prefix ends at a segment: `/api` matches `/api` and `/api/x`, but not `/apix`",
		read: func(r *reader, v value, e *entry) { take(&e.path, v, r.routePath) }},
	{name: "match", form: "prefix, exact or regex", initial: "prefix", about: "how `path` is compared; regex is an RE2 expression, which matches anywhere in the path unless it is anchored",
		read: func(r *reader, v value, e *entry) { take(&e.ownExtras().match, v, r.match) }},
	{name: "hosts", form: "list of hosts", about: "matches only requests for these hosts; `\"*.example.com\"` is every name below example.com, `\"*\"` every host",
		read: func(r *reader, v value, e *entry) { take(&e.ownConditions().hosts, v, r.hostPatterns) }},
	{name: "listeners", form: "list of names", about: "only these listeners serve the route: names of `server.listeners`, `main` for `server.port`, `http` for `server.http_port`; the default is the main one and those with `default: true`",
		read: func(r *reader, v value, e *entry) { take(&e.ownConditions().listeners, v, r.listenersOfRoute) }},
	{name: "methods", form: "list of methods", about: "matches only requests with these methods; GET does not include HEAD; `\"*\"` is every method",
		read: func(r *reader, v value, e *entry) { take(&e.ownConditions().methods, v, r.methods) }},
	{name: "headers", form: "mapping of names to conditions", about: "matches only requests with these header fields: `{X-Version: \"2\"}`, `{X-Version: {regex: \"^2\"}}`, `{X-Debug: {present: true}}`",
		read: func(r *reader, v value, e *entry) { take(&e.ownConditions().headers, v, r.headerMatches) }},
	{name: "query", form: "mapping of names to conditions", about: "matches only requests with these query parameters; the conditions are those of `headers`",
		read: func(r *reader, v value, e *entry) { take(&e.ownConditions().query, v, r.queryMatches) }},
	{name: "priority", form: "integer, may be negative", initial: "0",
		about: "among matching routes, the highest priority wins: see [Which route wins](#which-route-wins)",
		read:  func(r *reader, v value, e *entry) { take(&e.ownConditions().priority, v, r.priority) }},
	{name: "host", form: "host name, IP address or Unix socket", initial: "localhost", about: "the backend; a socket is `unix:/run/app.sock`, without a port, and each node uses its own",
		read: func(r *reader, v value, e *entry) { take(&e.single[0].host, v, r.backendHost) }},
	{name: "port", form: "number, 1 to 65535", initial: "80", about: "the backend's port",
		read: func(r *reader, v value, e *entry) { take(&e.single[0].port, v, r.port) }},
	{name: "ssl", form: "true or false", initial: "false", about: "TLS to the backend",
		read: func(r *reader, v value, e *entry) { take(&e.single[0].ssl, v, r.boolean) }},
	{name: "backends", form: "list of backends", about: "instead of host, port and ssl: several backends",
		read: func(r *reader, v value, e *entry) { take(&e.backends, v, r.backends) }},
	{name: "split", form: "list of parts", about: "instead of host, port, ssl and backends: several sets of backends, each with its share of the requests",
		read: func(r *reader, v value, e *entry) { take(&e.ownExtras().split, v, r.split) }},
}

// formerKeys are reported with what to write instead.
var formerKeys = []key[entry]{
	{name: "websocket", use: unused, note: "is not used, because nodes detect upgrades by their headers: delete it"},
	{name: "weight", use: misplaced, note: "write backends, and a weight for each"},
}

// routePath reads a path or an expression. It is checked later, because the key match may come after it.
func (r *reader) routePath(v value) (string, bool) {
	return r.text(v, `a path such as "/api"`)
}

func (r *reader) match(v value) (string, bool) {
	return r.choice(v, []string{"prefix", "exact", "regex"})
}

// hostPatterns reads a list of hosts. They are sorted, because their order has no meaning.
func (r *reader) hostPatterns(v value) ([]string, bool) {
	before := r.errorCount()
	every := false
	var hosts []string
	r.list(r.words(v), "a list such as [api.example.com]", func(item value) {
		if isEvery(item, "*") || isEvery(item, "_") && !r.tolerates(AcceptedBefore) { // nginx writes "_"
			every = true
			return
		}
		host, ok := r.hostPattern(item)
		switch {
		case !ok:
		case len(hosts) == maxHosts:
			r.errorf(item, "a route has at most %d hosts: write a pattern, or another route for the rest", maxHosts)
		case slices.Contains(hosts, host):
			r.warnf(item, "%s is listed twice", quote(host))
		default:
			hosts = append(hosts, host)
		}
	})
	if every {
		return nil, r.errorCount() == before
	}
	if len(hosts) == 0 && r.errorCount() == before {
		r.errorf(v, "the list has no host: write one, or delete hosts to match every host")
	}
	slices.Sort(hosts)
	return hosts, r.errorCount() == before
}

// backend is one server of a route as written.
type backend struct {
	at     place
	host   option[string]
	port   option[uint32]
	weight option[uint32]
	ssl    option[bool]
	http2  option[resourcev1.Http2]
	part   int // index of the part of a split, from 1; 0 without a split
}

// written returns the places of host, port and ssl.
func (b *backend) written() []place { return []place{b.host.at, b.port.at, b.ssl.at} }

var backendSection = section[backend]{
	form: "a mapping such as {host: 10.0.0.1, port: 8000}",

	advise: addressAdvice,
	keys: []key[backend]{
		{name: "host", form: "host name, IP address or Unix socket", initial: "localhost", about: "an IPv6 address with or without brackets; a socket as in a route",
			read: func(r *reader, v value, b *backend) { take(&b.host, v, r.backendHost) }},
		{name: "port", form: "number, 1 to 65535", initial: "80", about: "",
			read: func(r *reader, v value, b *backend) { take(&b.port, v, r.port) }},
		{name: "weight", form: "number, 0 to 1000", initial: "1", about: "the share of the requests, relative to the other backends; 0: no new requests",
			read: func(r *reader, v value, b *backend) {
				take(&b.weight, v, func(v value) (uint32, bool) { return r.integer(v, 0, maxWeight) })
			}},
		{name: "ssl", form: "true or false", initial: "false", about: "TLS to this backend",
			read: func(r *reader, v value, b *backend) { take(&b.ssl, v, r.boolean) }},
		{name: "http2", form: "auto, true or false", about: "as in a route; the default is that of the route",
			read: func(r *reader, v value, b *backend) {
				if take(&b.http2, v, r.http2); b.http2.isSet() && b.http2.value == resourcev1.Http2_HTTP2_UNSPECIFIED {
					b.http2.value = resourcev1.Http2_HTTP2_AUTO // although the route may have another value
				}
			}},
	},
}

// http2 reads when HTTP/2 is used.
func (r *reader) http2(v value) (resourcev1.Http2, bool) {
	if r.recordsShape(v, func() shape { return shape{"enum": []any{"auto", true, false}} }) {
		return 0, false
	}
	if v.node.Value == "auto" {
		return resourcev1.Http2_HTTP2_UNSPECIFIED, true
	}
	if v.node.Kind != yaml.ScalarNode || v.node.Tag != boolTag && v.node.Tag != stringTag {
		r.wrongValue(v, "write auto, true or false")
		return 0, false
	}
	on, ok := r.boolean(v)
	if on {
		return resourcev1.Http2_HTTP2_TRUE, ok
	}
	return resourcev1.Http2_HTTP2_FALSE, ok
}

func (r *reader) backends(v value) ([]backend, bool) {
	before := r.errorCount()
	var out []backend
	r.list(v, "a list such as [{host: 10.0.0.1, port: 8000}]", func(item value) {
		b := backend{at: item.where()}
		if isNull(item.node) {
			r.wrongValue(item, "write "+backendSection.form)
		} else if backendSection.read(r, item, &b) {
			out = append(out, b)
		}
	})
	if len(out) == 0 && r.errorCount() == before {
		r.errorf(v, "the list has no backend: write one such as {host: 10.0.0.1, port: 8000}")
	}
	return out, r.errorCount() == before
}

// entry reads and checks one item of reverse_proxy, without comparing it with others. It returns false if the entry has
// errors.
func (r *reader) entry(v value) (*entry, bool) {
	before := r.errorCount()
	e := newEntry(v.where())
	if isNull(v.node) {
		r.wrongValue(v, "write "+entrySection.form)
		return nil, false
	}
	r.guarded = r.guardsOf(v, r.defaultGuards) != guards{}
	defer func() { r.guarded = false }()
	if !entrySection.read(r, v, e) {
		return nil, false
	}
	if e.match.value == "regex" {
		r.checkRegex(e)
	} else if e.path.isSet() {
		r.checkPath(e)
	}
	r.checkTemplates(e)
	r.warnStripped(e)
	r.checkBody(e)
	switch {
	case e.respondsDirectly():
		r.checkDirectResponse(e)
	case e.split.isSet():
		r.takeSplit(e)
	case e.backends.isSet():
		r.refuseBackendKeys(e)
	default:
		e.single[0].at = e.at
		e.backends.value = e.single[:]
		if b := &e.single[0]; e.hosts.isSet() && !b.host.isSet() && !b.port.isSet() && r.errorCount() == before {
			r.warnf(e.hosts.at, "the route has no backend, so its requests go to localhost:80: hosts only selects requests; write host and port, or backends")
		}
	}
	r.checkHostEdit(e)
	for i := range e.backends.value {
		b := &e.backends.value[i]
		if _, socket := socketPath(b.host.value); socket {
			if b.port.isSet() {
				r.errorf(b.port.at, "a Unix socket has no port: delete port")
			}
		} else if b.ssl.value && !b.port.isSet() {
			r.warnf(b.ssl.at, "the port for TLS is 80 by default: write port: 443, or port: 80 if that is intended")
		}
	}
	return e, r.errorCount() == before
}

func (r *reader) checkPath(e *entry) {
	text, prefix := e.path.value, e.match.or("prefix") == "prefix"
	if plain, ok := plainPrefix(text); ok && prefix && text != "" {
		if !r.tolerates(AcceptedBefore) {
			text = plain
		} else {
			r.warnf(e.path.at, `"*" is literal text, as in 0.1.0: write %s to match everything below it`, quote(plain))
		}
	}
	path, err := checkPath(text, prefix)
	if plain, star := plainPrefix(text); !star || !prefix {
		advice := patternAdvice(text, func(expression string) string { return r.advise(e, expression) })
		if star && e.path.at != e.at {
			advice = fmt.Sprintf("%s is a prefix: write match: prefix and path: %s", quote(text), plain)
		}
		if advice != "" {
			if err != nil {
				r.errorf(e.path.at, "%s", advice)
				return
			}
			r.unmatchedf(e.path.at, "%s", advice)
		}
	}
	if err != nil {
		r.errorf(e.path.at, "%s", err)
		return
	}
	e.path.value = path
}

// regexForm returns a regular expression as written in a document, in the syntax of a location or of a route.
func (e *entry) regexForm(expression string) string {
	if e.path.at == e.at {
		return quote("~" + expression)
	}
	return "match: regex and path: '" + strings.ReplaceAll(expression, "'", "''") + "'"
}

// advise returns the entry's path written as an expression. It also adds that route to r.advised, which is later
// checked for other routes that match its requests first.
func (r *reader) advise(e *entry, expression string) string {
	if e.path.at != e.at && len(r.advised) < MaxProblems {
		advised := e.copy()
		advised.path.value, advised.match.value = expression, "regex"
		r.advised = append(r.advised, advised)
	}
	return e.regexForm(expression)
}

func (r *reader) checkRegex(e *entry) {
	if e.stripPath.value {
		r.errorf(e.stripPath.at, "a regular expression cannot be stripped from a path: write strip_path: false, or delete the key")
	}
	if !e.path.isSet() {
		r.errorf(e.match.at, `match: regex needs an expression: write path, such as path: "^/v[0-9]+/"`)
		return
	}
	if r.expression(e.path.at, e.path.value) {
		if why := unmatchable(e.path.value); why != "" {
			r.unmatchedf(e.path.at, "no path matches %s: %s", quote(e.path.value), why)
		}
	}
}

func (r *reader) refuseBackendKeys(e *entry) {
	const message = "cannot be combined with backends: write it there, or delete backends"
	for _, at := range e.single[0].written() {
		if at.isSet() {
			r.errorf(at, message)
		}
	}
}

// pathMatch returns the value of match in a resource.
func (e *entry) pathMatch() resourcev1.PathMatch {
	switch e.match.value {
	case "exact":
		return resourcev1.PathMatch_PATH_MATCH_EXACT
	case "regex":
		return resourcev1.PathMatch_PATH_MATCH_REGEX
	}
	return resourcev1.PathMatch_PATH_MATCH_PREFIX
}
