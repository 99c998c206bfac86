package nginx

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/convert/model"
)

// request is the request processing state at a given point in the config. It is passed by value.
type request struct {
	*converter
	server *server
	scope  *scope
	// block is the server or location that supplies the content.
	block *directive
	// variables holds the values assigned by set directives. A variable whose entry is missing or nil has an
	// unknown value.
	variables map[string]*string
	// groups is the regex whose capture groups $1, $2, etc. refer to, or nil.
	groups *pathRegex
	// rewritten is the result of a rewrite with the break flag.
	rewritten *model.Rewrite
}

// location is a location block with its modifier: "", "=", "^~", "~", "~*" or "@".
type location struct {
	*directive
	modifier, path string
}

func locationOf(d *directive) location {
	if len(d.Args) > 1 {
		return location{d, d.Arg(0), d.Arg(1)}
	}
	for _, modifier := range []string{"=", "^~", "~*", "~", "@"} {
		if path, ok := strings.CutPrefix(d.Arg(0), modifier); ok {
			return location{d, modifier, path}
		}
	}
	return location{d, "", d.Arg(0)}
}

func (l location) isPrefix() bool { return l.modifier == "" || l.modifier == "^~" }
func (l location) isRegex() bool  { return strings.HasPrefix(l.modifier, "~") }

func (l location) prefix() *model.Cond { return model.Path(model.Decoded.Prefix(l.path)) }

// nested returns the locations in the current block. The prefixes are sorted by length, longest first.
func (r request) nested() (exact, prefixes, regexes []location) {
	for _, d := range r.scope.own("location") {
		switch l := locationOf(d); {
		case l.isRegex():
			regexes = append(regexes, l)
		case r.block.Name == "location" && locationOf(r.block).isRegex(): // nginx never selects these
		case l.isPrefix():
			prefixes = append(prefixes, l)
		case l.modifier == "=":
			exact = append(exact, l)
		}
	}
	slices.SortStableFunc(prefixes, func(a, b location) int { return len(b.path) - len(a.path) })
	return exact, prefixes, regexes
}

func (r request) enter(l location) request {
	r.scope, r.block = r.scope.inner(l.directive), l.directive
	return r
}

// locations returns the rules that select a location within the current block. The block itself handles
// unmatched requests.
func (r request) locations() []model.Rule { return append(r.finalMatches(nil), r.prefixMatches()...) }

// finalMatches returns the rules that take precedence over the longest prefix location: exact locations, then
// the regex locations nested in that prefix location, then the regex locations of this block unless the prefix
// has the ^~ modifier. outer holds the regex locations of the enclosing blocks, which a nested ^~ does not
// disable.
func (r request) finalMatches(outer []model.Rule) (rules []model.Rule) {
	exact, prefixes, regexLocations := r.nested()
	var regexes []model.Rule
	for _, l := range regexLocations {
		inner := r.enter(l)
		var when *model.Cond
		when, inner.groups = r.pathRegex(l.directive, l.path, l.modifier == "~*")
		regexes = append(regexes, model.Rule{At: l.Position, When: when, Block: inner.locations()})
	}
	for _, l := range exact {
		rules = append(rules, model.Rule{At: l.Position, When: model.Path(model.Decoded.Exact(l.path)), Block: r.enter(l).handle()})
	}
	rules = append(rules, r.slashRedirects(slices.Concat(exact, prefixes))...)
	for i, l := range prefixes {
		inner := r.enter(l)
		var block []model.Rule
		if l.modifier == "^~" && regexes != nil {
			block = slices.Concat(inner.finalMatches(outer), outer, inner.prefixMatches())
		} else if block = inner.finalMatches(slices.Concat(regexes, outer)); block == nil {
			continue
		}
		when := l.prefix()
		for _, longer := range prefixes[:i] {
			if strings.HasPrefix(longer.path, l.path) && (longer.modifier != "^~" || regexes == nil) {
				when = model.And(when, model.Not(longer.prefix()))
			}
		}
		rules = append(rules, model.Rule{At: l.Position, When: when, Block: block})
	}
	return append(rules, regexes...)
}

// prefixMatches returns the rules that select the longest matching prefix location within the current block.
func (r request) prefixMatches() (rules []model.Rule) {
	_, prefixes, _ := r.nested()
	for _, l := range prefixes {
		rules = append(rules, model.Rule{At: l.Position, When: l.prefix(), Block: r.enter(l).prefixMatches()})
		if l.path == "/" {
			return rules
		}
	}
	if r.block.Name == "server" {
		return append(rules, r.content()...)
	}
	return append(rules, r.handle()...)
}

// slashRedirects returns the redirects from /a to /a/ that nginx adds for a proxied location /a/.
func (r request) slashRedirects(all []location) (rules []model.Rule) {
	taken := map[string]bool{}
	for _, l := range all {
		taken[l.path] = true
	}
	for _, l := range all {
		bare, ok := strings.CutSuffix(l.path, "/")
		if !ok || bare == "" || taken[bare] {
			continue
		}
		// An exact location and a prefix location can have the same path. Either can enable the trailing-slash
		// redirect, but the redirect uses the settings of the exact location.
		if !slices.ContainsFunc(l.Block, func(d *directive) bool { return strings.HasSuffix(d.Name, "_pass") }) {
			continue
		}
		inner := r.enter(all[slices.IndexFunc(all, func(other location) bool { return other.path == l.path })])
		action := model.Status(http.StatusNotFound)
		if inner.scope.find("internal") == nil {
			to := model.Literal(model.Decoded.Encode(l.path))
			action = inner.withHeaders(&model.Action{Redirect: &model.Redirect{To: to, Status: http.StatusMovedPermanently}})
		}
		at := model.Position{File: l.File, Line: l.Line}
		rules = append(rules, model.Rule{
			At: at, Name: inner.routeName(), When: model.Path(model.Decoded.Exact(bare)), Do: action,
		})
	}
	return rules
}

// handle returns the rules of the selected location.
func (r request) handle() (rules []model.Rule) {
	if r.scope.find("internal") != nil {
		return r.do(model.Status(http.StatusNotFound))
	}
	for s := r.scope; s != r.server.scope; s = s.outer {
		rules = append(rules, r.unsupported(s.block)...)
	}
	// For other methods, nginx switches to the limit_except block, which inherits no rewrite directives.
	if d := first(r.scope.own("limit_except")); d != nil {
		methods := strings.Fields(strings.ToUpper(strings.Join(d.Args, " ")))
		if slices.Contains(methods, "GET") {
			methods = append(methods, "HEAD")
		}
		limited := r
		limited.scope = r.scope.inner(d)
		block := append(r.unsupported(d.Block), limited.content()...)
		if pass := first(limited.scope.own("proxy_pass")); pass != nil {
			block = r.close(pass, "not supported within limit_except")
		}
		rules = append(rules, model.Rule{At: d.Position, When: model.Not(model.Methods(methods...)), Block: block})
	}
	return append(rules, r.script(r.block.Block, request.content)...)
}

func (r request) do(a *model.Action) []model.Rule {
	return []model.Rule{{At: r.block.Position, Name: r.routeName(), Do: a}}
}

// routeName returns the server's first name and the start of the location's path.
func (r request) routeName() string {
	host := "default"
	if hosts, _ := r.server.hosts(); hosts != nil {
		host = hosts[0]
	}
	path, _, _ := strings.Cut(locationOf(r.block).path, "(?!") // the route does not match what follows
	return fmt.Sprintf("%.64s %.24s", host, path)
}

func (r request) close(d *directive, message string) []model.Rule {
	return []model.Rule{r.Close(d.Position, "%s: %s", d, message)}
}

// pathRegex is a regex that matches the path.
type pathRegex struct {
	*model.Pattern
	text  string
	names []string // capture group names
}

var (
	// finalLookahead matches a regex that ends with a negative lookahead for a literal, such as /\.(?!well-known).*
	finalLookahead = regexp.MustCompile(`^([^|]*)\(\?!((?:[\w/-]|\\[./-])+)\)(?:\.\*\$?)?$`)
	lookaround     = regexp.MustCompile(`\(\?<?[=!][^()\\]*(?:\\.[^()\\]*)*\)`)
)

// pathRegex returns the condition for a PCRE regex on the path. The regex is nil if the condition is unknown.
func (c *converter) pathRegex(d *directive, text string, fold bool) (*model.Cond, *pathRegex) {
	flags := ""
	if fold {
		flags = "(?i)"
	}
	if m := finalLookahead.FindStringSubmatch(text); m != nil {
		// Emulate the negative lookahead by matching paths that end or differ before the end of its literal.
		literal, differs := strings.ReplaceAll(m[2], `\`, ""), ""
		for i := len(literal) - 1; i >= 0; i-- {
			char := regexp.QuoteMeta(literal[i : i+1])
			if differs != "" {
				differs = "|" + char + differs
			}
			differs = "(?:$|[^" + char + "]+" + differs + ")"
		}
		text = m[1] + differs
	}
	p, err := model.Decoded.Regex(flags + text)
	if err == nil {
		if e, err := regexp.Compile(text); err == nil {
			return model.Path(p), &pathRegex{p, text, e.SubexpNames()}
		}
	}
	unknown := c.UnknownURL(d.Position, "%s: unsupported regex: use RE2 syntax", d)
	if wider, err := model.Decoded.Regex(flags + lookaround.ReplaceAllString(text, "(?:)")); err == nil {
		return model.And(model.Path(wider), unknown), nil
	}
	return unknown, nil
}
