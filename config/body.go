package config

import (
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
)

// wordsInBraces returns the words in single braces.
func wordsInBraces(text string) (words []string) {
	for _, found := range model.BracedWord.FindAllString(text, syntax.MaxProblems) {
		if found[1] != '{' {
			words = append(words, found[1:len(found)-1])
		}
	}
	return words
}

// checkBody finds out whether the body of respond has variables.
func (r *reader) checkBody(e *entry) {
	respond, at := e.respond.Value, e.respond.At
	if respond == nil || !strings.Contains(respond.Body, "{") || r.secrets[respond.Body] || isFileMarker(respond.Body) || r.IsLiteral(at) {
		return
	}
	t, err := model.ParseBody(respond.Body, e.groups())
	if err != nil || t.CountVariables() > model.MaxVariables {
		r.Warnf(at, "the body has more than %d variables, so it is sent literally: write fewer, or body: {literal: TEXT}", model.MaxVariables)
		return
	}
	r.warnOfBodyVariables(at, respond, e.groups())
	if t.CountVariables() > 0 {
		e.ownExtras().bodyHasVariables = true
	}
}
