package config

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func (l *location) entry(r *reader) *entry {
	before := r.ErrorCount()
	e := newPathEntry(l.At, "regex", l.Pattern)
	e.stripPath = syntax.OptionAt(false, l.At)
	switch path := l.Pattern; l.Kind() {
	case legacy.ExactPattern:
		e.match.Value, e.path.Value = "exact", path[1:]
		r.checkPath(e)
	case legacy.RegexPattern:
		e.path.Value = path[1:]
		if rest, folded := strings.CutPrefix(path, "~*"); folded {
			e.path.Value = "(?i)" + rest
		}
		if l.CheckPython(r.legacy, e.path.Value) {
			r.checkRegex(e)
		}
	case legacy.DefaultPattern:
		e.path.Value = "^/"
	default:
		l.prefix(r, e)
	}
	if r.ErrorCount() > before {
		return e // the checks below need a valid pattern
	}
	switch {
	case l.Return.IsSet() && l.ProxyPass.IsSet():
		r.Errorf(l.Return.At, "cannot be combined with proxy_pass: remove one of them")
	case l.Return.IsSet():
		l.applyReturn(r, e)
	case l.ProxyPass.IsSet():
		l.applyProxyPass(r, e)
	case l.ServesFiles():
		l.applyRoot(r, e)
	default:
		// Without a 404 route, this location's requests would fall through to another location.
		r.Warnf(l.At, "has neither proxy_pass nor return: requests get a 404 unless a server.reverse_proxy route matches")
		e.respond = syntax.OptionAt(&resourcev1.Respond{Status: 404}, l.At)
		e.isUnserved = true
		return e
	}
	l.warnUnused(r, e)
	l.applyHeaders(r, e)
	r.checkTemplates(e)
	return e
}

// warnUnused warns about settings that have no effect on this location.
func (l *location) warnUnused(r *reader, e *entry) {
	if l.Timeout.IsSet() && l.Return.IsSet() {
		r.Warnf(l.Timeout.At, "has no effect: return does not use a backend")
	}
	if l.Root.IsSet() && !l.ServesFiles() {
		r.Warnf(l.Root.At, "has no effect: the location has proxy_pass or return")
	}
	if l.Body.IsSet() && !e.respond.IsSet() {
		r.Warnf(l.Body.At, "has no effect: a body requires return with a non-redirect status")
	}
	if l.ContentType.IsSet() && e.respond.Value.GetBody() == "" {
		r.Warnf(l.ContentType.At, "has no effect: a content type applies only to return with a body")
	}
}

// prefix converts a prefix location to a regex route, because the Python server ignores path segment boundaries:
// "/api" also matches "/apix".
func (l *location) prefix(r *reader, e *entry) {
	text := strings.TrimPrefix(l.Pattern, "^~")
	if rest := strings.TrimRight(text, "*"); strings.HasPrefix(rest, "/") {
		text = rest // "/api/*" is equivalent to the prefix "/api/"
	}
	advice := syntax.PatternAdvice(text, e.regexForm)
	if !strings.HasPrefix(text, "/") && strings.HasPrefix(text, "^") && advice != "" {
		r.Errorf(l.At, "%s", advice)
		return
	}
	if !strings.HasPrefix(text, "/") {
		r.Errorf(l.At, `is not a location pattern: `+
			`expected "=/path", "~regex", "~*regex", "^~/prefix", "/prefix" or "__default__"`)
		return
	}
	path, err := syntax.CheckPath(text, false)
	switch {
	case err != nil && advice != "":
		r.Errorf(l.At, "%s", advice)
		return
	case err != nil:
		r.Errorf(l.At, "%s", err)
		return
	case advice != "":
		r.Warnf(l.At, "%s", advice)
	}
	e.path.Value = "^" + regexp.QuoteMeta(path)
}

// applyReturn translates the return key.
func (l *location) applyReturn(r *reader, e *entry) {
	word, text, _ := strings.Cut(strings.TrimSpace(l.Return.Value), " ")
	text = strings.TrimSpace(text)
	if l.Body.IsSet() {
		text = l.Body.Value
	}
	status, err := strconv.ParseUint(word, 10, 16)
	redirects := slices.Contains(redirectStatuses, uint32(status))
	switch {
	case err != nil || status < 200 || status > 599:
		r.Errorf(l.Return.At, `%s does not begin with a status from 200 to 599: expected a value such as "200 OK"`,
			quote(l.Return.Value))
	case redirects:
		to := keepQuery(l.template(r, l.Return.At, text, e))
		if strings.ContainsFunc(to, syntax.NeedsURLEscape) || len(to) > syntax.MaxRedirectBytes {
			r.Errorf(l.Return.At, `%s has no valid redirect target: `+
				`expected a value such as "301 https://example.com/"`,
				quote(l.Return.Value))
			return
		}
		if e.match.Value == "exact" && text == e.path.Value {
			r.Warnf(l.Return.At, "redirects to itself (%s): use a different target", text)
		}
		e.useTemplate(l.Return.At, to, syntax.CheckRedirect)
		e.redirect = syntax.OptionAt(&resourcev1.Redirect{To: to, Status: uint32(status)}, l.Return.At)
	default:
		if name := syntax.NginxVariableIn(text); name != "" {
			r.Warnf(l.Return.At, "%s is sent literally: return does not expand variables; remove it or use proxy_pass",
				name)
		}
		l.warnGroupsInBody(r, text, e)
		answer := &resourcev1.Respond{Status: uint32(status)}
		if bare := status == 204 || status == 205 || status == 304; text != "" && !bare {
			answer.Body, answer.ContentType = text, l.ContentType.Or("text/plain")
		}
		if len(text) > maxResponseBodyBytes {
			r.Errorf(l.Return.At, "body too large: %d bytes (limit %d); use proxy_pass", len(text), maxResponseBodyBytes)
		}
		e.respond = syntax.OptionAt(answer, l.Return.At)
	}
}

// warnGroupsInBody warns about a group reference in the body of return, which does not expand variables.
func (l *location) warnGroupsInBody(r *reader, text string, e *entry) {
	for _, word := range wordsInBraces(text) {
		if visible.Nearest(word, e.groups()) != "" {
			r.Warnf(l.Return.At, "{%s} is sent literally, as return does not expand variables: use a respond route",
				word)
			return
		}
	}
}

// template converts Python server and nginx variables to template syntax. Other braces remain literal.
func (l *location) template(r *reader, at place, text string, e *entry) string {
	if r.IsLiteral(at) {
		return text
	}
	return r.fromNginx(at, text, e, func(text string) string {
		l.warnUnknownGroups(r, at, text, e)
		text = model.EscapeTemplate(text)
		for _, group := range e.groups() {
			text = strings.ReplaceAll(text, "{{"+group+"}", "{"+group+"}")
		}
		return text
	})
}

// nginxNames maps route variables to their equivalents in locations.
var nginxNames = map[string]string{"path": "$uri", "host": "$host", "query": "$args", "client_ip": "$remote_addr",
	"scheme": "$scheme"}

// warnUnknownGroups warns about references to undefined groups, which remain literal text.
func (l *location) warnUnknownGroups(r *reader, at place, text string, e *entry) {
	groups := e.groups()
	if group := syntax.GroupReference.FindString(text); group != "" {
		r.Warnf(at, `%s is not a capture group of the pattern: use a pattern with groups, such as "~^/old/(.*)"`, group)
		return
	}
	for _, word := range wordsInBraces(text) {
		advice := "use (?P<" + visible.ShortWord(word) + ">…) in the pattern"
		switch guess := visible.Nearest(word, groups); {
		case slices.Contains(groups, word):
			continue
		case guess != "":
			advice = "did you mean {" + guess + "}?"
		case nginxNames[word] != "":
			advice = "use " + nginxNames[word]
		case len(word) == 1 && word >= "1" && word <= "9":
			advice = "use $" + word
		}
		r.Warnf(at, "{%s} is not a capture group of the pattern, so it is literal text: %s", visible.ShortWord(word), advice)
	}
}

// location converts a Python server location to a route entry.
type location struct{ *legacy.Location }

// applyHeaders translates a location's headers and cache_control settings.
func (l *location) applyHeaders(r *reader, e *entry) {
	isDirect := e.respondsDirectly()
	request := &fieldEdits{entry: e, rules: requestFields, request: true}
	response := &fieldEdits{entry: e, rules: responseFields}
	for _, line := range l.Headers {
		into := request
		if isDirect || syntax.IsResponseHeader(line.Name) {
			into = response
		}
		switch translates := into == request && !r.IsLiteral(line.At); {
		case translates && (isSetByDefault(line.Name, line.Value) || line.IsForUpgrades()):
		case translates && line.Is("host", "$http_host"):
			e.preserveHost = syntax.OptionAt(true, line.At.Where())
		default:
			if into == request && strings.EqualFold(line.Name, "Cache-Control") {
				r.Warnf(line.At, "is sent to the backend: use cache_control to set it in the response")
			}
			l.setField(r, into, line.At, line.Name, l.template(r, line.At.Where(), line.Value, e))
		}
	}
	if l.CacheControl.IsSet() {
		at := value{Node: &yaml.Node{Line: int(l.CacheControl.At.Line), Column: int(l.CacheControl.At.Column)},
			Step: l.CacheControl.At.Step}
		l.setField(r, response, at, "Cache-Control", l.template(r, at.Where(), l.CacheControl.Value, e))
	}
	if len(request.Set) > 0 {
		e.requestHeaders = syntax.OptionAt(&request.FieldEdits, l.At)
	}
	if len(response.Set)+len(response.Add) > 0 {
		e.responseHeaders = syntax.OptionAt(&response.FieldEdits, l.At)
	}
}

// addedFields may be repeated in a response, so they are appended to the backend's headers instead of
// replacing them.
var addedFields = []string{"set-cookie", "vary", "server-timing", "www-authenticate"}

// setField sets a header, or adds it if it is in addedFields. If a header is set more than once, the last
// value wins.
func (l *location) setField(r *reader, into *fieldEdits, at value, name, text string) {
	if !(headerDecoder{r.fileReader}).fieldName(at, name, into, false) {
		return
	}
	written := value{Node: &yaml.Node{Kind: yaml.ScalarNode, Tag: syntax.StringTag, Value: text, Line: at.Node.Line,
		Column: at.Node.Column}, Step: at.Step}
	text, ok := headerDecoder{r.fileReader}.fieldValue(written, name, into)
	if !ok {
		return
	}
	if !into.request && !into.entry.respondsDirectly() && slices.Contains(addedFields, strings.ToLower(name)) {
		into.Add = append(into.Add, &resourcev1.Field{Name: name, Value: text})
		slices.SortStableFunc(into.Add, byFieldName)
		if len(into.Add) == maxEdits+1 {
			r.Errorf(at, "too many headers to add (limit %d per location)", maxEdits)
		}
		return
	}
	into.Set = slices.DeleteFunc(into.Set, func(f *resourcev1.Field) bool { return strings.EqualFold(f.Name, name) })
	into.Set = append(into.Set, &resourcev1.Field{Name: name, Value: text})
	if len(into.Set) == maxEdits+1 {
		r.Errorf(at, "too many headers to set (limit %d per location)", maxEdits)
	}
	slices.SortFunc(into.Set, byFieldName)
}

func byFieldName(a, b *resourcev1.Field) int {
	return cmp.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name))
}
