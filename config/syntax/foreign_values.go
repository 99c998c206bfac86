package syntax

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

// Placeholder matches an unexpanded template or shell variable.
var Placeholder = regexp.MustCompile(`\$\{[A-Za-z_][^{}]*\}|\{\{-?\s*[.$A-Za-z_][^{}":]*\}\}|\{%.*?%\}|<%.*?%>|` +
	`\$\([A-Za-z_]\w*\)|\$[A-Z][A-Z0-9_]+\b|^%[A-Z][A-Z0-9_]+%$|^@[A-Z][A-Z0-9_]+@$|` + bracedVariable.String())

var bracedVariable = regexp.MustCompile(`^\{(\$|env\.)[A-Za-z_][A-Za-z0-9_:]*\}$`)

// bareVariable matches unbraced placeholders such as $NAME or %NAME%, which could also be literal passwords.
var bareVariable = regexp.MustCompile(`^[$%@]\w+[%@]?$`)

var braceVariable = regexp.MustCompile(`^\$\{[a-z_]+\}$`)

// SeparatorProblems reports line separators that yaml.v3 and editors treat differently.
func SeparatorProblems(document []byte) (problems Problems) {
	for _, p := range yamltext.LineSeparators(document) {
		problems = append(problems, Problem{Line: p.Line, Column: p.Column, Message: p.Message})
	}
	return problems
}

// CheckForeign checks a value for unexpanded placeholders and stray characters. If template is set, nginx
// variables such as ${host} are allowed.
func (r *Reader) CheckForeign(v Value, template bool) {
	text, isText := scalarOrBraced(v.Node)
	if !isText || r.schema != nil {
		return
	}
	at := v.Where()
	first, _ := utf8.DecodeRuneInString(text)
	space := strings.IndexFunc(text, yamltext.IsOddSpace)
	switch found := placeholderIn(text); {
	case found != "" && !(template && braceVariable.MatchString(found)) && (!mayBeSecret(v) || isOnlyPlaceholder(text, found)):
		if mayBeSecret(v) && bareVariable.MatchString(found) {
			r.Suspectf(v, at, "the value looks like an unfilled placeholder: "+
				"replace it with the value, or {env: NAME} for a secret")
		} else {
			r.Suspectf(v, at, "%s", yamltext.PlaceholderMessage(found))
		}
	case v.Node.Style&yaml.DoubleQuotedStyle != 0 && strings.ContainsFunc(text, IsControl) && !strings.Contains(text, "-----BEGIN"):
		r.Suspectf(v, at, "%s", explainControls(text))
	case yamltext.IsSmartQuote(first):
		name, plain, _ := yamltext.OddCharacter(first)
		r.Suspectf(v, at, "unexpected %s before %s: use the ASCII character (%s)",
			name, QuoteUnlessSecret(v, strings.TrimFunc(text, yamltext.IsSmartQuote)), plain)
	case space >= 0:
		c, size := utf8.DecodeRuneInString(text[space:])
		name, plain, _ := yamltext.OddCharacter(c)
		where, advice := "after "+QuoteUnlessSecret(v, text[:space]), "remove it"
		switch {
		case space == 0:
			where = "before " + QuoteUnlessSecret(v, text[size:])
		case space+size < len(text) && plain != "":
			advice = "use the ASCII character"
		}
		if isPlain(v.Node) {
			at.Column += int32(utf8.RuneCountInString(text[:space]))
		}
		r.Suspectf(v, at, "unexpected %s %s: %s", name, where, advice)
	default:
		return
	}
	if r.decidesAccess(v) {
		r.Refusef(v, "") // reports the suspicion's message
	}
}

// isOnlyPlaceholder reports whether text consists of the placeholder alone or is a file path that contains the
// placeholder. Any other text may be a password that happens to contain placeholder syntax.
func isOnlyPlaceholder(text, placeholder string) bool {
	return text == placeholder ||
		looksLikePath(strings.Replace(text, placeholder, ".", 1)) && strings.Contains(text, "/")
}

// placeholderIn returns the first placeholder in text, or "". A fast path avoids running the regex on most
// values.
func placeholderIn(text string) string {
	if !strings.ContainsAny(text, "$%@<{") {
		return ""
	}
	return Placeholder.FindString(text)
}

// scalarOrBraced returns the text of a scalar, or of a Caddy placeholder such as {$HOST}, which YAML parses
// as a mapping.
func scalarOrBraced(node *yaml.Node) (string, bool) {
	if node.Kind == yaml.MappingNode && len(node.Content) == 2 && IsNull(node.Content[1]) {
		text := "{" + node.Content[0].Value + "}"
		return text, bracedVariable.MatchString(text)
	}
	return node.Value, node.Kind == yaml.ScalarNode
}

// explainControls explains the control characters in a double-quoted string such as "C:\temp" or "^/api\b".
func explainControls(text string) string {
	var escapes []string
	for _, c := range text {
		i := strings.IndexRune("\x00\a\b\t\n\v\f\r\x1b", c)
		if i < 0 {
			continue
		}
		if escape := `\` + "0abtnvfre"[i:i+1]; !slices.Contains(escapes, escape) {
			escapes = append(escapes, escape)
		}
	}
	switch len(escapes) {
	case 0:
		return "in double quotes, backslashes start escape sequences: use single quotes"
	case 1:
		return "in double quotes " + escapes[0] + " is a control character: use single quotes"
	}
	return "in double quotes " + strings.Join(escapes[:len(escapes)-1], ", ") + " and " + escapes[len(escapes)-1] +
		" are control characters: use single quotes"
}

// oddKey returns an error message if the config key name contains an unexpected character, or "" otherwise.
func oddKey(name string) string {
	for i, c := range name {
		odd, plain, ok := yamltext.OddCharacter(c)
		switch {
		case !ok:
		case plain == "":
			return fmt.Sprintf("unexpected %s in this key: remove it", odd)
		case i == 0:
			return fmt.Sprintf("unexpected %s before this key: use the ASCII character (%s)", odd, quotedSpace(plain))
		default:
			return fmt.Sprintf("unexpected %s after %s: use the ASCII character (%s)", odd, name[:i], quotedSpace(plain))
		}
	}
	return ""
}

func quotedSpace(plain string) string {
	if plain == " " {
		return `" "`
	}
	return plain
}
