package config

import (
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

var literalSection = section[option[string]]{
	form: "a text, or {literal: TEXT}",
	keys: []key[option[string]]{
		{name: "literal", form: "text", about: "sent exactly as written, without variables",
			read: func(r *reader, v value, text *option[string]) {
				take(text, v, func(v value) (string, bool) { return r.text(v, "a text in quotes") })
			}},
	},
}

// literal reads {literal: TEXT}.
func (r *reader) literal(v value) (string, bool) {
	var text option[string]
	literalSection.read(r, v, &text)
	r.markLiteral(v)
	return text.value, text.isSet()
}

// template reads a template, or {literal: TEXT} as a template without variables. form is what to write instead.
func (r *reader) template(v value, form string) (string, bool) {
	if v.node.Kind != yaml.MappingNode || r.schema == nil && !v.has("literal") {
		return r.text(v, form)
	}
	text, ok := r.literal(v)
	return model.EscapeTemplate(text), ok
}

func (r *reader) markLiteral(l located) {
	if r.literals == nil {
		r.literals = make(map[spot]bool)
	}
	r.literals[spotOf(l)] = true
}

func (r *reader) isLiteral(l located) bool { return r.literals[spotOf(l)] }

var (
	// codeBefore and codeAfter match the text around braces that belong to a script or a URL template:
	// const {host} = location, `${path}`, ({query}) => and /files/{path}.
	codeBefore = regexp.MustCompile(`(?:\b(?:const|let|var|import|export)\s*|[$#%\\])$`)
	codeAfter  = regexp.MustCompile(`^\s*(?:=\s|\)\s*(?:=>|\{))`)
	// operandBefore matches the text before an object in JavaScript.
	operandBefore = regexp.MustCompile(`(?:[(,]|\s=|\breturn)\s*$`)
)

// warnOfBodyVariables warns about the first variable of a body that looks accidental, or the first misspelled group.
func (r *reader) warnOfBodyVariables(at place, respond *resourcev1.Respond, groups []string) {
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
				r.warnf(at, "{%s} is not a group of the path, so it is literal text: did you mean {%s}?", name, guess)
				return
			}
		case codeBefore.MatchString(before), codeAfter.MatchString(after), isScript && operandBefore.MatchString(before),
			name == "path" && strings.HasSuffix(before, "/"):
			r.warnf(at, "{%s} in the body is a variable and is replaced: write body: {literal: TEXT} to send the text as written", name)
			return
		}
	}
}

// warnOfHeaderVariables warns about the first nginx variable of a header value that looks accidental: one in a
// credential, in prose or in a word, or after what other programs use to escape it.
func (r *reader) warnOfHeaderVariables(at place, text string, e *entry) {
	if isOfCredential(at) && nginxVariable.FindString(text) != text {
		r.warnf(at, "a $ in the value begins a variable, which is replaced: write {literal: TEXT} or {file: NAME} to send the text as written")
		return
	}
	end := 0
	for _, m := range nginxVariable.FindAllStringIndex(text, -1) {
		found, before, after := text[m[0]:m[1]], text[end:m[0]], text[m[1]:]
		end = m[1]
		template, ok := nginxTemplates[strings.Trim(found, "${}")]
		if !ok {
			if template, ok = "{"+found[1:]+"}", slices.Contains(e.groups(), found[1:]); !ok {
				continue
			}
		}
		if accidentalBefore.MatchString(before) && !strings.Contains(text, "://") || strings.HasPrefix(after, " ") {
			r.warnf(at, "%s is a variable and is replaced: write %s if that is intended, or {literal: TEXT} to send the text as written", found, template)
			return
		}
	}
}

var accidentalBefore = regexp.MustCompile(`(?:[$\\]|[^,;] |^[^/]*[A-Za-z0-9])$`)
