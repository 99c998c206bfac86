// Package yamltext reads the text of a YAML document as editors, chats and template engines leave it: in UTF-16, with smart
// quotes and invisible characters, with placeholders, or with merge conflicts. It returns the YAML tree, or problems that
// name the cause and what to write instead.
//
// It knows nothing of the keys in the document; package config does.
package yamltext

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"

	"gopkg.in/yaml.v3"
)

// MaxBytes is the size limit of a document.
const MaxBytes = 10 << 20

// Problem is something in a document that prevents reading it.
type Problem struct {
	// Line and Column count from 1. Column is 0 if it is not known.
	Line, Column int
	// Message names the cause and what to write instead.
	Message string
}

// Parse reads the YAML tree of a document. A document that cannot be read has no tree, only problems. Most syntax errors
// yield one problem, because the text after a broken line cannot be judged reliably. Characters and placeholders of other
// programs yield one problem each.
func Parse(document []byte) (*yaml.Node, []Problem) {
	text, p := Readable(document)
	if p != nil {
		return nil, []Problem{*p}
	}
	root, p, err := singleDocument(text)
	var repaired *repairer
	if bytes.Contains(text, []byte("{{")) && (root == nil || hasMappingAsKey(root)) {
		if repaired = repair(text); repaired.template {
			return nil, repaired.problems
		}
	}
	if err != nil {
		if repaired == nil {
			repaired = repair(text)
		}
		var found []Problem
		if root, p, found, err = repaired.parse(text, err); found != nil {
			return nil, found
		}
	}
	if err != nil {
		if p = cmp.Or(fenceProblem(text), conflictProblem(text)); p == nil {
			p = syntaxProblem(text, err)
		}
	}
	if p != nil {
		return nil, []Problem{*p}
	}
	return root, nil
}

// hasMappingAsKey reports whether a tree has what YAML makes of an unquoted {{placeholder}}.
func hasMappingAsKey(node *yaml.Node) bool {
	for i, child := range node.Content {
		if node.Kind == yaml.MappingNode && i%2 == 0 && child.Kind == yaml.MappingNode || hasMappingAsKey(child) {
			return true
		}
	}
	return false
}

// parse reads the repaired text, after the text itself failed with err. If the repaired text parses further, the replaced
// characters caused the error, and their problems are returned. Otherwise it returns err unchanged.
func (r *repairer) parse(text []byte, err error) (*yaml.Node, *Problem, []Problem, error) {
	if r.out.Len() == len(text) && bytes.Equal(r.out.Bytes(), text) {
		return nil, nil, nil, err
	}
	root, p, still := singleDocument(r.out.Bytes())
	further := still == nil || linesRead(r.out.Bytes()) > linesRead(text)
	switch {
	case further && len(r.problems) > 0:
		return nil, nil, r.problems, nil
	case further:
		return root, p, nil, still
	}
	return nil, nil, nil, err
}

// singleDocument returns the only YAML document in text that has content. It ignores empty documents, such as the one
// that a final "---" begins.
func singleDocument(text []byte) (*yaml.Node, *Problem, error) {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	var only *yaml.Node
	for {
		root, err := decodeYAML(decoder)
		switch {
		case errors.Is(err, io.EOF) && only == nil:
			return nil, &Problem{Line: 1, Message: "the document is empty: write a server section"}, nil
		case errors.Is(err, io.EOF):
			return only, nil, nil
		case err != nil:
			return nil, nil, err
		case only == nil || isNull(only):
			only = root.Content[0]
		case !isNull(root.Content[0]):
			return nil, &Problem{Line: root.Line, Column: root.Column,
				Message: `a second YAML document begins here: write one document, without "---" between its parts`}, nil
		}
	}
}

// decodeYAML returns the next YAML document of a stream, or io.EOF. yaml.v3 panics on some malformed input; those
// panics are returned as errors.
func decodeYAML(decoder *yaml.Decoder) (root *yaml.Node, err error) {
	defer func() {
		if fault := recover(); fault != nil {
			root, err = nil, fmt.Errorf("yaml: %v", fault)
		}
	}()
	root = new(yaml.Node)
	if err := decoder.Decode(root); err != nil {
		return nil, err
	}
	if len(root.Content) == 0 {
		return nil, io.EOF
	}
	return root, nil
}

func isNull(node *yaml.Node) bool { return node.Kind == yaml.ScalarNode && node.Tag == "!!null" }
