package config

import (
	"slices"

	"github.com/pyserve/pyserve/config/model"
)

// defaultsSection declares server.defaults, which has the options that routes can share.
var defaultsSection = section[entry]{
	form: "a mapping such as {preserve_host: true}",
	keys: slices.Concat(optionKeys(false), ofOneRoute(destinationKeys), ofOneRoute(optionKeys(true)), ofOneRoute(formerKeys)),
}

func ofOneRoute(keys []key[entry]) []key[entry] {
	out := slices.Clone(keys)
	for i := range out {
		out[i].use, out[i].note = misplaced, "write it in the routes that it is for"
	}
	return out
}

// defaults reads server.defaults and reports its problems once, not for each route.
func (r *reader) defaults(v value) (*entry, bool) {
	if r.recordsShape(v, defaultsShape) {
		return nil, false
	}
	before := r.errorCount()
	e := newEntry(v.where())
	if !defaultsSection.read(r, v, e) {
		return nil, false
	}
	r.checkTemplates(e)
	r.checkHostEdit(e)
	return e, r.errorCount() == before
}

// defaultsShape refers to the options of a route, because copies would double the schema.
func defaultsShape() shape {
	options := make(map[string]shape)
	for _, k := range optionKeys(false) {
		options[k.name] = shape{"$ref": "#/properties/server/properties/reverse_proxy/items/properties/" + k.name}
	}
	return shape{"type": []string{"object", "null"}, "additionalProperties": false, "properties": options}
}

// isDefault reports whether an option comes from server.defaults.
func (p place) isDefault() bool {
	return p.step != nil && p.step.parent != nil && p.step.parent.key == "defaults"
}

// inherit takes over the options of server.defaults that the route does not set itself. A route that redirects or responds
// takes over those that apply without a backend.
func (g *routeGroup) inherit(r *reader, defaults *entry) {
	g.ownPolicies()
	isRegex, ownHost, toBackend := g.first.match.value == "regex", setsHost(g.requestHeaders.value), !g.directResponse().isSet()
	for i := range routeOptions {
		o := &routeOptions[i]
		if own := o.value(g.policies); !own.isSet() && (toBackend || o.withoutBackend) {
			own.assign(o.value(defaults.policies))
		}
	}
	if isRegex && g.stripPath.at.isDefault() { // an expression cannot be stripped from a path
		g.stripPath = option[bool]{}
	}
	if ownHost && g.preserveHost.at.isDefault() {
		g.preserveHost = option[bool]{}
	}
	if toBackend && g.preserveHost.value && setsHost(g.requestHeaders.value) {
		r.errorf(g.preserveHost.at, "cannot be combined with Host in request_headers of server.defaults: write request_headers here too, or delete this key")
	}
	if isRegex && (g.requestHeaders.at.isDefault() || g.responseHeaders.at.isDefault() || g.rewrite.at.isDefault()) {
		g.checkInherited(r, defaults.templates)
	}
}

// checkInherited rejects an expression whose group has the name of a variable in inherited headers.
func (g *routeGroup) checkInherited(r *reader, templates []templateUse) {
	groups := g.first.groups()
	for _, use := range templates {
		if use.groups != nil {
			continue
		}
		if _, err := model.ParseTemplate(use.text, groups); err != nil {
			r.errorf(g.first.path.at, "%s, which server.defaults uses on line %d: %s", quote(use.text), use.at.line, err)
		}
	}
}
