package syntax

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"gopkg.in/yaml.v3"
)

// Shape is a JSON Schema fragment.
type Shape map[string]any

var (
	TextShape = Shape{"type": []string{"string", "number"}}
	// Editors read YAML 1.2, where yes, no, on and off are strings.
	BooleanShape = Shape{"type": []string{"boolean", "string"}, "pattern": "^([Yy]es|YES|[Nn]o|NO|[Oo]n|ON|[Oo]ff|OFF)$"}
)

func NumberShape(least, most uint64) Shape {
	return Shape{"type": []string{"integer", "string"}, "minimum": least, "maximum": most, "pattern": "^(0|[1-9][0-9]*)$"}
}

// durationShape returns the JSON Schema of a duration whose minimum is least. A 0 without a unit is valid if
// least is 0.
func durationShape(least time.Duration) Shape {
	s := Shape{"type": "string", "pattern": `^(0|\+?(` + timeNumber + ` *` + timeUnit + ` *)+)$`}
	if least == 0 {
		s["type"], s["minimum"], s["maximum"] = []string{"string", "integer"}, 0, 0
	}
	return s
}

// schemaRecorder collects the shapes that value readers accept.
type schemaRecorder struct {
	accepted map[*yaml.Node]*acceptedShapes // keyed by node of the current probe
	sections map[any]Shape                  // keyed by section
}

// acceptedShapes holds the shapes accepted for one value.
type acceptedShapes struct {
	shapes []Shape
	// values and items hold the shapes of a free-form mapping's values and of a list's items.
	values, items *acceptedShapes
}

// acceptedShape calls read with sample values of each YAML type, and returns a schema for all values that read
// accepts.
func acceptedShape(r *Reader, read func(v Value)) Shape {
	outer := r.schema.accepted
	defer func() { r.schema.accepted = outer }()
	s := new(acceptedShapes)
	for _, node := range probes(3) {
		r.schema.accepted = make(map[*yaml.Node]*acceptedShapes)
		s.record(r, node)
		read(Value{Node: node, Step: &step{index: noIndex}})
	}
	return s.shape()
}

// probes returns sample YAML nodes: a string, a number, a boolean, and mappings and lists of these values,
// nested up to depth levels.
func probes(depth int) []*yaml.Node {
	scalar := func(tag, text string) *yaml.Node {
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: tag, Value: text, Line: 1}
	}
	all := []*yaml.Node{scalar(StringTag, "x"), scalar(IntegerTag, "1"), scalar(BoolTag, "true")}
	if depth == 0 {
		return all
	}
	for _, inner := range probes(depth - 1) {
		all = append(all,
			&yaml.Node{Kind: yaml.SequenceNode, Tag: sequenceTag, Content: []*yaml.Node{inner}, Line: 1},
			&yaml.Node{Kind: yaml.MappingNode, Tag: mappingTag, Content: []*yaml.Node{scalar(StringTag, "x"), inner}, Line: 1})
	}
	return all
}

// record associates a sample node with s, and recursively associates the node's children with s.items or
// s.values.
func (s *acceptedShapes) record(r *Reader, node *yaml.Node) {
	r.schema.accepted[node] = s
	switch node.Kind {
	case yaml.SequenceNode:
		if s.items == nil {
			s.items = new(acceptedShapes)
		}
		s.items.record(r, node.Content[0])
	case yaml.MappingNode:
		if s.values == nil {
			s.values = new(acceptedShapes)
		}
		s.values.record(r, node.Content[1])
	}
}

// RecordsShape reports whether a schema is being generated. If so, it records the accepted shape for v, and
// the caller must not read v.
func (r *Reader) RecordsShape(v Value, accepted func() Shape) bool {
	if r.schema == nil {
		return false
	}
	if s := r.schema.accepted[v.Node]; s != nil {
		s.add(accepted())
	}
	return true
}

func (s *acceptedShapes) add(one Shape) {
	same := func(other Shape) bool { return reflect.DeepEqual(one, other) }
	if !slices.ContainsFunc(s.shapes, same) {
		s.shapes = append(s.shapes, one)
	}
}

func (s *acceptedShapes) empty() bool {
	return s == nil || len(s.shapes) == 0 && s.values.empty() && s.items.empty()
}

// shape merges the recorded shapes. Null counts as an empty mapping or list.
func (s *acceptedShapes) shape() Shape {
	all := slices.Clone(s.shapes)
	if !s.items.empty() {
		all = append(all, Shape{"type": []string{"array", "null"}, "items": s.items.shape()})
	}
	if !s.values.empty() {
		all = append(all, Shape{"type": []string{"object", "null"}, "additionalProperties": s.values.shape()})
	}
	switch len(all) {
	case 0:
		return Shape{}
	case 1:
		return all[0]
	}
	return Shape{"anyOf": all}
}

// Shape returns the section's shape, with each key's description.
func (s *Section[D, T]) Shape(d D) Shape {
	r := d.base()
	if done, ok := r.schema.sections[s]; ok {
		return done
	}
	properties := make(map[string]Shape)
	for i := range s.Keys {
		switch k := &s.Keys[i]; k.Use {
		case Supported:
			properties[k.Name] = k.shape(d)
		case Unused:
			properties[k.Name] = Shape{"deprecationMessage": k.Note}
		}
	}
	done := Shape{"type": []string{"object", "null"}, "additionalProperties": false, "properties": properties}
	if s.AnchorPrefix != "" {
		done["patternProperties"] = Shape{"^" + s.AnchorPrefix: Shape{}}
	}
	r.schema.sections[s] = done
	return done
}

func (k *Key[D, T]) shape(d D) Shape {
	out := acceptedShape(d.base(), func(v Value) { k.Read(d, v, new(T)) })
	described := Shape{"description": k.Doc + " (" + k.Form + ")"}
	switch {
	case k.Doc == "":
		described["description"] = k.Form
	case k.Form == "section":
		described["description"] = k.Doc
	}
	if initial := any(nil); k.Default != "" && yaml.Unmarshal([]byte(k.Default), &initial) == nil {
		_, isText := initial.(string) // a number's default may name another key
		if !isText || out["minimum"] == nil {
			described["default"] = initial
		}
	}
	maps.Copy(described, out)
	return described
}

// Recording reports whether [Reader.Schema] is running.
func (r *Reader) Recording() bool { return r.schema != nil }

// Schema returns the JSON Schema for all values that read accepts. It calls read with sample values of each YAML
// type, and the Reader methods record the shapes they accept instead of decoding.
func (r *Reader) Schema(read func(Value)) Shape {
	r.aliased = true // probes are read more than once
	r.schema = &schemaRecorder{sections: make(map[any]Shape)}
	return acceptedShape(r, read)
}
