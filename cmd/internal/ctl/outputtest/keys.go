// Package outputtest helps tests inspect JSON and YAML output.
package outputtest

import (
	"testing"

	"gopkg.in/yaml.v3"
)

// KeysOf returns all keys in the JSON data, in order.
func KeysOf(t *testing.T, data []byte) (keys []string) {
	t.Helper()
	var n yaml.Node
	if err := yaml.Unmarshal(data, &n); err != nil {
		t.Fatal(err)
	}
	var walk func(*yaml.Node)
	walk = func(n *yaml.Node) {
		for i, child := range n.Content {
			if n.Kind == yaml.MappingNode && i%2 == 0 {
				keys = append(keys, child.Value)
			}
			walk(child)
		}
	}
	walk(&n)
	return keys
}
