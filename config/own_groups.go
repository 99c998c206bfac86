package config

import (
	"regexp"
	"regexp/syntax"
	"slices"

	"github.com/pyserve/pyserve/config/model"
)

// ownReference matches a group in the syntax of other programs: $1, ${1}, ${name} and \1.
var ownReference = regexp.MustCompile(`\$([0-9]+)|\$\{(\w+)\}|\\([0-9])`)

// ownTemplate registers a template with the groups of an expression of its own. If there is none, it has those of the route's path. text
// receives the template in our syntax.
func (r rewriteDecoder) ownTemplate(e *entry, at place, text *string, own *syntax.Regexp, check func(model.Template) error) {
	use := templateUse{at: at, check: check, into: text}
	if own != nil && !r.IsLiteral(at) {
		use.groups = model.GroupsOf(own.CapNames())
		*text = ownReference.ReplaceAllStringFunc(*text, func(found string) string {
			m := ownReference.FindStringSubmatch(found)
			if group := m[1] + m[2] + m[3]; slices.Contains(use.groups, group) {
				return "{" + group + "}"
			}
			return found
		})
	}
	use.text = *text
	e.addTemplate(use)
}
