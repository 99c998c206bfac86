package syntax

import (
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

// ToUTF8 converts a UTF-16 config to UTF-8 and returns any other input unchanged.
func ToUTF8(document []byte) []byte {
	text, complete := yamltext.DecodeUTF16(document)
	if !complete {
		return document
	}
	return text
}

// ParseText returns a config's YAML tree or its syntax errors.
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

// sectionKey matches a line that starts a section of a config or source file, even if the colon is missing. In
// other formats these words are nested or followed by "=".
var sectionKey = regexp.MustCompile(`(?m)^(?:\{?\s*["'])?(?:server|ssl|extensions|include|variables)["']?\s*(?::|$)|` +
	`^[\s\-{"']*(?:reverse_proxy|regex_locations)\b`)

// NotAConfig is the problem for an unrelated file. It does not quote the file, which may contain secrets.
var NotAConfig = Problem{Line: 1, Message: "not a PyServe config: add a server section"}

// WithoutContent replaces problems with the single problem [NotAConfig] if a syntax error quotes the input and
// the input does not look like a config. This avoids printing the content of a secret file that was passed by
// mistake.
func WithoutContent(text []byte, problems Problems) Problems {
	quotes := func(p Problem) bool { return strings.Contains(p.Message, `"`) }
	if readable, _ := yamltext.DecodeUTF16(text); !slices.ContainsFunc(problems, quotes) ||
		sectionKey.Match(readable) {
		return problems
	}
	return Problems{NotAConfig}
}
