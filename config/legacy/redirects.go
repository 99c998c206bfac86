package legacy

import (
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
)

// maxRedirections is the maximum number of redirect_instructions entries. The limit is needed because each entry
// is compared with every location.
const maxRedirections = 10_000

// Redirect is an item of redirect_instructions: a 302 redirect from an exact path.
type Redirect struct {
	At       syntax.Place
	Path, To string
}

const redirectionForm = "a list such as [/old: /new]"

// Redirects reads redirect_instructions, which is a mapping or a list of mappings.
func (r *Decoder) Redirects(v syntax.Value, into *[]Redirect) {
	if v.Node.Kind == yaml.MappingNode {
		r.redirectionPairs(v, into)
		return
	}
	if syntax.IsNull(v.Node) {
		return
	}
	if v.Node.Kind != yaml.SequenceNode {
		r.Warnf(v, "has no effect: %s", syntax.WrongValueMessage(v.Node, "expected "+redirectionForm))
		return
	}
	for _, item := range v.Items() {
		if item.Node.Kind != yaml.MappingNode {
			r.Warnf(item, "has no effect: %s", syntax.WrongValueMessage(item.Node, "expected a path and its target, "+
				"such as /old: /new"))
			continue
		}
		r.redirectionPairs(item, into)
	}
}

func (r *Decoder) redirectionPairs(v syntax.Value, into *[]Redirect) {
	for name, child := range v.Entries() {
		if r.RecordsShape(child, func() syntax.Shape { return syntax.TextShape }) {
			continue
		}
		at := syntax.PlaceOf(name, child.Step)
		path, err := syntax.CheckPath(name.Value, false)
		to := strings.ReplaceAll(child.Node.Value, "{", "{{")
		switch {
		case err != nil:
			r.Warnf(at, "has no effect: %s", err)
		case child.Node.Kind != yaml.ScalarNode || to == "":
			r.Warnf(at, "has no effect: %s", syntax.WrongValueMessage(child.Node, "expected the redirect target, "+
				"such as "+path+": /new"))
		case strings.ContainsFunc(to, syntax.NeedsURLEscape) || len(to) > syntax.MaxRedirectBytes:
			r.Warnf(at, "has no effect: %s is not a valid redirect target: expected a URL or a path without spaces",
				visible.Quote(child.Node.Value))
		case len(*into) == maxRedirections:
			r.Warnf(at, "has no effect: too many redirects (limit %d); define the rest as redirect routes",
				maxRedirections)
			return
		default:
			if err := syntax.CheckRedirect(model.Template{{Literal: child.Node.Value}}); err != nil {
				r.Warnf(at, "has no effect: %s: %s", visible.Quote(child.Node.Value), err)
				continue
			}
			*into = append(*into, Redirect{at, path, to})
		}
	}
}

// TargetPath returns the target's normalized path, or "" if the target has a host.
func (one *Redirect) TargetPath() string {
	if !strings.HasPrefix(one.To, "/") {
		return ""
	}
	to := strings.ReplaceAll(one.To, "{{", "{")
	if end := strings.IndexAny(to, "?#"); end >= 0 {
		to = to[:end]
	}
	path, err := syntax.CheckPath(to, false)
	if err != nil {
		return ""
	}
	return path
}
