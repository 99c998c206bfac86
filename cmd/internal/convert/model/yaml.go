package model

import (
	"bytes"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode"

	"gopkg.in/yaml.v3"
)

const (
	// maxFlowWidth is the maximum width of a value written on one line.
	maxFlowWidth = 105
	// minAnchorWidth is the minimum width at which a repeated value is written as a YAML anchor and aliases.
	minAnchorWidth = 40
)

// moveToDefaults moves options common to all routes to server.defaults.
func (s *server) moveToDefaults() {
	s.Defaults = Map{}
	keys := Map{}
	for _, r := range s.Routes {
		maps.Copy(keys, r.Options)
	}
	for key, value := range keys {
		users, agree := 0, true
		for _, r := range s.Routes {
			own, has := r.Options[key]
			forwards := r.Redirect == nil && r.Respond == nil && (r.Files == nil || slices.Contains(withFiles, key))
			if has {
				users++
			}
			if has || forwards && key != "strip_path" || slices.Contains(withoutBackend, key) {
				agree = agree && reflect.DeepEqual(own, value)
			}
		}
		shared := agree && users > 1 && key != "rewrite"
		for _, r := range s.Routes {
			if key == "strip_path" && r.Options[key] == true || shared {
				delete(r.Options, key)
			}
		}
		if shared && (key != "strip_path" || value == false) {
			s.Defaults[key] = value
		}
	}
}

// encode returns the YAML file. comments holds the comment lines above each route.
func (d *document) encode(head []string, comments [][]string) ([]byte, error) {
	// Each ip section is encoded once, because hundreds of routes can inherit a long block list.
	lists, encoded := make([]*yaml.Node, len(d.Server.Routes)), map[*ipSection]*yaml.Node{}
	for i, r := range d.Server.Routes {
		ip, ok := r.Options["ip"].(*ipSection)
		if !ok {
			continue
		}
		if encoded[ip] == nil {
			encoded[ip] = new(yaml.Node)
			if err := encoded[ip].Encode(ip); err != nil {
				return nil, err
			}
		}
		lists[i], r.Options["ip"] = encoded[ip], nil
	}
	var root yaml.Node
	if err := root.Encode(d); err != nil {
		return nil, err
	}
	server := root.Content[1]
	routes := server.Content[len(server.Content)-1].Content
	for i, r := range routes {
		for k := 0; k < len(r.Content); k += 2 {
			if r.Content[k].Value == "ip" {
				r.Content[k+1] = lists[i]
			}
		}
	}
	if shared := anchorRepeats(routes); shared.Content != nil {
		root.Content = slices.Insert(root.Content, 0, scalar("x-shared"), shared)
	}
	for _, section := range root.Content {
		for _, value := range section.Content {
			fold(value, maxFlowWidth)
		}
	}
	for i, r := range routes {
		r.HeadComment = comment(comments[i])
	}
	out := bytes.NewBufferString(comment(head) + "\n")
	encoder := yaml.NewEncoder(out)
	encoder.SetIndent(2)
	err := encoder.Encode(&root)
	return out.Bytes(), err
}

func scalar(text string) *yaml.Node { return &yaml.Node{Kind: yaml.ScalarNode, Value: text} }

// anchorRepeats replaces long values shared by several routes with aliases, and returns a mapping of the
// anchors.
func anchorRepeats(routes []*yaml.Node) *yaml.Node {
	shared := &yaml.Node{Kind: yaml.MappingNode}
	first, counts, texts := map[string]**yaml.Node{}, map[string]int{}, map[*yaml.Node]string{}
	for _, r := range routes {
		for i := 1; i < len(r.Content); i += 2 {
			if texts[r.Content[i]] == "" { // routes can share a node
				texts[r.Content[i]] = fingerprint(r.Content[i])
			}
			key, text := r.Content[i-1].Value, texts[r.Content[i]]
			if r.Content[i].Kind == yaml.ScalarNode || len(text) < minAnchorWidth {
				continue
			}
			slot, repeated := first[key+text]
			if !repeated {
				first[key+text] = &r.Content[i]
				continue
			}
			if value := *slot; value.Kind != yaml.AliasNode {
				counts[key]++
				value.Anchor = fmt.Sprintf("%s_%d", key, counts[key])
				shared.Content = append(shared.Content, scalar(value.Anchor), value)
				*slot = &yaml.Node{Kind: yaml.AliasNode, Value: value.Anchor, Alias: value}
			}
			r.Content[i] = *slot
		}
	}
	return shared
}

func fingerprint(node *yaml.Node) string {
	if node.Kind == yaml.ScalarNode {
		return fmt.Sprintf("%q", node.Value)
	}
	parts := make([]string, len(node.Content))
	for i, child := range node.Content {
		parts[i] = fingerprint(child)
	}
	return "[" + strings.Join(parts, "") + "]"
}

// fold switches mappings and sequences that are at most limit columns wide to single-line flow style. It returns
// the width of node in flow style.
func fold(node *yaml.Node, limit int) int {
	if node.Kind == yaml.ScalarNode || node.Kind == yaml.AliasNode {
		if strings.ContainsFunc(node.Value, unicode.IsControl) {
			node.Style = yaml.DoubleQuotedStyle
		}
		return len(node.Value) + 2
	}
	width := 0
	for _, child := range node.Content {
		width += fold(child, limit)
		if node.Kind == yaml.SequenceNode && child.Kind == yaml.MappingNode {
			width += maxFlowWidth // put each route and backend on a separate line
		}
	}
	if width <= limit {
		node.Style = yaml.FlowStyle
	}
	return width + 2
}

// oneLine returns a value in flow style.
func oneLine(value any) string {
	var node yaml.Node
	if err := node.Encode(value); err != nil {
		return err.Error()
	}
	fold(&node, 1<<30)
	text, _ := yaml.Marshal(&node) // cannot fail: it was just encoded
	return strings.TrimSpace(string(text))
}

// comment returns the lines as a YAML comment, sanitized so that source text cannot break out of it.
func comment(lines []string) string {
	var out []string
	for _, line := range lines {
		out = append(out, "# "+strings.Map(func(c rune) rune {
			if !unicode.IsPrint(c) || c == unicode.ReplacementChar {
				return ' '
			}
			return c
		}, line))
	}
	return strings.Join(out, "\n")
}
