package syntax

import (
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

// ToUTF8 returns a document in UTF-8, as [Parse] reads it. It returns documents that Parse rejects unchanged.
func ToUTF8(document []byte) []byte {
	text, complete := yamltext.DecodeUTF16(document)
	if !complete {
		return document
	}
	return text
}

// ParseText returns the YAML tree of a document, or the problems that prevent reading it.
func ParseText(document []byte) (*yaml.Node, Problems) {
	root, found := yamltext.Parse(document)
	if found == nil {
		return root, nil
	}
	var r report
	for _, p := range found {
		r.add(false, p.Line, p.Column, func() (string, string) { return "", withoutSecrets(ToUTF8(document), p) })
	}
	return nil, r.Problems()
}

// ownWord matches a line that begins a section of a document or of a source file, perhaps without its colon. Other files have
// such words within a section, or before "=".
var ownWord = regexp.MustCompile(`(?m)^(?:\{?\s*["'])?(?:server|ssl|extensions)["']?\s*(?::|$)|^[\s\-{"']*(?:reverse_proxy|regex_locations)\b`)

// NotAConfig is the problem of a file that has nothing of a document. It does not quote the file, which may contain secrets.
var NotAConfig = Problem{Line: 1, Message: "this is not a PyServe configuration: write a server section"}

// WithoutContent returns the problems of a text that is not valid YAML. Those that may quote it are replaced if the text
// could be a file with secrets, named by mistake.
func WithoutContent(text []byte, problems Problems) Problems {
	quotes := func(p Problem) bool { return strings.Contains(p.Message, `"`) }
	if readable, _ := yamltext.DecodeUTF16(text); !slices.ContainsFunc(problems, quotes) || ownWord.Match(readable) {
		return problems
	}
	return Problems{NotAConfig}
}
