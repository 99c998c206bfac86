package config

import (
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/model"
)

// queryAtEnd matches the variables that make nginx forward the query. Nodes always forward it.
var queryAtEnd = regexp.MustCompile(`(?:\?|\$is_args|\$\{is_args\})(?:\$(?:args|query_string)|\$\{(?:args|query_string)\}|\{query\})$`)

// applyProxyPass translates proxy_pass.
func (l *location) applyProxyPass(r *reader, e *entry) {
	written := l.proxyPass.value
	l.proxyPass.value = queryAtEnd.ReplaceAllString(written, "")
	whole, hasPath := l.withoutPath(e)
	scheme, rest, ok := strings.Cut(whole, "://")
	authority, path, slash := strings.Cut(rest, "/")
	if socket, is := socketPath(rest); is { // "unix:/run/app.sock:/path"
		socket, path, _ = strings.Cut(socket, ":")
		authority = model.SocketScheme + socket
		path, slash = strings.CutPrefix(path, "/")
	}
	switch {
	case !ok || scheme != "http" && scheme != "https":
		r.errorf(l.proxyPass.at, `%s is not a backend URL: write one such as "http://localhost:3000"`, quote(whole))
		return
	case strings.ContainsAny(authority, "{$"):
		r.errorf(l.proxyPass.at, "%s lets the request select the backend: write a location for each", quote(whole))
		return
	case strings.ContainsAny(rest, "?#@"):
		r.errorf(l.proxyPass.at, "%s has more than a host, port and path: delete the rest", quote(whole))
		return
	}
	b, ok := l.backendAt(r, scheme, authority)
	if !ok {
		return
	}
	at := l.proxyPass.at
	e.backends.value = []backend{b}
	if l.timeout.isSet() {
		t := model.DefaultTimeouts
		t.ResponseHeader, t.Idle = l.timeout.value, l.timeout.value
		e.timeouts.value, e.timeouts.at = t.Resource(), l.timeout.at
	}
	switch {
	case !slash || path == "":
	case hasPath:
		l.forwardAs(e, strings.TrimRight(l.template(r, at, "/"+path, e), "/")+"{path}")
	case written != l.proxyPass.value: // as in nginx, a URL with variables contains the whole path
		l.forwardAs(e, l.template(r, at, "/"+path, e))
	default:
		l.forwardPath(r, e, "/"+path)
	}
}

// backendAt returns the backend for the scheme and authority of a URL. The authority of a Unix socket is "unix:" and its path.
func (l *location) backendAt(r *reader, scheme, authority string) (b backend, ok bool) {
	at, tls := l.proxyPass.at, scheme == "https"
	b = backend{at: at, ssl: option[bool]{tls, at}}
	if socket, is := socketPath(authority); is {
		if err := checkSocket(socket); err != nil {
			r.errorf(at, "%s", err)
			return b, false
		}
		b.host = option[string]{authority, at}
		return b, true
	}
	port := uint32(80)
	if tls {
		port = 443
	}
	u, err := url.Parse(scheme + "://" + authority)
	if err != nil || u.Host == "" {
		r.errorf(at, "%s has no valid host and port: write a URL such as \"http://localhost:3000\"", quote(scheme+"://"+authority))
		return b, false
	}
	host, err := parseHost(u.Hostname(), address.hostOnly)
	if err != nil {
		r.errorf(at, "%s", err)
		return b, false
	}
	if u.Port() != "" {
		n, err := strconv.ParseUint(u.Port(), 10, 16)
		if err != nil || n == 0 {
			r.errorf(at, "%s is not a port: write a number from 1 to 65535", quote(u.Port()))
			return b, false
		}
		port = uint32(n)
	}
	b.host, b.port = option[string]{host, at}, option[uint32]{port, at}
	return b, true
}

// withoutPath removes a final variable for the request's path from proxy_pass, and reports whether there was one. A
// group of the same name is not the request's path.
func (l *location) withoutPath(e *entry) (rest string, is bool) {
	for _, word := range []string{"{path}", "$request_uri", "${request_uri}", "$uri", "${uri}", "$document_uri"} {
		if rest, is := strings.CutSuffix(l.proxyPass.value, word); is && !slices.Contains(e.groups(), strings.Trim(word, "{}")) {
			return rest, true
		}
	}
	return l.proxyPass.value, false
}

func (l *location) forwardAs(e *entry, template string) {
	e.useTemplate(l.proxyPass.at, template, checkForwardPath)
	e.forwardPath = template
}

// forwardPath replaces the part of the path that the pattern matched with the path in proxy_pass. A path with groups
// replaces the whole path.
func (l *location) forwardPath(r *reader, e *entry, path string) {
	template := l.template(r, l.proxyPass.at, path, e)
	switch {
	case template != path || e.match.value == "exact" || strings.Contains(path, "{"):
	case !strings.HasPrefix(path, "/"), !beginsAtStart(e.path.value):
		r.errorf(l.proxyPass.at, "the part of the path to replace is ambiguous: begin the expression with ^, or write a group such as (?P<rest>.*) there and {rest} here")
		return
	default:
		group := "rest"
		for slices.Contains(e.groups(), group) {
			group += "_"
		}
		if strings.HasSuffix(e.path.value, "/") {
			template = strings.TrimRight(template, "/") + "/"
		}
		e.path.value, template = fmt.Sprintf("(?:%s)(?P<%s>.*)$", e.path.value, group), template+"{"+group+"}"
	}
	l.forwardAs(e, template)
}

// beginsAtStart reports whether an expression matches only at the beginning of the path.
func beginsAtStart(expression string) bool {
	parsed, err := syntax.Parse(expression, syntax.Perl)
	return err == nil && anchored(parsed)
}

func anchored(e *syntax.Regexp) bool {
	switch e.Op {
	case syntax.OpBeginText:
		return true
	case syntax.OpConcat, syntax.OpCapture:
		return anchored(e.Sub[0])
	case syntax.OpAlternate:
		return !slices.ContainsFunc(e.Sub, func(sub *syntax.Regexp) bool { return !anchored(sub) })
	}
	return false
}

// checkForwardPath accepts templates that always yield a path. They may contain the request's path and the groups of
// the expression.
func checkForwardPath(t model.Template) error {
	var sample strings.Builder
	for _, part := range t {
		switch part.Variable {
		case model.NoVariable:
			sample.WriteString(part.Literal)
		case model.VariablePath:
			sample.WriteString("/x")
		case model.VariableGroup:
			sample.WriteByte('x')
		default:
			return errors.New("a path can only contain {path} and groups of the pattern: delete the other variables")
		}
	}
	text := sample.String()
	if !strings.HasPrefix(text, "/") {
		return errors.New(`does not begin with "/", so a request could select more than the path: write "/" first`)
	}
	if normal, err := normalPath(text); err != nil || normal != text {
		return errors.New("is not a normalized path: write it without . and .. segments, and with percent-encodings")
	}
	return nil
}
