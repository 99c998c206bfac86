package config

import (
	"slices"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
)

// defaultsSection declares server.defaults, which has the options that routes can share.
var defaultsSection = section[*reader, entry]{
	Form: "a mapping such as {preserve_host: true}",
	Keys: slices.Concat(optionKeys(false), ofOneRoute(destinationKeys), ofOneRoute(optionKeys(true)), ofOneRoute(formerKeys)),
}

func ofOneRoute(keys []key[*reader, entry]) []key[*reader, entry] {
	out := slices.Clone(keys)
	for i := range out {
		out[i].Use, out[i].Note = syntax.Misplaced, "write it in the routes that it is for"
	}
	return out
}

// defaults reads server.defaults and reports its problems once, not for each route.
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
	return e, r.ErrorCount() == before
}

// defaultsShape refers to the options of a route, because copies would double the schema.
func defaultsShape() shape {
	options := make(map[string]shape)
	for _, k := range optionKeys(false) {
		options[k.Name] = shape{"$ref": "#/properties/server/properties/reverse_proxy/items/properties/" + k.Name}
	}
	return shape{"type": []string{"object", "null"}, "additionalProperties": false, "properties": options}
}

// fromDefaults reports whether an option comes from server.defaults.
func fromDefaults(p place) bool {
	return p.Step != nil && p.Step.Parent != nil && p.Step.Parent.Key == "defaults"
}

// inherit takes over the options of server.defaults that the route does not set itself. A route that redirects or responds
// takes over those that apply without a backend.
func (g *routeGroup) inherit(r *reader, defaults *entry) {
	g.ownPolicies()
	isRegex, ownHost, toBackend := g.first.match.Value == "regex", setsHost(g.requestHeaders.Value), !g.directResponse().IsSet()
	for i := range routeOptions {
		o := &routeOptions[i]
		if own := o.value(g.policies); !own.IsSet() && (toBackend || o.withoutBackend) {
			own.Assign(o.value(defaults.policies))
		}
	}
	if isRegex && fromDefaults(g.stripPath.At) { // an expression cannot be stripped from a path
		g.stripPath = option[bool]{}
	}
	if ownHost && fromDefaults(g.preserveHost.At) {
		g.preserveHost = option[bool]{}
	}
	if toBackend && g.preserveHost.Value && setsHost(g.requestHeaders.Value) {
		r.Errorf(g.preserveHost.At, "cannot be combined with Host in request_headers of server.defaults: write request_headers here too, or delete this key")
	}
	if isRegex && (fromDefaults(g.requestHeaders.At) || fromDefaults(g.responseHeaders.At) || fromDefaults(g.rewrite.At)) {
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
			r.Errorf(g.first.path.At, "%s, which server.defaults uses on line %d: %s", quote(use.text), use.at.Line, err)
		}
	}
}
