package config

import (
	"bytes"
	"errors"
	"strconv"

	"gopkg.in/yaml.v3"
)

// withoutSources ignores the locations in source files, as 0.1.0 did.
const withoutSources Tolerance = 1 << 6

// sourceFile is a YAML file that an extension names in its source key.
type sourceFile struct {
	name string
	at   place // where the document names the file
}

const (
	// sourceLines is more than the number of lines of any document. Line n of source file i, which counts from 1, has
	// the number i*sourceLines + n.
	sourceLines = 1 << 24
	// maxSources keeps these line numbers within the int32 of a place.
	maxSources = 100
)

// sourceSection declares the content of a source file.
var sourceSection = section[extensionSettings]{
	form: "the type and config of an extension",
	keys: []key[extensionSettings]{
		{name: "type", read: func(r *reader, v value, e *extensionSettings) {
			take(&e.kind, v, func(v value) (string, bool) { return r.text(v, "routing") })
		}},
		{name: "config", read: func(r *reader, v value, e *extensionSettings) { e.config = option[value]{v, v.where()} }},
		{name: "source", use: misplaced, note: "a source file cannot name another one: write the content of that file here"},
		{name: "regex_locations", use: misplaced, note: "write it below config"},
		{name: "extensions", use: misplaced, note: wholeDocument},
		{name: "server", use: misplaced, note: wholeDocument},
	},
}

const wholeDocument = "a source file contains only the type and config of its extension"

// sourced returns the configuration of an extension, from the document or from its source file.
func (r *reader) sourced(e *extensionSettings) option[value] {
	switch {
	case !e.source.isSet():
		return e.config
	case e.config.isSet():
		report := r.refusef // the file may restrict access
		if e.kind.value == "routing" {
			report = r.warnf
		}
		report(e.config.at, "is used instead of source, but PyServe reads only the file: delete one of them")
		return e.config
	case e.kind.value == "routing" && r.tolerates(withoutSources):
		r.warnf(e.source.at, "%s is not used, because its locations conflict with this document: run pyservectl validate for details", quote(e.source.value))
		return option[value]{}
	}
	root := r.sourceTree(e.source)
	if root == nil {
		return option[value]{}
	}
	var inner extensionSettings
	if top := (value{node: target(root)}); sourceSection.read(r, top, &inner) && !inner.kind.isSet() {
		r.warnf(top, "has no type: write type: %s", e.kind.value)
	}
	return inner.config
}

// sourceTree reads a source file. It returns nil if there is nothing to read, and reports why.
func (r *reader) sourceTree(file option[string]) *yaml.Node {
	data, err := r.files.get(file.value)
	if errors.Is(err, ErrStored) && data == nil {
		return nil // the caller only wants the names of the files
	}
	if err != nil && !errors.Is(err, ErrStored) {
		r.refusef(file.at, "%s", unreadable(file.value, err))
		return nil
	}
	if len(r.sources) == maxSources {
		r.refusef(file.at, "the document has more than %d source files: write the content of this one here", maxSources)
		return nil
	}
	r.sources = append(r.sources, sourceFile{file.value, file.at})
	before := len(r.sources) * sourceLines
	root, problems := parseText(data)
	foreign := problems != nil && withoutContent(data, problems)[0] == notOurs || problems == nil && !hasKeyOf(&sourceSection, target(root))
	switch {
	case len(bytes.TrimSpace(data)) == 0:
		r.refusef(file.at, "%s is empty: write type and config in it", quote(file.value))
		return nil
	case foreign: // may be a key file, so the message does not quote it
		r.refusef(file.at, "%s does not contain an extension: write type and config in it", quote(file.value))
		return nil
	case problems != nil:
		for _, p := range problems {
			r.add(r.tolerates(AcceptedBefore), before+p.Line, p.Column, func() (string, string) { return p.Path, p.Message })
		}
		return nil
	}
	countFrom(root, before)
	aliased := r.aliased
	ok := checkTree(r, root)
	if r.aliased = r.aliased || aliased; !ok {
		return nil
	}
	return root
}

func countFrom(node *yaml.Node, before int) {
	node.Line += before
	for _, child := range node.Content {
		countFrom(child, before)
	}
}

// add reports a problem. Problems of a source file are reported at the line that names the file.
func (r *reader) add(warning bool, line, column int, text func() (path, message string)) {
	if line < sourceLines {
		r.report.add(warning, line, column, text)
		return
	}
	file := r.sources[line/sourceLines-1]
	r.report.add(warning, int(file.at.line), int(file.at.column), func() (string, string) {
		path, message := text()
		if path != "" {
			path += ": "
		}
		return file.at.step.String(), file.name + ":" + strconv.Itoa(line%sourceLines) + ": " + path + message
	})
}

// lineOf names the line of a place: "line 5", or "line 5 of ./routing.yaml".
func (r *reader) lineOf(at place) string {
	line := "line " + strconv.Itoa(int(at.line)%sourceLines)
	if at.line < sourceLines {
		return line
	}
	return line + " of " + r.sources[at.line/sourceLines-1].name
}
