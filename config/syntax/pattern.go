package syntax

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/pyserve/pyserve/config/syntax/yamltext"
	"github.com/pyserve/pyserve/config/visible"
)

// PlainPrefix converts a trailing-wildcard pattern such as "/api/*" or "/api/**" to the equivalent path prefix.
// It reports false if text is not such a pattern.
func PlainPrefix(text string) (string, bool) {
	rest, ok := strings.CutSuffix(strings.TrimSuffix(text, "*"), "*")
	if text == "*" || !ok && strings.HasSuffix(text, "/*") {
		rest, ok = strings.TrimSuffix(text, "*"), true
	}
	if !ok || rest != "" && (rest[0] != '/' || !strings.HasSuffix(rest, "/")) {
		return text, false
	}
	return cmp.Or(strings.TrimSuffix(rest, "/"), "/"), true
}

// Path patterns of other proxies and frameworks.
var (
	// unfilled matches an unexpanded placeholder.
	unfilled = regexp.MustCompile(`\$\{[^}]*\}?|\{\{.*|<%.*`)
	// expressionPart matches regex syntax that is unlikely in a path.
	expressionPart = regexp.MustCompile(`\.[*+]|\\[a-zA-Z.]|\(\?|\[[^\]]*[-^\\][^\]]*\]|\][*+?{]|\([^)]*\|`)
	// parameter matches {id}, {id:[0-9]+}, {*rest}, {rest...}, <int:id>, [id], [...rest], :id and *rest.
	parameter = regexp.MustCompile(`\{(\*?)([A-Za-z_][\w-]*)(\.\.\.|[*+?])?(?::([^{}]*(?:\{[0-9,]+\}[^{}]*)?))?\}|` +
		`<(?:(\w+):)?([A-Za-z_]\w*)>|\[(\.\.\.)?([A-Za-z_]\w*)\]|(^|/):([A-Za-z_]\w*)(?:\(([^()]*)\))?\??|/\*([A-Za-z_]\w*)$`)
	star = regexp.MustCompile(`(^|/)(\*\*?)(/|$)|/\*\.\w+$|[\w-]\*$`)
	// startOfSegment matches a wildcard within a path segment, such as "/api*", which in Caddy also matches
	// "/apis".
	startOfSegment = regexp.MustCompile(`[\w-]\*$`)
	// matcher matches a Traefik rule matcher.
	matcher = regexp.MustCompile("\\b(Host|HostSNI|HostRegexp|PathPrefix|PathRegexp|PathRegex|Path|Method|Headers?|" +
		"HeadersRegexp|HeaderRegexp|Query|QueryRegexp|ClientIP)\\(((?:\\s*(?:`[^`]*`|'[^']*'|\"[^\"]*\")\\s*,?)+)\\)")
	quotedArg = regexp.MustCompile("`([^`]*)`|'([^']*)'|\"([^\"]*)\"")
	// directive matches an nginx or Caddy directive before a path.
	directive = regexp.MustCompile(`^(?:location|handle|handle_path|route|path|path_regexp|redir|reverse_proxy|ProxyPass|Location)\s+`)
	// withMethod matches "GET /api" and "GET,POST:/api".
	withMethod = regexp.MustCompile(`^([A-Z]+(?:[,|] ?[A-Z]+)*)(?: |: ?)(/.*)$`)
	// choices matches a shell brace expansion such as "{a,b}".
	choices = regexp.MustCompile(`\{([^{},/]*(?:,[^{},/]*)+)\}`)
)

// PatternAdvice suggests a replacement for a path that looks like a pattern, or returns "". The regex callback
// formats a regex in the syntax of the current config section.
func PatternAdvice(text string, regex func(string) string) string {
	if isPlainPath(text) {
		return ""
	}
	trimmed := strings.TrimFunc(text, func(c rune) bool {
		return unicode.IsSpace(c) || unicode.Is(unicode.Cf, c) || strings.ContainsRune("“”„‘’«»\"'`", c)
	})
	switch {
	case unfilled.MatchString(text):
		return yamltext.PlaceholderMessage(unfilled.FindString(text))
	case trimmed != text && strings.HasPrefix(trimmed, "/"):
		return fmt.Sprintf("%s has spaces or quotes around the path: use %s",
			visible.Quote(text), visible.Quote(trimmed))
	case matcher.MatchString(text):
		return ruleAdvice(text, regex)
	case withMethod.MatchString(text):
		found := withMethod.FindStringSubmatch(text)
		methods := strings.FieldsFunc(found[1], func(c rune) bool { return strings.ContainsRune(", |", c) })
		path, _ := PlainPrefix(found[2])
		return fmt.Sprintf("%s has a method before the path: use methods: [%s] and path: %s",
			visible.Quote(text), strings.Join(methods, ", "), path)
	case directive.MatchString(text):
		rest := directive.ReplaceAllString(text, "")
		path, _ := PlainPrefix(rest)
		return cmp.Or(PatternAdvice(path, regex),
			fmt.Sprintf("%s must contain only a path: use %s", visible.Quote(text), visible.Quote(path)))
	case strings.HasPrefix(text, "$") && NginxVariableIn(text) != "":
		return fmt.Sprintf(`%s is literal text in a path: use the request path, or "/" to match every path`,
			visible.Quote(text))
	case strings.HasPrefix(text, "@"):
		return fmt.Sprintf("%s is a Caddy named matcher: use its path", visible.Quote(text))
	case strings.HasPrefix(text, "!"):
		return fmt.Sprintf("%s is a negated path: add one route for %s and another for all other paths",
			visible.Quote(text), visible.Quote(strings.TrimSpace(text[1:])))
	case strings.HasPrefix(text, "*") && !strings.Contains(text[1:], "*"):
		return fmt.Sprintf(`"*" is literal text in a path: use %s`, regex(globToRegex(text[1:])+"$"))
	case strings.HasPrefix(text, "^~"):
		return fmt.Sprintf("%s is an nginx location: use %s",
			visible.Quote(text), visible.Quote(strings.TrimSpace(text[2:])))
	case strings.HasPrefix(text, "="):
		return fmt.Sprintf("%s is an nginx location: use match: exact and path: %s",
			visible.Quote(text), strings.TrimSpace(text[1:]))
	case strings.HasPrefix(text, "~*"):
		return fmt.Sprintf("%s is a regular expression: use %s",
			visible.Quote(text), regex("(?i)"+strings.TrimSpace(text[2:])))
	case strings.HasPrefix(text, "~"):
		return fmt.Sprintf("%s is a regular expression: use %s",
			visible.Quote(text), regex(strings.TrimSpace(text[1:])))
	case strings.HasPrefix(text, "^"):
		return fmt.Sprintf("%s is a regular expression: use %s", visible.Quote(text), regex(text))
	case !strings.HasPrefix(text, "/"):
		return ""
	}
	if name := NginxVariableIn(text); name != "" || GroupReference.MatchString(text) {
		return fmt.Sprintf("%s is literal text in a path: use the request path, or %s to match every path",
			visible.Quote(cmp.Or(name, GroupReference.FindString(text))), visible.Quote("/"))
	}
	if rest, ok := strings.CutSuffix(text, "/..."); ok {
		return fmt.Sprintf(`"..." is literal text in a path: use %s for everything under it`,
			visible.Quote(cmp.Or(rest, "/")))
	}
	if paths := severalPaths(text); paths != nil {
		return fmt.Sprintf("%s contains %d paths: add a route for each of %s", visible.Quote(text), len(paths),
			strings.Join(paths, " and "))
	}
	if rest, ok := strings.CutSuffix(text, "*"); ok && !strings.HasSuffix(rest, "/") &&
		!strings.ContainsAny(rest, `*{:<.()\\[`) && startOfSegment.MatchString(text) {
		return fmt.Sprintf(`"*" is literal text in a path: use %s to match the whole subtree, or %s`,
			visible.Quote(rest), regex("^"+globToRegex(rest)))
	}
	if named := parameter.MatchString(text); named || star.MatchString(text) {
		what := `"*" is literal text in a path`
		if found := parameter.FindString(text); named {
			what = visible.Quote(strings.TrimPrefix(found, "/")) + " is literal text in a path"
		}
		return what + ": use " + regex(patternToRegex(text))
	}
	if choices.MatchString(text) {
		rest, expression := text, ""
		for m := choices.FindStringSubmatchIndex(rest); m != nil; m = choices.FindStringSubmatchIndex(rest) {
			expression += globToRegex(rest[:m[0]]) +
				"(" + strings.ReplaceAll(globToRegex(rest[m[2]:m[3]]), ",", "|") + ")"
			rest = rest[m[1]:]
		}
		return fmt.Sprintf("%s is literal text in a path: use %s",
			visible.Quote(choices.FindString(text)), regex("^"+expression+globToRegex(rest)+"(/|$)"))
	}
	if expressionPart.MatchString(text) {
		return fmt.Sprintf("%s is a regular expression: use %s", visible.Quote(text), regex("^"+text))
	}
	return ""
}

// isPlainPath reports whether a path contains no pattern characters. It is the fast path for large configs.
func isPlainPath(text string) bool {
	for i := range len(text) {
		switch c := text[i]; {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '/', c == '-', c == '_', c == '%', c == '~' && i > 0:
		case c == '.' && !strings.HasSuffix(text, "..."):
		default:
			return false
		}
	}
	return strings.HasPrefix(text, "/")
}

// ruleAdvice translates a Traefik rule into route keys.
func ruleAdvice(text string, regex func(string) string) string {
	var hosts, methods, paths []string
	for _, call := range matcher.FindAllStringSubmatch(text, -1) {
		for _, m := range quotedArg.FindAllStringSubmatch(call[2], -1) {
			switch value := m[1] + m[2] + m[3]; call[1] {
			case "Host", "HostSNI":
				hosts = append(hosts, value)
			case "HostRegexp":
				return fmt.Sprintf(`%s is a Traefik rule: `+
					`use hosts, such as "*.example.com" for any subdomain of example.com`,
					visible.Quote(text))
			case "Method":
				methods = append(methods, value)
			case "PathPrefix":
				paths = append(paths, visible.Quote(value))
			case "Path":
				paths = append(paths, "match: exact and path: "+value)
			case "PathRegexp", "PathRegex":
				paths = append(paths, regex(value))
			}
		}
	}
	var keys []string
	if hosts != nil {
		keys = append(keys, "hosts: ["+strings.Join(hosts, ", ")+"]")
	}
	if methods != nil {
		keys = append(keys, "methods: ["+strings.Join(methods, ", ")+"]")
	}
	switch {
	case len(paths) > 1:
		keys = append(keys, "a route for each path, "+strings.Join(paths, " and "))
	case len(paths) == 1 && keys != nil && paths[0][0] == '"':
		keys = append(keys, "path: "+strings.Trim(paths[0], `"`))
	case len(paths) == 1:
		keys = append(keys, paths[0])
	}
	if keys == nil {
		return fmt.Sprintf("%s is a Traefik rule: use path, hosts, methods, headers and query", visible.Quote(text))
	}
	return fmt.Sprintf("%s is a Traefik rule: use %s", visible.Quote(text), strings.Join(keys, " and "))
}

// severalPaths splits "/a|/b", "/a, /b" or "/a /b". It returns nil for a single path.
func severalPaths(text string) []string {
	paths := strings.FieldsFunc(strings.ReplaceAll(text, ",/", " /"), func(c rune) bool { return c == '|' || c == ' ' })
	for i := range paths {
		paths[i] = strings.TrimSuffix(paths[i], ",")
	}
	if len(paths) < 2 || slices.ContainsFunc(paths,
		func(path string) bool { return !strings.HasPrefix(path, "/") || strings.ContainsAny(path, `()[]{}\`) }) {
		return nil
	}
	return paths
}

// converters maps path parameter types, such as Starlette's {id:int}, to regexes.
var converters = map[string]string{
	"int": "[0-9]+", "long": "[0-9]+", "float": "[0-9.]+", "path": ".*", "str": "[^/]+", "string": "[^/]+",
	"slug": "[^/]+", "alpha": "[A-Za-z]+",
	"uuid": "[0-9A-Fa-f-]+", "guid": "[0-9A-Fa-f-]+",
}

// patternToRegex translates a path with parameters and wildcards into a regex.
func patternToRegex(path string) string {
	var out strings.Builder
	seen := []string{"path", "host", "query", "client_ip"}
	group := func(name, inner string) string {
		name = strings.ReplaceAll(name, "-", "_")
		for slices.Contains(seen, name) {
			name += "_"
		}
		seen = append(seen, name)
		return "(?P<" + name + ">" + inner + ")"
	}
	for path != "" {
		found := parameter.FindStringSubmatchIndex(path)
		if found == nil {
			break
		}
		part := func(i int) string {
			if found[2*i] < 0 {
				return ""
			}
			return path[found[2*i]:found[2*i+1]]
		}
		out.WriteString(globToRegex(path[:found[0]]))
		inner := cmp.Or(converters[part(4)+part(5)], part(4)+part(11), "[^/]+")
		switch {
		case part(3) == "?" || path[found[1]-1] == '?':
			inner = "[^/]*"
		case part(3) == "+":
			inner = ".+"
		case part(1)+part(3)+part(7)+part(12) != "":
			inner = ".*"
		}
		if strings.HasPrefix(path[found[0]:], "/") {
			out.WriteByte('/')
		}
		out.WriteString(group(part(2)+part(6)+part(8)+part(10)+part(12), inner))
		path = path[found[1]:]
	}
	return "^" + out.String() + globToRegex(path) + "$"
}

// globToRegex translates a glob into a regex: "*" matches within a segment, "**" across segments.
func globToRegex(text string) string {
	normal, err := NormalizeEncoding(text)
	if err != nil {
		normal = text
	}
	return strings.NewReplacer(`\*\*`, ".*", `\*`, "[^/]*").Replace(regexp.QuoteMeta(normal))
}
