package syntax

import (
	"bytes"
	"strconv"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
)

// sourceFile is a YAML file included by an extension's source key.
type sourceFile struct {
	name string
	at   Place // position of the source key
}

const (
	// sourceLines exceeds any config's line count. Line n of the ith source file (from 1) is numbered
	// i*sourceLines + n.
	sourceLines = 1 << 24
	// maxSources limits the number of source files, so that line numbers offset by sourceLines fit in an int32.
	maxSources = 100
)

// Include parses and checks an extension's source file, so that its values can be read like those of the config.
// isExtension reports whether a tree looks like an extension. Include returns nil after reporting a problem.
func (r *Reader) Include(file Option[string], data []byte, isExtension func(*yaml.Node) bool) *yaml.Node {
	if len(r.sources) == maxSources {
		r.Refusef(file.At, "too many source files (limit %d): inline this extension in the config", maxSources)
		return nil
	}
	r.sources = append(r.sources, sourceFile{file.Value, file.At})
	before := len(r.sources) * sourceLines
	root, problems := ParseText(data)
	foreign := problems != nil && WithoutContent(data, problems)[0] == NotAConfig || problems == nil && !isExtension(Resolve(root))
	switch {
	case len(bytes.TrimSpace(data)) == 0:
		r.Refusef(file.At, "%s is empty: add the type and config keys", visible.Quote(file.Value))
		return nil
	case foreign: // may be a key file, so do not quote it
		r.Refusef(file.At, "%s does not contain an extension: add the type and config keys", visible.Quote(file.Value))
		return nil
	case problems != nil:
		for _, p := range problems {
			r.add(r.Tolerates(AcceptedBefore), before+p.Line, p.Column, func() (string, string) { return p.Path, p.Message })
		}
		return nil
	}
	countFrom(root, before)
	aliased := r.aliased
	ok := CheckTree(r, root)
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

// add reports a problem. A source file's problems appear at the line that includes it.
func (r *Reader) add(warning bool, line, column int, text func() (path, message string)) {
	if line < sourceLines {
		r.report.add(warning, line, column, text)
		return
	}
	file := r.sources[line/sourceLines-1]
	r.report.add(warning, int(file.at.Line), int(file.at.Column), func() (string, string) {
		path, message := text()
		if path != "" {
			path += ": "
		}
		return file.at.Step.String(), file.name + ":" + strconv.Itoa(line%sourceLines) + ": " + path + message
	})
}

// LineOf formats a position as "line 5" or "line 5 of ./routing.yaml".
func (r *Reader) LineOf(at Place) string {
	line := "line " + strconv.Itoa(int(at.Line)%sourceLines)
	if at.Line < sourceLines {
		return line
	}
	return line + " of " + r.sources[at.Line/sourceLines-1].name
}

// HasSources reports whether the config has included a source file.
func (r *Reader) HasSources() bool { return len(r.sources) > 0 }
