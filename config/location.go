package config

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// location is one of PyServe's regex_locations, as written. answer is its return key.
type location struct {
	at      place
	pattern string

	proxyPass, returned       option[string]
	contentType, cacheControl option[string]
	body                      option[string]
	headers                   []headerLine
	timeout                   option[time.Duration]
}

const noFiles = "nodes do not serve files: write proxy_pass with the address of a web server"

// locationSection declares the keys of a location.
var locationSection = section[location]{
	form: `a mapping such as {proxy_pass: "http://localhost:3000"}`,
	keys: []key[location]{
		{name: "proxy_pass", form: "URL", about: "the backend; a path in the URL replaces the part that the pattern matched, and may contain groups of the pattern: `http://backend:3000/v{version}/{rest}`",
			read: func(r *reader, v value, l *location) {
				take(&l.proxyPass, v, func(v value) (string, bool) { return r.text(v, `a URL such as "http://localhost:3000"`) })
			}},
		{name: "return", form: "status, and a text or the target of a redirect", about: "a response without a backend: `200 OK`, `404`, `301 https://example.com/`",
			read: func(r *reader, v value, l *location) {
				take(&l.returned, v, func(v value) (string, bool) { return r.text(v, `a status and a text such as "200 OK"`) })
			}},
		{name: "body", form: "text", about: "the response body, instead of the text of `return`",
			read: func(r *reader, v value, l *location) {
				take(&l.body, v, func(v value) (string, bool) { return r.text(v, "a text such as OK") })
			}},
		{name: "content_type", form: "media type", initial: "text/plain", about: "the type of the response body",
			read: func(r *reader, v value, l *location) { take(&l.contentType, v, r.mediaType) }},
		{name: "headers", form: "list of \"Name: value\"", about: "set in the request to the backend; set in the response with `return`, and for fields that only responses have, such as X-Frame-Options; `{group}` is a group of the pattern, `$remote_addr` the client's address",
			read: func(r *reader, v value, l *location) { l.headers = r.headerLines(v) }},
		{name: "cache_control", form: "text", about: "the Cache-Control of the response",
			read: func(r *reader, v value, l *location) {
				take(&l.cacheControl, v, func(v value) (string, bool) { return r.text(v, "a text such as no-cache") })
			}},
		{name: "timeout", form: "number of seconds", about: "the time limit for the start of the response, and for a transfer without progress",
			read: func(r *reader, v value, l *location) { take(&l.timeout, v, r.seconds) }},
		{name: "root", use: unused, note: noFiles},
		{name: "index_file", use: unused, note: noFiles},
		{name: "spa_fallback", use: unused, note: noFiles},
		{name: "exclude_patterns", use: unused, note: noFiles},
		{name: "vibe_serving", use: unused, note: "nodes do not create pages: write proxy_pass with the address of a server that does"},
		{name: "auth", use: misplaced, note: noAuthentication},
		{name: "auth_basic", use: misplaced, note: noAuthentication},
		{name: "allow", use: misplaced, note: noAddressRules},
		{name: "deny", use: misplaced, note: noAddressRules},
		{name: "add_header", use: misplaced, note: `write headers, a list such as ["X-Frame-Options: DENY"]`},
		{name: "proxy_set_header", use: misplaced, note: `write headers, a list such as ["X-Client: $remote_addr"]`},
		{name: "proxy_connect_timeout", use: misplaced, note: "write timeout, in seconds"},
		{name: "proxy_read_timeout", use: misplaced, note: "write timeout, in seconds"},
		{name: "proxy_send_timeout", use: misplaced, note: "write timeout, in seconds"},
		{name: "expires", use: misplaced, note: "write cache_control, such as max-age=3600"},
		{name: "rewrite", use: misplaced, note: `write the path in proxy_pass, such as "http://backend:3000/new/"`},
		{name: "alias", use: misplaced, note: noFiles},
		{name: "try_files", use: misplaced, note: noFiles},
	},
}

// seconds reads a duration in PyServe's form, a number of seconds.
func (r *reader) seconds(v value) (time.Duration, bool) {
	text, ok := r.text(v, "a number of seconds such as 30")
	if !ok {
		return 0, false
	}
	n, err := strconv.ParseFloat(text, 64)
	if least := leastLimit.Seconds(); err != nil || !(n >= least && n <= mostLimit.Seconds()) {
		r.errorf(v, "%s is not a number of seconds from %v to %v: write one such as 30", quote(text), least, mostLimit.Seconds())
		return 0, false
	}
	return time.Duration(n * float64(time.Second)), true
}

func (l *location) entry(r *reader) *entry {
	before := r.errorCount()
	e := newPathEntry(l.at, "regex", l.pattern)
	e.stripPath = option[bool]{false, l.at}
	switch path := l.pattern; l.precedence() {
	case 0:
		e.match.value, e.path.value = "exact", path[1:]
		r.checkPath(e)
	case 1:
		e.path.value = path[1:]
		if rest, folded := strings.CutPrefix(path, "~*"); folded {
			e.path.value = "(?i)" + rest
		}
		if l.checkPython(r, e.path.value) {
			r.checkRegex(e)
		}
	case 4:
		e.path.value = "^/"
	default:
		l.prefix(r, e)
	}
	if r.errorCount() > before {
		return e // the checks below need a valid pattern
	}
	switch {
	case l.returned.isSet() && l.proxyPass.isSet():
		r.errorf(l.returned.at, "cannot be combined with proxy_pass: delete one of them")
	case l.returned.isSet():
		l.applyReturn(r, e)
	case l.proxyPass.isSet():
		l.applyProxyPass(r, e)
	default:
		// Without a route here, another location would receive these requests.
		r.warnf(l.at, "has neither proxy_pass nor return: its requests get 404 unless a route of server.reverse_proxy matches")
		e.respond = option[*resourcev1.Respond]{&resourcev1.Respond{Status: 404}, l.at}
		e.isUnserved = true
		return e
	}
	l.warnUnused(r, e)
	l.applyHeaders(r, e)
	r.checkTemplates(e)
	return e
}

// warnUnused reports settings that have no effect on this location.
func (l *location) warnUnused(r *reader, e *entry) {
	if l.timeout.isSet() && l.returned.isSet() {
		r.warnf(l.timeout.at, "is not used: return needs no backend")
	}
	if l.body.isSet() && !e.respond.isSet() {
		r.warnf(l.body.at, "is not used: only return without a redirect has a body")
	}
	if l.contentType.isSet() && e.respond.value.GetBody() == "" {
		r.warnf(l.contentType.at, "is not used: only return with a text has a content type")
	}
}

// patternOf removes the spaces around a pattern and after its operator, which nginx allows.
func patternOf(written string) string {
	pattern := strings.TrimSpace(written)
	for _, operator := range []string{"~*", "~", "^~", "="} {
		if rest, ok := strings.CutPrefix(pattern, operator); ok {
			return operator + strings.TrimSpace(rest)
		}
	}
	return pattern
}

// prefix translates a prefix into an expression. PyServe compares prefixes by character: "/api" also matches "/apix".
func (l *location) prefix(r *reader, e *entry) {
	text := strings.TrimPrefix(l.pattern, "^~")
	if rest := strings.TrimRight(text, "*"); strings.HasPrefix(rest, "/") {
		text = rest // "/api/*" and the prefix "/api/" are the same
	}
	advice := patternAdvice(text, e.regexForm)
	if !strings.HasPrefix(text, "/") && strings.HasPrefix(text, "^") && advice != "" {
		r.errorf(l.at, "%s", advice)
		return
	}
	if !strings.HasPrefix(text, "/") {
		r.errorf(l.at, `is not a pattern: write "=/path", "~expression", "~*expression", "^~/prefix", "/prefix" or "__default__"`)
		return
	}
	path, err := checkPath(text, false)
	switch {
	case err != nil && advice != "":
		r.errorf(l.at, "%s", advice)
		return
	case err != nil:
		r.errorf(l.at, "%s", err)
		return
	case advice != "":
		r.warnf(l.at, "%s", advice)
	}
	e.path.value = "^" + regexp.QuoteMeta(path)
}

// pythonOnly matches syntax of Python's regular expressions that RE2 does not have, or reads differently.
var pythonOnly = []struct {
	form    *regexp.Regexp
	escapes bool // match escapes instead of the text outside of them
	advice  string
}{
	{regexp.MustCompile(`\(\?<?[=!]`), false, "has a lookaround, which RE2 does not support: write the paths to match, and a location before this one for the others"},
	{regexp.MustCompile(`\\[1-9]`), true, "has a backreference, which RE2 does not support: write out the alternatives"},
	{regexp.MustCompile(`\(\?P=`), false, "has a backreference, which RE2 does not support: write out the alternatives"},
	{regexp.MustCompile(`\(\?\(`), false, "has a condition, which RE2 does not support: write a location for each case"},
	{regexp.MustCompile(`\(\?>|[*+?}]\+`), false, "has a possessive or atomic group, which RE2 does not support: write it without the last + or the ?>"},
	{regexp.MustCompile(`\(\?#`), false, "has a comment: delete it"},
	{regexp.MustCompile(`\(\?[ims]*[aLux]`), false, "has a flag that RE2 does not support: write only i, m and s"},
	{regexp.MustCompile(`\\Z`), true, `has \Z: write \z`},
	{regexp.MustCompile(`\{,[0-9]+\}`), false, "has a repetition without a minimum: write {0,n}"},
}

// escape and class match literal parts of an expression.
var (
	escape = regexp.MustCompile(`\\.`)
	class  = regexp.MustCompile(`\[\^?\]?[^\]]*\]`)
)

// checkPython reports syntax that only Python supports, and what to write instead.
func (l *location) checkPython(r *reader, expression string) bool {
	escapes := strings.Join(escape.FindAllString(expression, -1), "")
	bare := class.ReplaceAllString(escape.ReplaceAllString(expression, " "), " ")
	for _, only := range pythonOnly {
		text := bare
		if only.escapes {
			text = escapes
		}
		if only.form.MatchString(text) {
			r.errorf(l.at, "%s %s", quote(expression), only.advice)
			return false
		}
	}
	return true
}

// applyReturn translates the return key.
func (l *location) applyReturn(r *reader, e *entry) {
	word, text, _ := strings.Cut(strings.TrimSpace(l.returned.value), " ")
	text = strings.TrimSpace(text)
	if l.body.isSet() {
		text = l.body.value
	}
	status, err := strconv.ParseUint(word, 10, 16)
	redirects := slices.Contains(redirectStatuses, uint32(status))
	switch {
	case err != nil || status < 200 || status > 599:
		r.errorf(l.returned.at, `%s does not begin with a status from 200 to 599: write one such as "200 OK"`, quote(l.returned.value))
	case redirects:
		to := keepQuery(l.template(r, l.returned.at, text, e))
		if strings.ContainsFunc(to, notInURL) || len(to) > longestLocation {
			r.errorf(l.returned.at, `%s has no target for the redirect: write one such as "301 https://example.com/"`, quote(l.returned.value))
			return
		}
		if e.match.value == "exact" && text == e.path.value {
			r.warnf(l.returned.at, "redirects to itself (%s): write another target", text)
		}
		e.useTemplate(l.returned.at, to, checkLocation)
		e.redirect = option[*resourcev1.Redirect]{&resourcev1.Redirect{To: to, Status: uint32(status)}, l.returned.at}
	default:
		if name := nginxVariableIn(text); name != "" {
			r.warnf(l.returned.at, "%s is sent literally, because return has no variables: delete it, or write proxy_pass", name)
		}
		l.warnOfGroupsInBody(r, text, e)
		answer := &resourcev1.Respond{Status: uint32(status)}
		if bare := status == 204 || status == 205 || status == 304; text != "" && !bare {
			answer.Body, answer.ContentType = text, l.contentType.or("text/plain")
		}
		if len(text) > longestBody {
			r.errorf(l.returned.at, "the text has %d bytes: write at most %d, or write proxy_pass", len(text), longestBody)
		}
		e.respond = option[*resourcev1.Respond]{answer, l.returned.at}
	}
}

// warnOfGroupsInBody warns about a group of the pattern in the text of return, which has no variables.
func (l *location) warnOfGroupsInBody(r *reader, text string, e *entry) {
	for _, word := range wordsInBraces(text) {
		if visible.Nearest(word, e.groups()) != "" {
			r.warnf(l.returned.at, "{%s} is sent literally, because return has no variables: write a route with respond", word)
			return
		}
	}
}

// nginxVariableIn returns the first nginx variable in text, such as $host, or "".
func nginxVariableIn(text string) string {
	for _, found := range nginxVariable.FindAllStringSubmatch(text, -1) {
		name := cmp.Or(found[1], found[2])
		_, known := nginxTemplates[name]
		if _, other := nginxAdvice(name); known || other || name == "scheme" {
			return found[0]
		}
	}
	return ""
}

// template translates the variables of PyServe and nginx into a template. Other braces remain literal.
func (l *location) template(r *reader, at place, text string, e *entry) string {
	if r.isLiteral(at) {
		return text
	}
	return r.fromNginx(at, text, e, func(text string) string {
		l.warnOfUnknownGroups(r, at, text, e)
		text = model.EscapeTemplate(text)
		for _, group := range e.groups() {
			text = strings.ReplaceAll(text, "{{"+group+"}", "{"+group+"}")
		}
		return text
	})
}

// nginxNames maps the variables of routes to those that locations have instead.
var nginxNames = map[string]string{"path": "$uri", "host": "$host", "query": "$args", "client_ip": "$remote_addr", "scheme": "$scheme"}

// warnOfUnknownGroups warns about references to groups that the pattern does not have, which stay literal text.
func (l *location) warnOfUnknownGroups(r *reader, at place, text string, e *entry) {
	groups := e.groups()
	if group := groupReference.FindString(text); group != "" {
		r.warnf(at, `%s is not a group of the pattern: write a pattern with groups, such as "~^/old/(.*)"`, group)
		return
	}
	for _, word := range wordsInBraces(text) {
		advice := "write (?P<" + visible.ShortWord(word) + ">…) in the pattern"
		switch guess := visible.Nearest(word, groups); {
		case slices.Contains(groups, word):
			continue
		case guess != "":
			advice = "did you mean {" + guess + "}?"
		case nginxNames[word] != "":
			advice = "write " + nginxNames[word]
		case len(word) == 1 && word >= "1" && word <= "9":
			advice = "write $" + word
		}
		r.warnf(at, "{%s} is not a group of the pattern, so it is literal text: %s", visible.ShortWord(word), advice)
	}
}
