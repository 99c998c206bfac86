package config

import (
	"regexp"
	resyntax "regexp/syntax"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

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

// regex returns the entry's path regex, or nil if the path is not a regex.
func (e *entry) regex() *string {
	if e.match.Value != "regex" {
		return nil
	}
	return &e.path.Value
}

// groups returns the regex capture group names available to the route's templates.
func (e *entry) groups() []string { return syntax.GroupNames(e.regex()) }

func (e *entry) useTemplate(at place, text string, check func(model.Template) error) {
	e.addTemplate(syntax.TemplateUse{At: at, Text: text, Check: check})
}

func (e *entry) addTemplate(use syntax.TemplateUse) {
	extras := e.ownExtras()
	extras.templates = append(extras.templates, use)
}

// translate converts a template's nginx variables, and warns about literal text that resembles a variable.
func (r *reader) translate(use *syntax.TemplateUse, e *entry) {
	isRedirect := e.redirect.Value != nil && use.Into == &e.redirect.Value.To
	r.checkOtherVariables(use.At, use.Text)
	if place := redirectPlaceholder.FindStringSubmatch(use.Text); place != nil && isRedirect {
		r.Warnf(use.At, `%s is literal text here: use {path}, or `+
			`set match: regex with a group, such as "^/old/(?P<rest>.*)", and use {rest}`, quote(place[1]))
	}
	text := r.FromNginx(use.At, use.Text, e.regex(), nil)
	switch {
	case text == use.Text:
	case isRedirect:
		text = syntax.KeepQuery(text)
	case use.IsHeader:
		r.warnHeaderVariables(use.At, use.Text, e)
	}
	switch group := syntax.GroupReference.FindString(text); {
	case group == "" || syntax.InCredential(use.At):
	case isRedirect || use.IsHeader && e.match.Value == "regex":
		r.Warnf(use.At, `%s is not a capture group of the path: use match: regex with a group, such as "^/old/(.*)"`,
			group)
	case !use.IsHeader:
		r.Warnf(use.At, `%s is not a capture group: set regex with a group, such as "^/old/(.*)", and use {1}`, group)
	}
	*use.Into, use.Text = text, text
}

func (r *reader) checkTemplates(e *entry) {
	if len(e.templates) == 0 {
		return
	}
	for i := range e.templates {
		if use := &e.templates[i]; use.Into != nil && !r.IsLiteral(use.At) {
			r.translate(use, e)
		}
	}
	if r.CheckTemplates(e.templates, e.groups()) {
		e.ownExtras().requestVariables = true
	}
}

// foreignGroupRef matches a group reference in other programs' syntax: $1, ${1}, ${name} and \1.
var foreignGroupRef = regexp.MustCompile(`\$([0-9]+)|\$\{(\w+)\}|\\([0-9])`)

// ownTemplate registers a template that references the capture groups of the given regex, or of the route's path
// if that regex is nil. It converts text to PyServe's template syntax in place.
func (r rewriteDecoder) ownTemplate(e *entry, at place, text *string, own *resyntax.Regexp, check func(model.Template) error) {
	use := syntax.TemplateUse{At: at, Check: check, Into: text}
	if own != nil && !r.IsLiteral(at) {
		use.Groups = model.GroupsOf(own.CapNames())
		*text = foreignGroupRef.ReplaceAllStringFunc(*text, func(found string) string {
			m := foreignGroupRef.FindStringSubmatch(found)
			if group := m[1] + m[2] + m[3]; slices.Contains(use.Groups, group) {
				return "{" + group + "}"
			}
			return found
		})
	}
	use.Text = *text
	e.addTemplate(use)
}

var (
	// codeBefore and codeAfter match the text around braces that belong to a script or a URL template:
	// const {host} = location, `${path}`, ({query}) => and /files/{path}.
	codeBefore = regexp.MustCompile(`(?:\b(?:const|let|var|import|export)\s*|[$#%\\])$`)
	codeAfter  = regexp.MustCompile(`^\s*(?:=\s|\)\s*(?:=>|\{))`)
	// operandBefore matches the text that can precede a JavaScript object literal.
	operandBefore = regexp.MustCompile(`(?:[(,]|\s=|\breturn)\s*$`)
)

// warnBodyVariables warns about the first variable in a body that looks accidental, or the first misspelled
// group.
func (r *reader) warnBodyVariables(at place, respond *resourcev1.Respond, groups []string) {
	const context = 32 // bytes on each side
	body := respond.Body
	isScript := strings.Contains(respond.ContentType, "javascript") || strings.Contains(body, "<script")
	for _, m := range model.BracedWord.FindAllStringIndex(body, -1) {
		name := body[m[0]+1 : m[1]-1]
		before, after := body[max(0, m[0]-context):m[0]], body[m[1]:min(len(body), m[1]+context)]
		switch {
		case name[0] == '{':
		case model.VariableNames[name] == model.NoVariable && !slices.Contains(groups, name):
			if guess := visible.Nearest(name, groups); guess != "" {
				r.Warnf(at, "{%s} is not a capture group of the path regex, so it is literal text: did you mean {%s}?", name, guess)
				return
			}
		case codeBefore.MatchString(before), codeAfter.MatchString(after), isScript && operandBefore.MatchString(before),
			name == "path" && strings.HasSuffix(before, "/"):
			r.Warnf(at, "{%s} in the body is expanded as a variable: "+
				"use body: {literal: TEXT} to send the text as written", name)
			return
		}
	}
}

// warnHeaderVariables warns about the first nginx variable in a header value that looks accidental, because
// it appears in a credential, in prose, inside a word, or after another program's escape character.
func (r *reader) warnHeaderVariables(at place, text string, e *entry) {
	if syntax.InCredential(at) && syntax.NginxVariable.FindString(text) != text {
		r.Warnf(at, "a $ in the value is expanded as a variable: use {literal: TEXT} or {file: "+
			"NAME} to send the text as written")
		return
	}
	end := 0
	for _, m := range syntax.NginxVariable.FindAllStringIndex(text, -1) {
		found, before, after := text[m[0]:m[1]], text[end:m[0]], text[m[1]:]
		end = m[1]
		template, ok := syntax.NginxTemplates[strings.Trim(found, "${}")]
		if !ok {
			if template, ok = "{"+found[1:]+"}", slices.Contains(e.groups(), found[1:]); !ok {
				continue
			}
		}
		if accidentalBefore.MatchString(before) && !strings.Contains(text, "://") || strings.HasPrefix(after, " ") {
			r.Warnf(at, "%s is expanded as a variable: use %s if that is intended, or {literal: "+
				"TEXT} to send the text as written", found, template)
			return
		}
	}
}

var accidentalBefore = regexp.MustCompile(`(?:[$\\]|[^,;] |^[^/]*[A-Za-z0-9])$`)

// checkBody reports whether the body of a fixed response in e contains variables. It warns if there are too many or
// if they look accidental.
func (r *reader) checkBody(e *entry, o option[*resourcev1.Respond]) (hasVariables bool) {
	respond, at := o.Value, o.At
	if respond == nil || !strings.Contains(respond.Body, "{") || r.secrets[respond.Body] || isFileMarker(respond.Body) ||
		r.IsLiteral(at) {
		return false
	}
	t, err := model.ParseBody(respond.Body, e.groups())
	if err != nil || t.CountVariables() > model.MaxVariables {
		r.Warnf(at, "the body has more than %d variables, so it is sent literally: use fewer variables, or body: {literal: TEXT}",
			model.MaxVariables)
		return false
	}
	r.warnBodyVariables(at, respond, e.groups())
	return t.CountVariables() > 0
}
