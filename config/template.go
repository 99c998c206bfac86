package config

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
)

// nginxTemplates maps nginx variables to templates.
var nginxTemplates = map[string]string{
	"remote_addr": "{client_ip}", "realip_remote_addr": "{client_ip}", "host": "{host}", "uri": "{path}", "document_uri": "{path}",
	"args": "{query}", "query_string": "{query}", "is_args": "?", "request_uri": "{path}?{query}",
}

const (
	passesAnyway = "the backend is sent it as it came: leave it out"
	nameIt       = "write the name itself, or {host} for the one that the client named"
)

// nginxOnly has the nginx variables without an equivalent, and what to do instead. A name that ends with "_" is a
// prefix.
var nginxOnly = map[string]string{
	"http_host": "write {host} and the port, or, for the Host of requests, preserve_host: true", "server_name": nameIt, "hostname": nameIt,
	"proxy_host": "write the backend's host itself", "proxy_port": "write the backend's port itself", "server_port": "write the port itself",
	"proxy_add_x_forwarded_for": "the backend is sent it as X-Forwarded-For: leave it out",
	"request_id":                "the backend is sent it as X-Request-ID: leave it out",
	"http_":                     passesAnyway, "cookie_": passesAnyway, "arg_": "write {query} for the whole query",
	"remote_user": "", "remote_port": "", "request": "", "request_method": "", "request_body": "", "request_time": "", "request_length": "",
	"server_addr": "", "server_protocol": "", "status": "", "time_local": "", "time_iso8601": "", "msec": "", "document_root": "",
	"request_filename": "", "binary_remote_addr": "", "content_type": "", "content_length": "", "body_bytes_sent": "", "bytes_sent": "",
	"connection_upgrade": "", "upstream_": "", "sent_http_": "", "ssl_": "", "geoip_": "", "geoip2_": "", "proxy_protocol_": "",
}

// nginxVariable matches nginx variables and numbered groups.
var nginxVariable = regexp.MustCompile(`\$(?:\{([A-Za-z0-9_]+)\}|([1-9]\b|[A-Za-z_][A-Za-z0-9_]*))`)

// groupReference matches a numbered group that could not be translated.
var groupReference = regexp.MustCompile(`\$(?:[1-9]\b|\{[1-9]\})`)

var isPrice = regexp.MustCompile(`^\$[0-9][.,][0-9]`)

// otherVariables matches the variables of Apache, HAProxy and Envoy: %{HTTP_HOST}, %[src], %REQ(:path)% and
// %DOWNSTREAM_REMOTE_ADDRESS%.
var otherVariables = regexp.MustCompile(`%\{[^{}]*\}[a-z]?|%\[[^\]]*\]|%[A-Z]+(?:(?:_[A-Z]+)+(?:\([^)]*\))?|\([^)]*\))%`)

// checkOtherVariables reports a variable of another program, with its replacement.
func (r *reader) checkOtherVariables(at place, text string) {
	found := otherVariables.FindString(text)
	if found == "" || isOfCredential(at) {
		return
	}
	write, folded := "{path}, {host}, {query} or {client_ip}", strings.ToLower(found)
	for _, known := range [][2]string{{"host", "{host}"}, {"authority", "{host}"}, {"remote", "{client_ip}"}, {"src", "{client_ip}"}, {"query", "{query}"},
		{"request_uri", "{path}?{query}"}, {"path", "{path}"}, {"uri", "{path}"}} {
		if strings.Contains(folded, known[0]) {
			write = known[1]
			break
		}
	}
	r.suspectf(at, at, "%s is literal text here: write %s", quote(found), write)
}

// redirectPlace matches the placeholders of other programs in the target of a redirect: "/new/:splat", "/new/*".
var redirectPlace = regexp.MustCompile(`/(:[A-Za-z]\w*|\*)(?:/|$)`)

// fromNginx translates text with nginx variables into a template, and warns of variables without an equivalent. literal
// translates the text between the variables; nil means that it is already a template.
func (r *reader) fromNginx(at located, text string, e *entry, literal func(string) string) string {
	if literal == nil {
		literal = func(text string) string { return text }
	}
	var out strings.Builder
	rest := 0
	for _, m := range nginxVariable.FindAllStringSubmatchIndex(text, -1) {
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
	if template, ok := nginxTemplates[name]; ok {
		return template, true
	}
	if slices.Contains(e.groups(), name) { // nginx writes named groups as variables
		return "{" + name + "}", true
	}
	if variable, ours := model.VariableNames[name]; ours && variable.IsReserved() {
		r.warnf(at, "$%s is literal text here: write {%s}", name, name)
		return "", false
	}
	if name == "scheme" && r.scheme != "" {
		return r.scheme, true
	}
	if len(name) == 1 && name[0] >= '1' && name[0] <= '9' {
		return e.numberedGroup(int(name[0] - '0'))
	}
	if advice, ok := nginxAdvice(name); ok {
		r.warnf(at, "$%s of nginx is not supported, so it is literal text: %s", name, advice)
	} else if guess := visible.Nearest(name, e.groups()); guess != "" {
		r.warnf(at, "$%s is not a group, so it is literal text: did you mean {%s}?", name, guess)
	}
	return "", false
}

// nginxAdvice returns what to write instead of an nginx variable without an equivalent. ok is false if nginx has no
// such variable.
func nginxAdvice(name string) (advice string, ok bool) {
	for end := len(name); end > 0 && !ok; end = strings.LastIndexByte(name[:end-1], '_') + 1 {
		advice, ok = nginxOnly[name[:end]]
	}
	return cmp.Or(advice, "write a text, {path}, {host}, {query} or {client_ip}"), ok
}

// expressionGroups returns the names of the groups of an expression, or nil if the expression is invalid.
func expressionGroups(text string) []string {
	parsed, err := syntax.Parse(text, syntax.Perl)
	if err != nil {
		return nil // reported elsewhere
	}
	return slices.DeleteFunc(parsed.CapNames(), func(name string) bool { return name == "" })
}

// numberedGroup returns the template for the nth group of the route's expression. Templates refer to groups by name
// only, so it names the group if necessary.
func (e *entry) numberedGroup(n int) (string, bool) {
	if e.match.value != "regex" {
		return "", false
	}
	parsed, err := syntax.Parse(e.path.value, syntax.Perl)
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
	at := groupStart(e.path.value, n)
	named := e.path.value[:at] + "?P<" + name + ">" + e.path.value[at:]
	if parsed, err = syntax.Parse(named, syntax.Perl); err != nil || parsed.MaxCap() != len(names)-1 || parsed.CapNames()[n] != name {
		return "", false
	}
	e.path.value = named
	return "{" + name + "}", true
}

// groupStart returns the index at which the content of the nth group begins.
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
			i += len(class.FindString(rest)) - 1
		case rest[0] == '(' && (!strings.HasPrefix(rest, "(?") || strings.HasPrefix(rest, "(?P<") || strings.HasPrefix(rest, "(?<")):
			if n--; n == 0 {
				return i + 1
			}
		}
	}
	return len(expression)
}

// groups returns the names of the groups that templates of the route may use.
func (e *entry) groups() []string {
	if e.match.value != "regex" {
		return nil
	}
	return expressionGroups(e.path.value)
}

// templateUse is a template of an entry. It is parsed after the entry's path is known.
type templateUse struct {
	at    place
	text  string
	check func(model.Template) error // optional further check
	// into receives the template if text may contain nginx variables. It is nil otherwise.
	into *string
	// isHeader is set for the value of a header.
	isHeader bool
	// groups are those of an expression next to the template. Nil: those of the route's path.
	groups []string
}

func (e *entry) useTemplate(at place, text string, check func(model.Template) error) {
	e.addTemplate(templateUse{at: at, text: text, check: check})
}

func (e *entry) addTemplate(use templateUse) {
	extras := e.ownExtras()
	extras.templates = append(extras.templates, use)
}

// translate replaces the nginx variables of a template, and warns of what looks like a variable and is literal text.
func (r *reader) translate(use *templateUse, e *entry) {
	isRedirect := e.redirect.value != nil && use.into == &e.redirect.value.To
	r.checkOtherVariables(use.at, use.text)
	if place := redirectPlace.FindStringSubmatch(use.text); place != nil && isRedirect {
		r.warnf(use.at, `%s is literal text here: write {path}, or match: regex, a path with a group such as "^/old/(?P<rest>.*)", and {rest}`, quote(place[1]))
	}
	text := r.fromNginx(use.at, use.text, e, nil)
	switch {
	case text == use.text:
	case isRedirect:
		text = keepQuery(text)
	case use.isHeader:
		r.warnOfHeaderVariables(use.at, use.text, e)
	}
	switch group := groupReference.FindString(text); {
	case group == "" || isOfCredential(use.at):
	case isRedirect || use.isHeader && e.match.value == "regex":
		r.warnf(use.at, `%s is not a group of the path: write match: regex and a path with groups, such as "^/old/(.*)"`, group)
	case !use.isHeader:
		r.warnf(use.at, `%s is not a group: write regex with a group, such as "^/old/(.*)", and {1}`, group)
	}
	*use.into, use.text = text, text
}

func (r *reader) checkTemplates(e *entry) {
	if len(e.templates) == 0 {
		return
	}
	for i := range e.templates {
		if use := &e.templates[i]; use.into != nil && !r.isLiteral(use.at) {
			r.translate(use, e)
		}
	}
	groups := e.groups()
	slices.SortStableFunc(e.templates, func(a, b templateUse) int { return cmp.Compare(a.at.line, b.at.line) })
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
			if isOfCredential(use.at) {
				err = errors.New(`write "{{" for a brace, or put the value into a file and write {file: NAME}`)
			}
			r.errorf(use.at, "%s: %s", quoteUnlessSecret(use.at, use.text), err)
		}
	}
}
