package config

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	resyntax "regexp/syntax"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
)

var isPrice = regexp.MustCompile(`^\$[0-9][.,][0-9]`)

// otherVariables matches the variables of Apache, HAProxy and Envoy: %{HTTP_HOST}, %[src], %REQ(:path)% and
// %DOWNSTREAM_REMOTE_ADDRESS%.
var otherVariables = regexp.MustCompile(`%\{[^{}]*\}[a-z]?|%\[[^\]]*\]|%[A-Z]+(?:(?:_[A-Z]+)+(?:\([^)]*\))?|\([^)]*\))%`)

// checkOtherVariables reports another proxy's variable and suggests its equivalent.
func (r *reader) checkOtherVariables(at place, text string) {
	found := otherVariables.FindString(text)
	if found == "" || syntax.InCredential(at) {
		return
	}
	write, folded := "{path}, {host}, {query} or {client_ip}", strings.ToLower(found)
	for _, known := range [][2]string{{"host", "{host}"}, {"authority", "{host}"}, {"remote", "{client_ip}"},
		{"src", "{client_ip}"}, {"query", "{query}"},
		{"request_uri", "{path}?{query}"}, {"path", "{path}"}, {"uri", "{path}"}} {
		if strings.Contains(folded, known[0]) {
			write = known[1]
			break
		}
	}
	r.Suspectf(at, at, "%s is literal text here: use %s", quote(found), write)
}

// redirectPlaceholder matches other programs' placeholders in a redirect target, as in "/new/:splat" and "/new/*".
var redirectPlaceholder = regexp.MustCompile(`/(:[A-Za-z]\w*|\*)(?:/|$)`)

// fromNginx converts text with nginx variables to a template, and warns about unsupported variables. literal
// converts the text between variables. If it is nil, that text is already in template syntax.
func (r *reader) fromNginx(at located, text string, e *entry, literal func(string) string) string {
	if literal == nil {
		literal = func(text string) string { return text }
	}
	var out strings.Builder
	rest := 0
	for _, m := range syntax.NginxVariable.FindAllStringSubmatchIndex(text, -1) {
		name := text[max(m[2], m[4]):max(m[3], m[5])]
		template, ok := r.nginxTemplate(at, name, e)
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
func (r *reader) nginxTemplate(at located, name string, e *entry) (string, bool) {
	if template, ok := syntax.NginxTemplates[name]; ok {
		return template, true
	}
	if slices.Contains(e.groups(), name) { // nginx exposes named groups as variables
		return "{" + name + "}", true
	}
	if variable, ours := model.VariableNames[name]; ours && variable.IsReserved() {
		r.Warnf(at, "$%s is literal text here: use {%s}", name, name)
		return "", false
	}
	if name == "scheme" && r.scheme != "" {
		return r.scheme, true
	}
	if len(name) == 1 && name[0] >= '1' && name[0] <= '9' {
		return e.numberedGroup(int(name[0] - '0'))
	}
	if advice, ok := syntax.NginxAdvice(name); ok {
		r.Warnf(at, "nginx's $%s is not supported, so it is literal text: %s", name, advice)
	} else if guess := visible.Nearest(name, e.groups()); guess != "" {
		r.Warnf(at, "$%s is not a capture group, so it is literal text: did you mean {%s}?", name, guess)
	}
	return "", false
}

// regexGroups returns the group names of a regex, or nil if it is invalid.
func regexGroups(text string) []string {
	parsed, err := resyntax.Parse(text, resyntax.Perl)
	if err != nil {
		return nil // reported elsewhere
	}
	return slices.DeleteFunc(parsed.CapNames(), func(name string) bool { return name == "" })
}

// numberedGroup returns a template reference to the nth group of the route's regex. Templates reference
// groups only by name, so it names the group if necessary.
func (e *entry) numberedGroup(n int) (string, bool) {
	if e.match.Value != "regex" {
		return "", false
	}
	parsed, err := resyntax.Parse(e.path.Value, resyntax.Perl)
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
	at := groupStart(e.path.Value, n)
	named := e.path.Value[:at] + "?P<" + name + ">" + e.path.Value[at:]
	if parsed, err = resyntax.Parse(named, resyntax.Perl); err != nil || parsed.MaxCap() != len(names)-1 ||
		parsed.CapNames()[n] != name {
		return "", false
	}
	e.path.Value = named
	return "{" + name + "}", true
}

// groupStart returns the index just after the opening parenthesis of the nth group.
func groupStart(expression string, n int) int {
	for i := 0; i < len(expression); i++ {
		switch rest := expression[i:]; {
		case strings.HasPrefix(rest, `\Q`):
			if end := strings.Index(rest, `\E`); end > 0 {
				i += end + 1
			}
		case rest[0] == '\\':
			i++
		case rest[0] == '[':
			i += len(syntax.CharClass.FindString(rest)) - 1
		case rest[0] == '(' && (!strings.HasPrefix(rest, "(?") || strings.HasPrefix(rest, "(?P<") ||
			strings.HasPrefix(rest, "(?<")):
			if n--; n == 0 {
				return i + 1
			}
		}
	}
	return len(expression)
}

// groups returns the regex capture group names available to the route's templates.
func (e *entry) groups() []string {
	if e.match.Value != "regex" {
		return nil
	}
	return regexGroups(e.path.Value)
}

// templateUse is a template that occurs in a route entry. Parsing is deferred until the entry's path is known.
type templateUse struct {
	at    place
	text  string
	check func(model.Template) error // optional additional check
	// into receives the converted template. It is nil unless text may contain nginx variables.
	into *string
	// isHeader is set for a header value.
	isHeader bool
	// groups holds the capture groups of the template's regex. If groups is nil, the capture groups of the
	// route's path regex apply.
	groups []string
}

func (e *entry) useTemplate(at place, text string, check func(model.Template) error) {
	e.addTemplate(templateUse{at: at, text: text, check: check})
}

func (e *entry) addTemplate(use templateUse) {
	extras := e.ownExtras()
	extras.templates = append(extras.templates, use)
}

// translate converts a template's nginx variables, and warns about literal text that resembles a variable.
func (r *reader) translate(use *templateUse, e *entry) {
	isRedirect := e.redirect.Value != nil && use.into == &e.redirect.Value.To
	r.checkOtherVariables(use.at, use.text)
	if place := redirectPlaceholder.FindStringSubmatch(use.text); place != nil && isRedirect {
		r.Warnf(use.at, `%s is literal text here: use {path}, or `+
			`set match: regex with a group, such as "^/old/(?P<rest>.*)", and use {rest}`, quote(place[1]))
	}
	text := r.fromNginx(use.at, use.text, e, nil)
	switch {
	case text == use.text:
	case isRedirect:
		text = keepQuery(text)
	case use.isHeader:
		r.warnHeaderVariables(use.at, use.text, e)
	}
	switch group := syntax.GroupReference.FindString(text); {
	case group == "" || syntax.InCredential(use.at):
	case isRedirect || use.isHeader && e.match.Value == "regex":
		r.Warnf(use.at, `%s is not a capture group of the path: use match: regex with a group, such as "^/old/(.*)"`,
			group)
	case !use.isHeader:
		r.Warnf(use.at, `%s is not a capture group: set regex with a group, such as "^/old/(.*)", and use {1}`, group)
	}
	*use.into, use.text = text, text
}

func (r *reader) checkTemplates(e *entry) {
	if len(e.templates) == 0 {
		return
	}
	for i := range e.templates {
		if use := &e.templates[i]; use.into != nil && !r.IsLiteral(use.at) {
			r.translate(use, e)
		}
	}
	groups := e.groups()
	slices.SortStableFunc(e.templates, func(a, b templateUse) int { return cmp.Compare(a.at.Line, b.at.Line) })
	for _, use := range e.templates {
		known := groups
		if use.groups != nil {
			known = use.groups
		}
		t, err := model.ParseTemplate(use.text, known)
		if err == nil && use.check != nil {
			err = use.check(t)
		}
		if err != nil {
			if syntax.InCredential(use.at) {
				err = errors.New(`use "{{" for a literal brace, or put the value in a file and use {file: NAME}`)
			}
			r.Errorf(use.at, "%s: %s", syntax.QuoteUnlessSecret(use.at, use.text), err)
		}
	}
}

// foreignGroupRef matches a group reference in other programs' syntax: $1, ${1}, ${name} and \1.
var foreignGroupRef = regexp.MustCompile(`\$([0-9]+)|\$\{(\w+)\}|\\([0-9])`)

// ownTemplate registers a template that references the capture groups of the given regex, or of the route's path
// if that regex is nil. It converts text to PyServe's template syntax in place.
func (r rewriteDecoder) ownTemplate(e *entry, at place, text *string, own *resyntax.Regexp, check func(model.Template) error) {
	use := templateUse{at: at, check: check, into: text}
	if own != nil && !r.IsLiteral(at) {
		use.groups = model.GroupsOf(own.CapNames())
		*text = foreignGroupRef.ReplaceAllStringFunc(*text, func(found string) string {
			m := foreignGroupRef.FindStringSubmatch(found)
			if group := m[1] + m[2] + m[3]; slices.Contains(use.groups, group) {
				return "{" + group + "}"
			}
			return found
		})
	}
	use.text = *text
	e.addTemplate(use)
}
