package source

import (
	"bytes"
	"regexp"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
)

const header = "# Joined by pyservectl: includes, variables and aliases are expanded.\n"

// writer writes a tree as YAML in which each line comes from one line of one file. yaml.v3's encoder neither
// reports line positions nor preserves every string.
type writer struct {
	out   bytes.Buffer
	lines []int // the origin of each line
}

// write returns the text of a mapping without aliases, and the origin of each line.
func write(root *yaml.Node) (data []byte, lines []int) {
	w := &writer{lines: []int{1}}
	w.out.WriteString(header[:len(header)-1])
	w.block(root, 0, false)
	w.out.WriteByte('\n')
	return w.out.Bytes(), w.lines
}

func (w *writer) newLine(indent, origin int) {
	w.out.WriteByte('\n')
	w.out.WriteString(strings.Repeat(" ", indent))
	w.lines = append(w.lines, origin)
}

// block writes a mapping or list with one entry per line. If continued is set, the first entry follows a "- ".
func (w *writer) block(node *yaml.Node, indent int, continued bool) {
	step := 1
	if node.Kind == yaml.MappingNode {
		step = 2
	}
	for i := 0; i < len(node.Content); i += step {
		first, value := node.Content[i], node.Content[i+step-1]
		if continued && i == 0 {
			w.lines[len(w.lines)-1] = first.Line
		} else {
			w.newLine(indent, first.Line)
		}
		if node.Kind == yaml.MappingNode {
			w.scalar(first)
			w.out.WriteByte(':')
		} else {
			w.out.WriteByte('-')
		}
		switch {
		case isInline(value):
			w.out.WriteByte(' ')
			w.flow(value)
		case node.Kind == yaml.MappingNode:
			w.block(value, indent+2, false)
		default:
			w.out.WriteByte(' ')
			w.block(value, indent+2, true)
		}
	}
}

// isInline reports whether a value is a scalar, is empty, or was written in flow style on one line.
func isInline(node *yaml.Node) bool {
	return len(node.Content) == 0 || node.Style&yaml.FlowStyle != 0 && isOnLine(node, node.Line)
}

func isOnLine(node *yaml.Node, line int) bool {
	for _, inner := range node.Content {
		if !isOnLine(inner, line) {
			return false
		}
	}
	return node.Line == line
}

func (w *writer) flow(node *yaml.Node) {
	brackets := "[]"
	switch node.Kind {
	case yaml.ScalarNode:
		w.scalar(node)
		return
	case yaml.MappingNode:
		brackets = "{}"
	}
	w.out.WriteByte(brackets[0])
	for i, inner := range node.Content {
		switch {
		case node.Kind == yaml.MappingNode && i%2 == 1:
			w.out.WriteString(": ")
		case i > 0:
			w.out.WriteString(", ")
		}
		w.flow(inner)
	}
	w.out.WriteByte(brackets[1])
}

// plainText matches text that needs no quotes in block or flow style.
var plainText = regexp.MustCompile(`^[-+.]?[\w/](?:[\w./@+=%~:-]*[\w./@+=%~-])?$`)

// scalar writes a scalar so that it is parsed with the same text and type. Quotes are kept, because the parser
// distinguishes off from "off".
func (w *writer) scalar(node *yaml.Node) {
	const quotes = yaml.DoubleQuotedStyle | yaml.SingleQuotedStyle | yaml.LiteralStyle | yaml.FoldedStyle
	plain := node.Style&quotes == 0 && plainText.MatchString(node.Value)
	switch {
	case syntax.IsNull(node) && !plain:
		w.out.WriteString("null")
		return
	case node.Style&yaml.TaggedStyle != 0, !plain && node.Tag != syntax.StringTag:
		w.out.WriteString(node.Tag + " ")
	}
	switch {
	case plain:
		w.out.WriteString(node.Value)
	case strings.ContainsAny(node.Value, `\"`) && !strings.ContainsAny(node.Value, "\n\t") && visible.Is(node.Value):
		w.out.WriteString("'" + strings.ReplaceAll(node.Value, "'", "''") + "'") // keeps regexes readable
	default:
		w.out.WriteString(strconv.Quote(node.Value)) // for valid UTF-8, Go's escapes are a subset of YAML's
	}
}
