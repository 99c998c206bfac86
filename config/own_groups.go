package config

import (
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
)

// GroupsOf returns the groups of an expression as the templates next to it name them: by number, and by name. names are those of
// [regexp.Regexp.SubexpNames].
func GroupsOf(names []string) []string {
	groups := make([]string, 0, 2*len(names))
	for i := range names {
		groups = append(groups, strconv.Itoa(i))
	}
	for _, name := range names {
		if name != "" {
			groups = append(groups, name)
		}
	}
	return groups
}

// GroupIndex returns the index of a group that [GroupsOf] has returned. A number that the expression does not have is a name, as in (?P<404>.*).
func GroupIndex(e *regexp.Regexp, group string) int {
	if i, err := strconv.Atoi(group); err == nil && i <= e.NumSubexp() && strconv.Itoa(i) == group {
		return i
	}
	return e.SubexpIndex(group)
}

// ownReference matches a group in the syntax of other programs: $1, ${1}, ${name} and \1.
var ownReference = regexp.MustCompile(`\$([0-9]+)|\$\{(\w+)\}|\\([0-9])`)

// ownTemplate registers a template with the groups of an expression of its own. If there is none, it has those of the route's path. text
// receives the template in our syntax.
func (r *reader) ownTemplate(e *entry, at place, text *string, own *syntax.Regexp, check func(Template) error) {
	use := templateUse{at: at, check: check, into: text}
	if own != nil && !r.isLiteral(at) {
		use.groups = GroupsOf(own.CapNames())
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
