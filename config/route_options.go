package config

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// policies holds the option values set by one entry, or by all entries of a route. The value types match the
// resource fields.
type policies struct {
	stripPath       option[bool]
	preserveHost    option[bool]
	timeouts        option[*resourcev1.Timeouts]
	rateLimit       option[*resourcev1.RateLimit]
	maxBody         option[uint64]
	keepURLs        option[bool]
	rewrite         option[*resourcev1.Rewrite]
	requestHeaders  option[*resourcev1.FieldEdits]
	responseHeaders option[*resourcev1.FieldEdits]
	redirect        option[*resourcev1.Redirect]
	respond         option[*resourcev1.Respond]
	retries         option[*resourcev1.Retries]
	sticky          option[*resourcev1.Sticky]
	check           option[*resourcev1.HealthCheck]
	tls             option[*resourcev1.BackendTls]
	balancing       option[*resourcev1.LoadBalancing]
	slowStart       option[*durationpb.Duration]
	outliers        option[*resourcev1.OutlierDetection]
	breaker         option[*resourcev1.CircuitBreaker]
	http2           option[resourcev1.Http2]
	grpcWeb         option[bool]
	buffering       option[*resourcev1.Buffering]
	mirror          option[mirrorList]
	auth            option[*resourcev1.Auth]
	ip              option[*resourcev1.AddressFilter]
	cors            option[*resourcev1.Cors]
	compression     option[*resourcev1.Compression]
	cache           option[*resourcev1.Cache]
	errorPages      option[*resourcev1.ErrorPages]
	securityHeaders option[bool]
	files           option[*resourcev1.Files]
	fault           option[*resourcev1.Fault]
	https           option[*resourcev1.Https]
	proxyProtocol   option[resourcev1.ProxyProtocol]
}

// noPolicies is shared by all entries without options, which saves memory in large configs. Call
// [entry.ownPolicies] before modifying an entry's policies.
var noPolicies policies

func (e *entry) ownPolicies() {
	if e.policies == &noPolicies || e.policies == nil { // the schema reads into an empty entry
		e.policies = new(policies)
	}
}

func (g *routeGroup) ownPolicies() {
	g.first.ownPolicies()
	g.policies = g.first.policies
}

// routeOption declares an option of a route. The parser, server.defaults, the schema and the reference all use this
// declaration. Diff and explain find the option through its field in the resource; see [model.Option].
type routeOption struct {
	// name is the option's key and its field name in resourcev1.Route or resourcev1.Pool.
	name string
	// form, initial and about correspond to the Form, Default and Doc fields of [syntax.Key].
	form, initial, about string
	since                model.Release // see [syntax.Key]
	// read parses the option into its field of the policies struct, and value returns that field.
	read  func(r *reader, v value, e *entry)
	value func(p *policies) syntax.Setting

	// The remaining fields are for special cases.

	// withoutBackend is set if the option also applies to routes that redirect or respond.
	withoutBackend bool
	// withFiles is set if the option also applies to routes that serve files.
	withFiles bool
	// perRoute is set if the option is not allowed in server.defaults.
	perRoute bool
	// emptyNeverConflicts is set if an empty value never conflicts with another entry of the same route.
	emptyNeverConflicts bool
}

// routeOptions lists the options in the order of the reference documentation.
var routeOptions = []routeOption{
	{name: "strip_path", form: "true or false", initial: "true",
		about:     "strips the matched prefix: `/api/x` is forwarded as `/x`; false with `match: regex`",
		value:     func(p *policies) syntax.Setting { return &p.stripPath },
		read:      func(r *reader, v value, e *entry) { e.stripPath.Take(v, r.Bool) },
		withFiles: true},
	{name: "preserve_host", form: "true or false", initial: "false",
		about: "forwards the client's `Host` instead of the backend's address",
		value: func(p *policies) syntax.Setting { return &p.preserveHost },
		read:  func(r *reader, v value, e *entry) { e.preserveHost.Take(v, r.Bool) }},
	{name: "timeouts", form: "section", about: "the timeouts for each phase of a request",
		value: func(p *policies) syntax.Setting { return &p.timeouts },
		read: func(r *reader, v value, e *entry) {
			e.timeouts.TakeUnlessOff(r, v, noTimeouts.Resource(), timeoutsDecoder{r.Reader}.decode)
		}},
	{name: "https", since: 5, form: "section", about: "redirects plain HTTP to HTTPS, and sets HSTS; disabled by default",
		value:          func(p *policies) syntax.Setting { return &p.https },
		read:           func(r *reader, v value, e *entry) { e.https.TakeUnlessOff(r, v, nil, httpsDecoder{r}.decode) },
		withoutBackend: true},
	{name: "ip", form: "section", about: "allows or denies clients by address; by default all are allowed",
		value: func(p *policies) syntax.Setting { return &p.ip },
		read: func(r *reader, v value, e *entry) {
			e.ip.TakeUnlessOff(r, v, nil, ipDecoder{r.fileReader}.decode)
		},
		withoutBackend: true},
	{name: "rate_limit", form: "section", about: "limits the request rate; the default is no limit",
		value: func(p *policies) syntax.Setting { return &p.rateLimit },
		read: func(r *reader, v value, e *entry) {
			e.rateLimit.TakeUnlessOff(r, v, nil, rateLimitDecoder{r.Reader}.decode)
		},
		withoutBackend: true},
	{name: "auth", form: "section", about: "client authentication; disabled by default",
		value:          func(p *policies) syntax.Setting { return &p.auth },
		read:           func(r *reader, v value, e *entry) { e.auth.TakeUnlessOff(r, v, nil, authDecoder{r}.decode) },
		withoutBackend: true},
	{name: "max_body_bytes", form: "number of bytes, 0 to 1099511627776", initial: "0",
		about: "the maximum request body size; larger requests get 413; 0 means no limit",
		value: func(p *policies) syntax.Setting { return &p.maxBody },
		read:  func(r *reader, v value, e *entry) { e.maxBody.TakeUnlessOff(r, v, 0, r.AsBytes(0, maxBodyLimit)) }},
	{name: "rewrite_redirects", form: "true or false", initial: "true",
		about: "rewrites backend URLs in response headers to public URLs, and public URLs in `Destination` to backend URLs",
		value: func(p *policies) syntax.Setting { return &p.keepURLs },
		read: func(r *reader, v value, e *entry) {
			e.keepURLs.Take(v, func(v value) (keep, ok bool) {
				rewrite, ok := r.Bool(v)
				return !rewrite, ok
			})
		}},
	{name: "rewrite", form: "section", about: "rewrites the path and query sent to the backend, after `strip_path`",
		value: func(p *policies) syntax.Setting { return &p.rewrite },
		read: func(r *reader, v value, e *entry) {
			e.rewrite.TakeUnlessOff(r, v, nil, func(v value) (*resourcev1.Rewrite, bool) {
				return rewriteDecoder{r.fileReader}.decode(v, e)
			})
		},
		withFiles: true},
	{name: "request_headers", form: "section", about: "edits the request headers sent to the backend",
		value: func(p *policies) syntax.Setting { return &p.requestHeaders },
		read: func(r *reader, v value, e *entry) {
			e.requestHeaders.TakeUnlessOff(r, v, nil, func(v value) (*resourcev1.FieldEdits, bool) {
				return headerDecoder{r.fileReader}.decode(v, e, true)
			})
		},
		emptyNeverConflicts: true},
	{name: "response_headers", form: "section", about: "edits response headers, including for `redirect` and `respond`",
		value: func(p *policies) syntax.Setting { return &p.responseHeaders },
		read: func(r *reader, v value, e *entry) {
			e.responseHeaders.TakeUnlessOff(r, v, nil, func(v value) (*resourcev1.FieldEdits, bool) {
				return headerDecoder{r.fileReader}.decode(v, e, false)
			})
		},
		emptyNeverConflicts: true, withoutBackend: true},
	{name: "redirect", form: "section, or the URL template of `to`", about: "redirects to another URL instead of using a backend",
		value: func(p *policies) syntax.Setting { return &p.redirect },
		read: func(r *reader, v value, e *entry) {
			e.redirect.Take(v, func(v value) (*resourcev1.Redirect, bool) { return responseDecoder{r.fileReader}.redirect(v, e) })
		},
		withoutBackend: true, perRoute: true},
	{name: "respond", form: "section", about: "sends a fixed response instead of using a backend",
		value:          func(p *policies) syntax.Setting { return &p.respond },
		read:           func(r *reader, v value, e *entry) { e.respond.Take(v, responseDecoder{r.fileReader}.respond) },
		withoutBackend: true, perRoute: true},
	{name: "files", form: "section, or the directory of `dir`", about: "serves static files instead of using a backend",
		value:          func(p *policies) syntax.Setting { return &p.files },
		read:           func(r *reader, v value, e *entry) { e.files.Take(v, filesDecoder{r.fileReader}.decode) },
		withoutBackend: true, perRoute: true},
	{name: "retries", form: "section",
		about: "the retry policy; by default a request is retried once after a connection failure, if it is safe to repeat",
		value: func(p *policies) syntax.Setting { return &p.retries },
		read: func(r *reader, v value, e *entry) {
			e.retries.TakeUnlessOff(r, v, noRetries(), retriesDecoder{r.Reader}.decode)
		}},
	{name: "sticky", form: "section, or true", about: "uses a cookie to pin each client to the backend of its first request",
		value: func(p *policies) syntax.Setting { return &p.sticky },
		read: func(r *reader, v value, e *entry) {
			e.sticky.TakeUnlessOff(r, v, nil, stickyDecoder{r.Reader}.decode)
		}},
	{name: "health_check", form: "section", about: "active health checks of the backends",
		value: func(p *policies) syntax.Setting { return &p.check },
		read: func(r *reader, v value, e *entry) {
			e.check.TakeUnlessOff(r, v, &resourcev1.HealthCheck{Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_NONE},
				healthCheckDecoder{r.fileReader}.decode)
		}},
	{name: "tls", form: "section", about: "TLS settings for backends and health checks with `ssl: true`",
		value: func(p *policies) syntax.Setting { return &p.tls },
		read: func(r *reader, v value, e *entry) {
			e.tls.TakeUnlessOff(r, v, &resourcev1.BackendTls{}, backendTLSDecoder{r.fileReader}.decode)
		}},
	{name: "load_balancing", form: "section", about: "the load balancing policy",
		value: func(p *policies) syntax.Setting { return &p.balancing },
		read: func(r *reader, v value, e *entry) {
			e.balancing.TakeUnlessOff(r, v, nil, balancingDecoder{r.Reader}.decode)
		}},
	{name: "slow_start", form: "duration, 1s to 1h, or 0s", initial: "0s",
		about: "the time over which a new or recovered backend ramps up to its full weight; ignored with " + hashPolicyNames(),
		value: func(p *policies) syntax.Setting { return &p.slowStart },
		read: func(r *reader, v value, e *entry) {
			e.slowStart.TakeUnlessOff(r, v, nil, balancingDecoder{r.Reader}.slowStart)
		}},
	{name: "outlier_detection", form: "section",
		about: "ejects backends whose requests fail; by default after three consecutive requests without a response",
		value: func(p *policies) syntax.Setting { return &p.outliers },
		read: func(r *reader, v value, e *entry) {
			e.outliers.TakeUnlessOff(r, v, noOutlierDetection(), outlierDecoder{r.Reader}.decode)
		}},
	{name: "circuit_breaker", form: "section", about: "limits concurrent requests to the backends; the default is no limit",
		value: func(p *policies) syntax.Setting { return &p.breaker },
		read: func(r *reader, v value, e *entry) {
			e.breaker.TakeUnlessOff(r, v, nil, breakerDecoder{r.Reader}.decode)
		}},
	{name: "http2", form: "auto, true or false", initial: "auto",
		about: "whether to use HTTP/2 to the backends: `auto` for gRPC calls and, with `ssl`, if negotiated by ALPN; " +
			"`true` for all requests except WebSockets, using prior knowledge without TLS",
		value: func(p *policies) syntax.Setting { return &p.http2 },
		read:  func(r *reader, v value, e *entry) { e.http2.Take(v, backendDecoder{r.Reader}.http2) }},
	{name: "send_proxy_protocol", since: 3, form: "off, v1 or v2", initial: "off",
		about: "starts each backend connection with a PROXY protocol header that carries the client's address",
		value: func(p *policies) syntax.Setting { return &p.proxyProtocol },
		read: func(r *reader, v value, e *entry) {
			e.proxyProtocol.TakeUnlessOff(r, v, 0, backendDecoder{r.Reader}.proxyProtocol)
		}},
	{name: "grpc_web", form: "true or false", initial: "false",
		about: "translates gRPC-Web and Connect calls from browsers for gRPC backends",
		value: func(p *policies) syntax.Setting { return &p.grpcWeb },
		read:  func(r *reader, v value, e *entry) { e.grpcWeb.Take(v, r.Bool) }},
	{name: "buffering", form: "section",
		about: "buffers the whole request body before contacting a backend; by default the body is streamed",
		value: func(p *policies) syntax.Setting { return &p.buffering },
		read: func(r *reader, v value, e *entry) {
			e.buffering.TakeUnlessOff(r, v, nil, bufferingDecoder{r.Reader}.decode)
		}},
	{name: "mirror", form: "section, or list of sections",
		about: "sends copies of requests to additional backends and discards their responses",
		value: func(p *policies) syntax.Setting { return &p.mirror },
		read: func(r *reader, v value, e *entry) {
			e.mirror.TakeUnlessOff(r, v, nil, mirrorDecoder{r.fileReader}.decode)
		}},
	{name: "cors", form: "section", about: "the cross-origin resource sharing policy; by default CORS is left to the backends",
		value: func(p *policies) syntax.Setting { return &p.cors },
		read: func(r *reader, v value, e *entry) {
			e.cors.TakeUnlessOff(r, v, nil, corsDecoder{r.Reader}.decode)
		},
		withoutBackend: true},
	{name: "compression", form: "section, or true",
		about: "compresses response bodies according to `Accept-Encoding`; disabled by default",
		value: func(p *policies) syntax.Setting { return &p.compression },
		read: func(r *reader, v value, e *entry) {
			e.compression.TakeUnlessOff(r, v, nil, compressionDecoder{r.Reader}.decode)
		},
		withFiles: true},
	{name: "cache", since: 3, form: "section, or true", about: "caches responses in each node's memory; disabled by default",
		value: func(p *policies) syntax.Setting { return &p.cache },
		read: func(r *reader, v value, e *entry) {
			e.cache.TakeUnlessOff(r, v, nil, cacheDecoder{r.Reader}.decode)
		}},
	{name: "error_pages", form: "mapping of statuses to files",
		about: "custom pages for proxy errors, such as `{404: not-found.html, 5xx: error.html}`; `backend: " +
			"true` applies them to backend errors too; pages in `server.defaults` also apply to unmatched requests",
		value: func(p *policies) syntax.Setting { return &p.errorPages },
		read: func(r *reader, v value, e *entry) {
			e.errorPages.TakeUnlessOff(r, v, nil, errorPagesDecoder{r.fileReader}.decode)
		},
		withoutBackend: true},
	{name: "security_headers", form: "true or false", initial: "false",
		about:          "adds common security headers to responses that lack them: see [Responses](responses.md#security_headers)",
		value:          func(p *policies) syntax.Setting { return &p.securityHeaders },
		read:           func(r *reader, v value, e *entry) { e.securityHeaders.Take(v, r.Bool) },
		withoutBackend: true},
	{name: "fault", since: 3, form: "section", about: "injects delays or errors for testing; disabled by default",
		value: func(p *policies) syntax.Setting { return &p.fault },
		read: func(r *reader, v value, e *entry) {
			e.fault.TakeUnlessOff(r, v, nil, faultDecoder{r.Reader}.decode)
		},
		withoutBackend: true},
}

// appliesTo reports whether the option has an effect on a route with these policies.
func (o *routeOption) appliesTo(p *policies) bool {
	return o.withoutBackend || !p.redirect.IsSet() && !p.respond.IsSet() && (o.withFiles || !p.files.IsSet())
}

// maxBodyLimit is the upper bound of max_body_bytes, 1 TiB.
const maxBodyLimit = 1 << 40

// routeFields and poolFields are the options stored in a Route and in a Pool. accessFields restrict access.
var (
	routeFields  = optionsIn(model.RouteOptions)
	poolFields   = optionsIn(model.PoolOptions)
	accessFields = optionsIn(model.AccessOptions)
)

// restrictsAccess reports whether an access control option is enabled.
func (p *policies) restrictsAccess() bool {
	return slices.ContainsFunc(accessFields, func(f optionField) bool { return !f.value(p).IsEmpty() })
}

// optionField pairs an option with its resource field.
type optionField struct {
	*routeOption
	protoreflect.FieldDescriptor
}

func optionsIn(stored []model.Option) (out []optionField) {
	for i := range routeOptions {
		o := &routeOptions[i]
		if j := slices.IndexFunc(stored, func(s model.Option) bool { return s.Name == o.name }); j >= 0 {
			out = append(out, optionField{o, stored[j].Field})
		}
	}
	return out
}

// optionKeys returns the keys of either the per-route options or the options allowed in server.defaults.
func optionKeys(perRoute bool) (keys []key[*reader, entry]) {
	for _, o := range routeOptions {
		if o.perRoute == perRoute {
			read := func(r *reader, v value, e *entry) {
				e.ownPolicies()
				o.read(r, v, e)
			}
			keys = append(keys, key[*reader, entry]{
				Name: o.name, Since: o.since, Form: o.form, Default: o.initial, Doc: o.about, Read: read,
			})
		}
	}
	return keys
}

// join merges the options from an additional config entry for the same route into p, and reports conflicts.
func (p *policies) join(r *reader, other *policies) {
	for i := range routeOptions {
		o := &routeOptions[i]
		have, more := o.value(p), o.value(other)
		switch {
		case !o.emptyNeverConflicts || !more.IsSet():
			agree(r, have, more)
		case have.IsEmpty():
			have.Assign(more)
		case !more.IsEmpty():
			agree(r, have, more)
		}
	}
}

// agree copies an option from a later entry of the same route if the option is still unset, and reports an error
// if the two values differ.
func agree(r *reader, have, other syntax.Setting) {
	switch {
	case !other.IsSet():
	case !have.IsSet():
		have.Assign(other)
	case !have.Equal(other):
		r.Errorf(other, "differs from the value on line %d, in another entry of the same route: "+
			"use the same value in both, or remove one", have.Where().Line)
	}
}

// store writes the options that are set to a route or pool.
func (p *policies) store(resource protoreflect.Message, fields []optionField) {
	for _, f := range fields {
		o := f.value(p)
		if !o.IsSet() {
			continue
		}
		switch x := o.Any().(type) {
		case proto.Message:
			if !o.IsEmpty() {
				resource.Set(f.FieldDescriptor, protoreflect.ValueOfMessage(x.ProtoReflect()))
			}
		case mirrorList: // see addMirrors
		case protoreflect.Enum:
			resource.Set(f.FieldDescriptor, protoreflect.ValueOfEnum(x.Number()))
		default:
			resource.Set(f.FieldDescriptor, protoreflect.ValueOf(x))
		}
	}
}

// defaultsSection declares server.defaults, the options that routes inherit.
var defaultsSection = section[*reader, entry]{
	Form: "a mapping such as {preserve_host: true}",
	Keys: slices.Concat(optionKeys(false), asMisplaced(destinationKeys), asMisplaced(optionKeys(true)),
		asMisplaced(unsupportedKeys)),
}

func asMisplaced(keys []key[*reader, entry]) []key[*reader, entry] {
	out := slices.Clone(keys)
	for i := range out {
		out[i].Use, out[i].Note = syntax.Misplaced, "set it in each route that needs it"
	}
	return out
}

// defaults reads server.defaults. Its problems are reported once rather than per route.
func (r *reader) defaults(v value) (*entry, bool) {
	if r.RecordsShape(v, defaultsShape) {
		return nil, false
	}
	before := r.ErrorCount()
	e := newEntry(v.Where())
	if !defaultsSection.Read(r, v, e) {
		return nil, false
	}
	r.checkTemplates(e)
	r.checkHostEdit(e)
	if slices.Contains(e.cache.Value.GetIgnore(), resourcev1.CacheIgnore_CACHE_IGNORE_SET_COOKIE) {
		r.Errorf(e.cache.At, "ignore: [set_cookie] cannot be a default, because it could share personalized responses: "+
			"set it in each route that needs it")
	}
	return e, r.ErrorCount() == before
}

// defaultsShape returns the schema of server.defaults. It references the schemas of the route options, because
// copying them would double the size of the schema.
func defaultsShape() shape {
	options := make(map[string]shape)
	for _, k := range optionKeys(false) {
		options[k.Name] = optionShape(k.Name)
	}
	return shape{"type": []string{"object", "null"}, "additionalProperties": false, "properties": options}
}

// optionShape returns a reference to the schema of a route option.
func optionShape(name string) shape {
	return shape{"$ref": "#/properties/server/properties/reverse_proxy/items/properties/" + name}
}

// fromDefaults reports whether an option was inherited from server.defaults.
func fromDefaults(p place) bool {
	return p.Step != nil && p.Step.Parent != nil && p.Step.Parent.Key == "defaults"
}

// inherit copies the options that the route leaves unset from server.defaults. A route without a
// backend inherits only the options that apply to it.
func (g *routeGroup) inherit(r *reader, defaults *entry) {
	g.ownPolicies()
	g.requestVariables = g.requestVariables || defaults.requestVariables
	isRegex, ownHost, toBackend := g.first.match.Value == "regex", setsHost(g.requestHeaders.Value), !g.directResponse().IsSet()
	for i := range routeOptions {
		o := &routeOptions[i]
		if own := o.value(g.policies); !own.IsSet() && o.appliesTo(g.policies) {
			own.Assign(o.value(defaults.policies))
		}
	}
	if isRegex && fromDefaults(g.stripPath.At) { // a regex cannot be stripped from a path
		g.stripPath = option[bool]{}
	}
	if ownHost && fromDefaults(g.preserveHost.At) {
		g.preserveHost = option[bool]{}
	}
	if toBackend && g.preserveHost.Value && setsHost(g.requestHeaders.Value) {
		r.Errorf(g.preserveHost.At, "cannot be combined with Host in server.defaults.request_headers: "+
			"also set request_headers in this route, or remove this key")
	}
	if isRegex && (fromDefaults(g.requestHeaders.At) || fromDefaults(g.responseHeaders.At) || fromDefaults(g.rewrite.At)) {
		g.checkInherited(r, defaults.templates)
	}
}

// checkInherited rejects a regex whose group name collides with a variable in an inherited template.
func (g *routeGroup) checkInherited(r *reader, templates []syntax.TemplateUse) {
	groups := g.first.groups()
	for _, use := range templates {
		if use.Groups != nil {
			continue
		}
		if _, err := model.ParseTemplate(use.Text, groups); err != nil {
			r.Errorf(g.first.path.At, "%s, which server.defaults uses on line %d: %s", quote(use.Text), use.At.Line, err)
		}
	}
}
