// Package yamltext parses YAML text and diagnoses corruption introduced by editors, chat tools and template
// engines: UTF-16, smart quotes, invisible characters, placeholders and merge conflicts. It is independent of
// the config's keys.
package yamltext

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"

	"gopkg.in/yaml.v3"
)

// MaxBytes limits the size of a config.
const MaxBytes = 10 << 20

// Problem is an encoding or syntax error.
type Problem struct {
	// Line and Column start at 1. Column is 0 if unknown.
	Line, Column int
	// Message states the cause and the fix.
	Message string
}

// Parse returns either a YAML tree or problems. A syntax error yields one problem, because the text after it
// is unreliable. Each stray character or placeholder yields a separate problem.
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

// hasMappingAsKey detects an unquoted {{placeholder}}, which YAML parses as a mapping key.
func hasMappingAsKey(node *yaml.Node) bool {
	for i, child := range node.Content {
		if node.Kind == yaml.MappingNode && i%2 == 0 && child.Kind == yaml.MappingNode || hasMappingAsKey(child) {
			return true
		}
	}
	return false
}

// parse parses the repaired text after the original text failed with err. If the repairs let the parser advance
// further, parse returns the problems that were repaired, as they caused the failure. Otherwise it returns err.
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

// singleDocument returns the only non-empty YAML document in text. A trailing "---" starts an empty one.
func singleDocument(text []byte) (*yaml.Node, *Problem, error) {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	var only *yaml.Node
	for {
		root, err := decodeYAML(decoder)
		switch {
		case errors.Is(err, io.EOF) && only == nil:
			return nil, &Problem{Line: 1, Message: "empty config: add a server section"}, nil
		case errors.Is(err, io.EOF):
			return only, nil, nil
		case err != nil:
			return nil, nil, err
		case only == nil || isNull(only):
			only = root.Content[0]
		case !isNull(root.Content[0]):
			return nil, &Problem{Line: root.Line, Column: root.Column,
				Message: `multiple YAML documents: use a single document, without "---" separators`}, nil
		}
	}
}

// decodeYAML returns a stream's next document or io.EOF. It converts yaml.v3's panics on malformed input to
// errors.
func decodeYAML(decoder *yaml.Decoder) (root *yaml.Node, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			root, err = nil, fmt.Errorf("yaml: %v", cause)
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
