package syntax

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	resyntax "regexp/syntax"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
)

// TemplateUse is a template that occurs in a route entry. Parsing is deferred until the entry's path is known.
type TemplateUse struct {
	At    Place
	Text  string
	Check func(model.Template) error // optional additional check
	// Into receives the converted template. It is nil unless Text may contain nginx variables.
	Into *string
	// IsHeader is set for a header value.
	IsHeader bool
	// Groups holds the capture groups of the template's regex. If Groups is nil, the capture groups of the
	// route's path regex apply.
	Groups []string
}

// CheckTemplates validates the templates of a route whose path regex has the given capture groups.
// It reports whether they use {port} or {header:NAME}, which older releases lack.
func (r *Reader) CheckTemplates(uses []TemplateUse, groups []string) (requestVariables bool) {
	slices.SortStableFunc(uses, func(a, b TemplateUse) int { return cmp.Compare(a.At.Line, b.At.Line) })
	for _, use := range uses {
		known := groups
		if use.Groups != nil {
			known = use.Groups
		}
		t, err := model.ParseTemplate(use.Text, known)
		if err == nil && use.Check != nil {
			err = use.Check(t)
		}
		if err != nil {
			if InCredential(use.At) {
				err = errors.New(`use "{{" for a literal brace, or put the value in a file and use {file: NAME}`)
			}
			r.Errorf(use.At, "%s: %s", QuoteUnlessSecret(use.At, use.Text), err)
		}
		if t.Has(model.VariablePort) || t.Has(model.VariableHeader) {
			r.Uses(5, "{port} or {header:NAME}")
			requestVariables = true
		}
	}
	return requestVariables
}

var isPrice = regexp.MustCompile(`^\$[0-9][.,][0-9]`)

// FromNginx converts text with nginx variables to a template, and warns about unsupported variables. literal
// converts the text between variables. If it is nil, that text is already in template syntax. regex is the route's
// path regex, or nil. FromNginx modifies it to name the groups that text references by number.
func (r *Reader) FromNginx(at Located, text string, regex *string, literal func(string) string) string {
	if literal == nil {
		literal = func(text string) string { return text }
	}
	var out strings.Builder
	rest := 0
	for _, m := range NginxVariable.FindAllStringSubmatchIndex(text, -1) {
		name := text[max(m[2], m[4]):max(m[3], m[5])]
		template, ok := r.nginxTemplate(at, name, regex)
		if !ok || isPrice.MatchString(text[m[0]:]) {
			continue
		}
		out.WriteString(literal(text[rest:m[0]]))
		out.WriteString(template)
		rest = m[1]
	}
	return out.String() + literal(text[rest:])
}

// nginxTemplate translates one nginx variable. It returns false if the text remains literal.
func (r *Reader) nginxTemplate(at Located, name string, regex *string) (string, bool) {
	if template, ok := NginxTemplates[name]; ok {
		return template, true
	}
	if slices.Contains(GroupNames(regex), name) { // nginx exposes named groups as variables
		return "{" + name + "}", true
	}
	if variable, ours := model.VariableNames[name]; ours && variable.IsReserved() {
		r.Warnf(at, "$%s is literal text here: use {%s}", name, name)
		return "", false
	}
	if name == "scheme" && r.Scheme != "" {
		return r.Scheme, true
	}
	if len(name) == 1 && name[0] >= '1' && name[0] <= '9' {
		return numberedGroup(regex, int(name[0]-'0'))
	}
	if advice, ok := nginxAdvice(name); ok {
		r.Warnf(at, "nginx's $%s is not supported, so it is literal text: %s", name, advice)
	} else if guess := visible.Nearest(name, GroupNames(regex)); guess != "" {
		r.Warnf(at, "$%s is not a capture group, so it is literal text: did you mean {%s}?", name, guess)
	}
	return "", false
}

// GroupNames returns the capture group names of a regex, or nil if the regex is nil or invalid.
func GroupNames(regex *string) []string {
	if regex == nil {
		return nil
	}
	parsed, err := resyntax.Parse(*regex, resyntax.Perl)
	if err != nil {
		return nil // reported elsewhere
	}
	return slices.DeleteFunc(parsed.CapNames(), func(name string) bool { return name == "" })
}

// numberedGroup returns a template reference to the nth group of the route's regex. Templates reference
// groups only by name, so it names the group if necessary.
func numberedGroup(regex *string, n int) (string, bool) {
	if regex == nil {
		return "", false
	}
	parsed, err := resyntax.Parse(*regex, resyntax.Perl)
	if err != nil || parsed.MaxCap() < n {
		return "", false
	}
	names := parsed.CapNames()
	if name := names[n]; name != "" {
		return "{" + name + "}", true
	}
	name := fmt.Sprintf("g%d", n)
	for slices.Contains(names, name) {
		name += "_"
	}
	at := groupStart(*regex, n)
	named := (*regex)[:at] + "?P<" + name + ">" + (*regex)[at:]
	if parsed, err = resyntax.Parse(named, resyntax.Perl); err != nil || parsed.MaxCap() != len(names)-1 ||
		parsed.CapNames()[n] != name {
		return "", false
	}
	*regex = named
	return "{" + name + "}", true
}

// groupStart returns the index just after the opening parenthesis of the nth group.
func groupStart(regex string, n int) int {
	for i := 0; i < len(regex); i++ {
		switch rest := regex[i:]; {
		case strings.HasPrefix(rest, `\Q`):
			if end := strings.Index(rest, `\E`); end > 0 {
				i += end + 1
			}
		case rest[0] == '\\':
			i++
		case rest[0] == '[':
			i += len(CharClass.FindString(rest)) - 1
		case rest[0] == '(' && (!strings.HasPrefix(rest, "(?") || strings.HasPrefix(rest, "(?P<") ||
			strings.HasPrefix(rest, "(?<")):
			if n--; n == 0 {
				return i + 1
			}
		}
	}
	return len(regex)
}

// WordsInBraces returns the words in single braces.
func WordsInBraces(text string) (words []string) {
	for _, found := range model.BracedWord.FindAllString(text, MaxProblems) {
		if found[1] != '{' {
			words = append(words, found[1:len(found)-1])
		}
	}
	return words
}
