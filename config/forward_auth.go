package config

import (
	"errors"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// loginURL reads the template of auth.forward.login_url.
func (r authDecoder) loginURL(v value) string {
	text, ok := r.Template(v, "a URL such as https://login.example.com/start")
	switch {
	case !ok:
	case len(text) > syntax.MaxRedirectBytes:
		r.Errorf(v, "URL too long: %d bytes (limit %d)", len(text), syntax.MaxRedirectBytes)
	case strings.ContainsFunc(text, syntax.NeedsURLEscape):
		r.Errorf(v, "%s contains a character that is not valid in a URL: percent-encode it", quote(text))
	default:
		r.CheckTemplates([]syntax.TemplateUse{{At: v.Where(), Text: text, Check: checkLoginURL}}, nil)
	}
	return text
}

// checkLoginURL keeps the client's path and query out of everything before the login URL's query.
func checkLoginURL(t model.Template) error {
	if err := syntax.CheckRedirect(t); err != nil {
		return err
	}
	for _, part := range t {
		switch part.Variable {
		case model.NoVariable:
			if strings.ContainsAny(part.Literal, "?#") {
				return nil
			}
		case model.VariableScheme, model.VariableHost, model.VariablePort:
		default:
			return errors.New("only {scheme}, {host} and {port} are allowed before the query: " +
				"use other variables in a parameter, such as ?rd={path}")
		}
	}
	return nil
}

// serviceHeaders reads auth.forward.headers, sorted by name. Routes share an auth policy, so the
// templates have no regex groups.
func (r authDecoder) serviceHeaders(v value) (out []*resourcev1.Field) {
	headers := headerDecoder{r.fileReader}
	edits := newFieldEdits(newEntry(v.Where()), true)
	r.EachPair(v, `a mapping such as {X-Scheme: "{scheme}"}`, func(name string, child value) {
		same := func(f *resourcev1.Field) bool { return strings.EqualFold(f.Name, name) }
		switch {
		case !headers.fieldName(child, name, edits, false):
		case strings.EqualFold(name, "host"):
			r.Errorf(child, "Host is taken from url: remove it, or set X-Forwarded-Host")
		case len(out) == syntax.MaxEdits:
			r.Errorf(child, "too many headers (limit %d)", syntax.MaxEdits)
		case slices.ContainsFunc(out, same):
			r.Errorf(child, "duplicate key (names are case-insensitive): remove one of them")
		default:
			if text, ok := headers.fieldValue(child, name, edits); ok {
				out = append(out, &resourcev1.Field{Name: name, Value: text})
			}
		}
	})
	r.CheckTemplates(edits.entry.templates, nil)

	slices.SortFunc(out, func(a, b *resourcev1.Field) int {
		return strings.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name))
	})
	return out
}
