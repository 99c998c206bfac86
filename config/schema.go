package config

import (
	"encoding/json"
	"time"
)

// Schema returns a JSON Schema for documents. It is draft 7, which all editors support. The schema rejects structural
// errors: unknown keys, wrong types, numbers out of range and unknown words. [Parse] also rejects other documents.
//
// The schema is recorded from the parser, so it contains every key that the parser reads.
func Schema() []byte {
	r := newReader(nil, time.Unix(0, 0))
	document := r.Schema(func(v value) { documentSection.Read(r, v, new(documentSettings)) })
	document["$schema"] = "http://json-schema.org/draft-07/schema#"
	document["title"] = "The config file of a PyServe cluster"
	out, err := json.MarshalIndent(document, "", "  ")
	if err != nil {
		panic(err) // shapes have only types that JSON supports
	}
	return append(out, '\n')
}
