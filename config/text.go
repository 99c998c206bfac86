package config

import (
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/yamltext"
)

// Text returns a document in UTF-8, as [Parse] reads it. It returns documents that Parse rejects unchanged.
func Text(document []byte) []byte {
	text, complete := yamltext.DecodeUTF16(document)
	if !complete {
		return document
	}
	return text
}

// parseText returns the YAML tree of a document, or the problems that prevent reading it.
func parseText(document []byte) (*yaml.Node, Problems) {
	root, found := yamltext.Parse(document)
	if found == nil {
		return root, nil
	}
	var r report
	for _, p := range found {
		r.add(false, p.Line, p.Column, func() (string, string) { return "", withoutSecrets(Text(document), p) })
	}
	return nil, r.problems()
}
