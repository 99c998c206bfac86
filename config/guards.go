package config

import (
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax"
)

// guards says which access restrictions a route has.
type guards struct{ auth, ip bool }

// guardsOf returns the restrictions of a route, or of server.defaults. Its own keys replace the inherited ones.
func (r *reader) guardsOf(options value, inherited guards) guards {
	if options.Node.Kind != yaml.MappingNode {
		return inherited
	}
	for name, node := range syntax.Pairs(options.Node) {
		switch {
		case syntax.IsNull(node):
		case name.Value == "auth":
			inherited.auth = r.legacy.IsActive(options.Child(name.Value, node))
		case name.Value == "ip":
			inherited.ip = r.legacy.IsActive(options.Child(name.Value, node))
		}
	}
	return inherited
}

func (r *reader) guardsOfDefaults(server value) guards {
	if server.Node.Kind != yaml.MappingNode {
		return guards{}
	}
	for name, node := range syntax.Pairs(server.Node) {
		if name.Value == "defaults" {
			return r.guardsOf(server.Child(name.Value, node), guards{})
		}
	}
	return guards{}
}
