package convert

import "gopkg.in/yaml.v3"

// The functions of this file serve only the readers that do not use package model yet. Delete it with them.

func networks(all []string) (out []string, ok bool) {
	for _, text := range all {
		one, err := network(text)
		if err != nil {
			return nil, false
		}
		out = append(out, one)
	}
	return out, len(out) > 0
}

func target(node *yaml.Node) *yaml.Node {
	if node != nil && node.Kind == yaml.AliasNode {
		return node.Alias
	}
	return node
}
