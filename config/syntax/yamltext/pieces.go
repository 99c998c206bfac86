package yamltext

import (
	"bytes"
	"errors"
	"io"
	"regexp"
	"slices"

	"gopkg.in/yaml.v3"
)

// Pieces parses a long list incrementally, because a YAML tree takes twenty times the memory of its text.
type Pieces struct {
	// Root is the document's tree, with only the first list item.
	Root *yaml.Node
	// List is the list's node in Root.
	List *yaml.Node

	// head is the text before the second list item, or nil if that text defines no anchors. It is prepended to
	// each chunk so that aliases resolve.
	head         []byte
	outer, inner string

	rest   []byte // remaining items
	before int    // number of lines before rest
	column int    // 1-based column of the items
	size   int
}

// maxHead limits the length of Pieces.head.
const maxHead = 16 << 10

// ErrWhole means that the document cannot be parsed incrementally, so the caller must fall back to [Parse].
var ErrWhole = errors.New("document must be parsed as a whole")

// ParseInPieces is like [Parse] for a document with a long block list at outer.inner. [Pieces.Next] returns
// the items after the first in pieces of about size bytes. The result is nil if the list is short, or if tags
// or anchors could change the items' meaning.
func ParseInPieces(document []byte, size int, outer, inner string) *Pieces {
	if len(document) <= size || LineSeparators(document) != nil {
		return nil
	}
	text, p := Readable(document)
	if p != nil || bytes.Contains(text, []byte("{{")) {
		return nil
	}
	l, found := findList(text, inner)
	if !found || l.end-l.second <= size || mayDefineAnchor(text[l.second:l.end]) {
		return nil
	}
	// If the text before the second item parses on its own, no quoted string, flow collection or block scalar
	// extends beyond it.
	head, tail := text[:l.second:l.second], text[l.end:]
	root := parsePart(head)
	anchored := hasAnchor(root)
	if anchored && len(head) > maxHead {
		return nil
	}
	if root != nil && len(bytes.TrimSpace(tail)) > 0 {
		root = parsePart(append(head, tail...))
	}
	list := valueOf(valueOf(root, outer), inner)
	if list == nil || list.Kind != yaml.SequenceNode || len(list.Content) != 1 || list.Column != l.column ||
		list.Line != 1+lines(text[:l.first]) {
		return nil
	}
	shift(root, lines(head), lines(text[l.second:l.end]))
	pieces := &Pieces{Root: root, List: list, outer: outer, inner: inner, rest: text[l.second:l.end],
		before: lines(head), column: l.column, size: size}
	if anchored {
		pieces.head = head
	}
	return pieces
}

// Next returns the next items of the list, [io.EOF] after the last one, or [ErrWhole].
func (p *Pieces) Next() ([]*yaml.Node, error) {
	if len(p.rest) == 0 {
		return nil, io.EOF
	}
	end := len(p.rest)
	if p.size < end {
		item := append(append([]byte("\n"), bytes.Repeat([]byte(" "), p.column-1)...), '-')
		if next := bytes.Index(p.rest[p.size:], item); next >= 0 {
			end = p.size + next + 1
		}
	}
	items := p.parse(p.rest[:end])
	if items == nil {
		return nil, ErrWhole
	}
	p.before += lines(p.rest[:end])
	p.rest = p.rest[end:]
	return items, nil
}

// parse returns the items in text, or nil if they depend on the rest of the document.
func (p *Pieces) parse(text []byte) []*yaml.Node {
	list, known := parsePart(append(p.head[:len(p.head):len(p.head)], text...)), 0
	if p.head != nil {
		list, known = valueOf(valueOf(list, p.outer), p.inner), 1
	}
	if list == nil || list.Kind != yaml.SequenceNode || list.Column != p.column || len(list.Content) <= known {
		return nil
	}
	items := list.Content[known:]
	for _, item := range items {
		shift(item, 0, p.before-lines(p.head))
	}
	return items
}

// listText is the location of a block list in the text.
type listText struct {
	first, second, end int // offsets of the first two items and of the end
	column             int // 1-based column of the items
}

// findList locates a list's items by indentation. It may report false matches inside a quoted string.
func findList(text []byte, key string) (l listText, found bool) {
	at := regexp.MustCompile(`(?m)^ +` + regexp.QuoteMeta(key) + `:[ \t]*(#.*)?\r?\n`).FindIndex(text)
	if at == nil {
		return l, false
	}
	l.end = at[1]
	for line := range bytes.Lines(text[l.end:]) {
		content := bytes.TrimLeft(line, " ")
		column := 1 + len(line) - len(content)
		isItem := len(content) > 1 && content[0] == '-' && bytes.IndexByte([]byte(" \r\n"), content[1]) >= 0
		switch {
		case len(bytes.TrimSpace(content)) == 0, content[0] == '#':
		case l.column == 0 && isItem:
			l.first, l.column = l.end, column
		case column < l.column, column == l.column && !isItem, l.column == 0:
			return l, l.second > 0
		case column == l.column && l.second == 0:
			l.second = l.end
		}
		l.end += len(line)
	}
	return l, l.second > 0
}

// parsePart parses part of a document. It returns nil if the part is invalid or depends on other parts.
func parsePart(text []byte) *yaml.Node {
	root, p, err := singleDocument(text)
	if p != nil || err != nil || !isSelfContained(root) {
		return nil
	}
	return root
}

func isSelfContained(node *yaml.Node) bool {
	if node.Style&yaml.TaggedStyle != 0 {
		return false
	}
	for i, child := range node.Content {
		if !isSelfContained(child) ||
			node.Kind == yaml.MappingNode && i%2 == 1 && hasLatePosition(node.Content[i-1], child) {
			return false
		}
	}
	return true
}

// mayDefineAnchor reports whether text has "&" in an anchor position. Such an anchor could shadow an earlier
// one.
func mayDefineAnchor(text []byte) bool {
	for {
		at := bytes.IndexByte(text, '&')
		if at < 0 || at+1 == len(text) {
			return false
		}
		if (at == 0 || bytes.IndexByte([]byte(" \t\r\n[{,:"), text[at-1]) >= 0) && bytes.IndexByte([]byte(" \t\r\n&"), text[at+1]) < 0 {
			return true
		}
		text = text[at+1:]
	}
}

// hasAnchor reports whether a subtree, which may be nil, defines an anchor.
func hasAnchor(node *yaml.Node) bool {
	return node != nil && (node.Anchor != "" || slices.ContainsFunc(node.Content, hasAnchor))
}

// hasLatePosition reports whether an omitted value, as in "? key", takes its position from the following text, which
// may be in another piece.
func hasLatePosition(key, value *yaml.Node) bool {
	return value.Kind == yaml.ScalarNode && value.Value == "" && value.Line > key.Line
}

// valueOf returns the value of a key, or nil if node is not a mapping with this key.
func valueOf(node *yaml.Node, key string) *yaml.Node {
	if node == nil || node.Kind != yaml.MappingNode {
		return nil
	}
	for i := 0; i+1 < len(node.Content); i += 2 {
		if node.Content[i].Value == key {
			return node.Content[i+1]
		}
	}
	return nil
}

func lines(text []byte) int { return bytes.Count(text, []byte("\n")) }

// shift adds an offset to the line number of every node in the subtree that starts after the given line.
func shift(node *yaml.Node, after, by int) {
	if node.Line > after {
		node.Line += by
	}
	for _, child := range node.Content {
		shift(child, after, by)
	}
}
