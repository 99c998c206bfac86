package config

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pyserve/pyserve/config/model"
)

// maxRouteNameBytes limits route names, in bytes, because they appear in metric labels and in every log line.
const maxRouteNameBytes = 128

// key returns the [model.RouteKey] of the entry's route.
func (e *entry) key() string {
	return model.RuleText(e.hosts.Value, e.pathMatch(), e.path.Or("/"),
		model.WithListeners(e.conditions().String(), e.listeners.Value))
}

// rule returns the entry's route key without the listeners and hosts.
func (e *entry) rule() string {
	return model.RuleText(nil, e.pathMatch(), e.path.Or("/"), e.conditions().String())
}

// name returns the configured route name, or else a name generated from the route key, with condition values
// replaced by hashes.
func (e *entry) name(key string) string {
	if e.label.IsSet() {
		return e.label.Value
	}
	name := key
	if shown := e.conditions().Redacted(); shown != nil {
		name = model.RuleText(e.hosts.Value, e.pathMatch(), e.path.Or("/"),
			model.WithListeners(strings.Join(shown, " "), e.listeners.Value))
	}
	if len(name) <= maxRouteNameBytes {
		return name
	}
	const hash = len(" #12345678")
	end := maxRouteNameBytes - hash
	for !utf8.RuneStart(name[end]) {
		end--
	}
	return name[:end] + " " + model.ShortHash(key)
}

// routeName decodes and validates a route name. An empty name is allowed and results in a generated name. The
// suffix "]" is reserved for generated names.
func (r matchDecoder) routeName(v value) (string, bool) {
	name, ok := r.Text(v, "a name such as shop")
	switch {
	case !ok, name == "":
	case len(name) > maxRouteNameBytes:
		r.Errorf(v, "name too long: %d bytes (limit %d)", len(name), maxRouteNameBytes)
	case strings.TrimSpace(name) != name || strings.ContainsFunc(name, func(c rune) bool { return !unicode.IsPrint(c) }):
		r.Errorf(v, "%s is not a valid name: expected a name such as shop", quote(name))
	case strings.HasSuffix(name, "]"):
		r.Errorf(v, `%s ends with "]", which is reserved for generated names: use a different name`, quote(name))
	case name == model.NoRoute:
		r.Errorf(v, `"none" is reserved for unmatched requests: use a different name`)
	default:
		return name, true
	}
	return "", false
}
