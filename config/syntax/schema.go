package syntax

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"gopkg.in/yaml.v3"
)

// Shape is a JSON Schema, or a part of one.
type Shape map[string]any

var (
	TextShape = Shape{"type": []string{"string", "number"}}
	// Editors read YAML 1.2, where the other booleans of YAML 1.1 are text.
	BooleanShape = Shape{"type": []string{"boolean", "string"}, "pattern": "^([Yy]es|YES|[Nn]o|NO|[Oo]n|ON|[Oo]ff|OFF)$"}
)

func NumberShape(least, most uint64) Shape {
	return Shape{"type": []string{"integer", "string"}, "minimum": least, "maximum": most, "pattern": "^(0|[1-9][0-9]*)$"}
}

// durationShape returns the shape of a time with its unit. 0 is valid without a unit if least is 0.
func durationShape(least time.Duration) Shape {
	s := Shape{"type": "string", "pattern": `^(0|\+?(` + timeNumber + ` *` + timeUnit + ` *)+)$`}
	if least == 0 {
		s["type"], s["minimum"], s["maximum"] = []string{"string", "integer"}, 0, 0
	}
	return s
}

// schemaRecorder collects the shapes that the functions of a reader accept.
type schemaRecorder struct {
	accepted map[*yaml.Node]*acceptedShapes // by the nodes of the current probe
	sections map[any]Shape                  // finished sections, by their declaration
}

// acceptedShapes are the shapes that the parser accepts for one value.
type acceptedShapes struct {
	shapes []Shape
	// values and items are the shapes accepted for the values of a mapping without a section, and for the items of a
	// list.
	values, items *acceptedShapes
}

// acceptedShape calls read with probes of each type, and returns a shape for all values that it accepts.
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

// probes returns a string, a number and a boolean, and mappings and lists of them, nested up to depth.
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

// record collects the shapes that are accepted for a node and its children.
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

// RecordsShape reports whether a schema is being generated. It then records the shape that the caller accepts for v,
// and the caller returns without reading v.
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

// shape returns one shape for all recorded ones. Null is also accepted, as an empty mapping or list.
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

// Shape returns the shape of a section, in which each key has its description from the reference.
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
		_, isText := initial.(string) // the default of a number may be the name of another key
		if !isText || out["minimum"] == nil {
			described["default"] = initial
		}
	}
	maps.Copy(described, out)
	return described
}

// Recording reports whether [Reader.Schema] is running.
func (r *Reader) Recording() bool { return r.schema != nil }

// Schema returns the shape of all values that read accepts. It calls read with probes of each type, and the value
// readers record the shapes they accept instead of reading.
func (r *Reader) Schema(read func(Value)) Shape {
	r.aliased = true // probes are read more than once
	r.schema = &schemaRecorder{sections: make(map[any]Shape)}
	return acceptedShape(r, read)
}
