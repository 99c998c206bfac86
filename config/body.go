package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// braced matches a word in braces, with all braces before it.
var braced = regexp.MustCompile(`\{+\w+\}`)

// wordsInBraces returns the words in single braces.
func wordsInBraces(text string) (words []string) {
	for _, found := range braced.FindAllString(text, MaxProblems) {
		if found[1] != '{' {
			words = append(words, found[1:len(found)-1])
		}
	}
	return words
}

// ParseBody parses the body of a response. Unlike in other templates, only a variable or one of groups in single braces is not literal: bodies are
// often JSON, or pages with templates such as {{path}} for the browser. The result has one part if the body has no variables.
func ParseBody(text string, groups []string) (Template, error) {
	var parts Template
	rest := 0
	for _, m := range braced.FindAllStringIndex(text, -1) {
		name := text[m[0]+1 : m[1]-1]
		part := TemplatePart{Variable: variableNames[name]}
		if slices.Contains(groups, name) {
			part = TemplatePart{Variable: VariableGroup, Group: name}
		}
		if part.Variable == NoVariable {
			continue
		}
		if m[0] > rest {
			parts = append(parts, TemplatePart{Literal: text[rest:m[0]]})
		}
		// Texts between the variables are parts, too. Adjacent variables are counted by checkBody, because nodes must accept stored bodies.
		if parts, rest = append(parts, part), m[1]; len(parts) > 2*maxVariables {
			return nil, fmt.Errorf("the body has more than %d variables: write fewer", maxVariables)
		}
	}
	if rest < len(text) {
		parts = append(parts, TemplatePart{Literal: text[rest:]})
	}
	return parts, nil
}

func (t Template) countVariables() (n int) {
	for _, part := range t {
		if part.Variable != NoVariable {
			n++
		}
	}
	return n
}

// checkBody finds out whether the body of respond has variables.
func (r *reader) checkBody(e *entry) {
	respond, at := e.respond.value, e.respond.at
	if respond == nil || !strings.Contains(respond.Body, "{") || r.secrets[respond.Body] || isFileMarker(respond.Body) || r.isLiteral(at) {
		return
	}
	t, err := ParseBody(respond.Body, e.groups())
	if err != nil || t.countVariables() > maxVariables {
		r.warnf(at, "the body has more than %d variables, so it is sent literally: write fewer, or body: {literal: TEXT}", maxVariables)
		return
	}
	r.warnOfBodyVariables(at, respond, e.groups())
	if t.countVariables() > 0 {
		e.ownExtras().bodyHasVariables = true
	}
}

// respondDetails describes how the respond option differs between two routes; a is nil for a new route.
func respondDetails(a, b *resourcev1.Route) []string {
	details := policyDetails("respond", a.GetRespond(), b.GetRespond())
	if len(details) == 0 && a.GetRespondVariables() != b.GetRespondVariables() {
		return []string{fmt.Sprintf("respond: variables in the body %v → %v", a.GetRespondVariables(), b.GetRespondVariables())}
	}
	return details
}
