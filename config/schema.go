package config

import (
	"encoding/json"
	"maps"
	"time"
)

// Schema returns a JSON Schema for config files. It uses draft 7, which editors support widely. The schema
// catches structural errors: unknown keys, wrong types, out-of-range numbers and invalid enum values. [Parse]
// is stricter.
//
// The schema is recorded from the parser, so it contains every key that the parser reads.
func Schema() []byte {
	r := newReader(nil, time.Unix(0, 0))
	document := r.Schema(func(v value) { documentSection.Read(r, v, new(documentSettings)) })
	document = withVariables(document)
	document["$schema"] = "http://json-schema.org/draft-07/schema#"
	document["title"] = "PyServe cluster config"
	out, err := json.MarshalIndent(document, "", "  ")
	if err != nil {
		panic(err) // shapes contain only JSON types
	}
	return append(out, '\n')
}

// withVariables returns a copy of a schema whose patterns and enums also accept a string with a ${NAME}.
func withVariables(schema shape) shape {
	const variable = `\$\{[A-Z][A-Z0-9_]*\}`
	out := maps.Clone(schema)
	for key, value := range schema {
		switch value := value.(type) {
		case shape:
			if key != "propertyNames" {
				out[key] = withVariables(value)
			}
		case []shape:
			list := make([]shape, len(value))
			for i, inner := range value {
				list[i] = withVariables(inner)
			}
			out[key] = list
		case map[string]shape:
			properties := make(map[string]shape, len(value))
			for name, inner := range value {
				properties[name] = withVariables(inner)
			}
			out[key] = properties
		}
	}
	if pattern, ok := schema["pattern"].(string); ok {
		out["pattern"] = pattern + "|" + variable
	}
	if words, ok := schema["enum"]; ok {
		delete(out, "enum")
		out["anyOf"] = []shape{{"enum": words}, {"type": "string", "pattern": variable}}
	}
	return out
}
