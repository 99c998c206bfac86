package config

import (
	"encoding/json"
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
	document["$schema"] = "http://json-schema.org/draft-07/schema#"
	document["title"] = "The config file of a PyServe cluster"
	out, err := json.MarshalIndent(document, "", "  ")
	if err != nil {
		panic(err) // shapes contain only JSON types
	}
	return append(out, '\n')
}
