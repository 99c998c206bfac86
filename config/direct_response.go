package config

import (
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// longestLocation is the maximum length of the target of a redirect as written, in bytes.
	longestLocation = 4096
	// longestBody is the maximum length of a response body in a document, in bytes. Every node keeps it in memory.
	longestBody = 64 << 10
)

// redirectSettings are the redirect section as written.
type redirectSettings struct {
	to     option[string]
	status option[uint32]
}

var redirectSection = section[redirectSettings]{
	form: `a mapping such as {to: "https://example.com{path}", status: 308}`,
	keys: []key[redirectSettings]{
		{name: "to", form: "URL or path, a template", about: "the target; the request's query is added unless the target has `?`, `#` or `{query}`",
			read: func(r *reader, v value, s *redirectSettings) {
				take(&s.to, v, func(v value) (string, bool) { return r.template(v, `a URL such as "https://example.com{path}"`) })
			}},
		{name: "status", form: "301, 302, 303, 307 or 308", initial: "308", about: "301 and 308 are permanent, and browsers cache them; with 303, the next request is a GET; 307 and 308 keep method and body",
			read: func(r *reader, v value, s *redirectSettings) {
				take(&s.status, v, r.redirectStatus)
			}},
	},
}

func (r *reader) redirect(v value, e *entry) (*resourcev1.Redirect, bool) {
	before := r.errorCount()
	var s redirectSettings
	if !redirectSection.read(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.Redirect{To: s.to.value, Status: s.status.or(http.StatusPermanentRedirect)}
	switch to := s.to.value; {
	case r.errorCount() > before:
	case !s.to.isSet():
		r.errorf(v, `to is missing: write the target of the redirect, such as to: "https://example.com{path}"`)
	case len(to) > longestLocation:
		r.errorf(s.to.at, "the target has %d bytes: write at most %d", len(to), longestLocation)
	case backReference.MatchString(to):
		r.errorf(s.to.at, `%s is not a group here: write $%s`, backReference.FindString(to), backReference.FindString(to)[1:])
	case strings.ContainsFunc(to, notInURL):
		r.errorf(s.to.at, "%s has a character that is not valid in a URL: write it percent-encoded", quote(to))
	default:
		e.addTemplate(templateUse{at: s.to.at, text: to, check: checkLocation, into: &out.To})
	}
	return out, r.errorCount() == before
}

// backReference matches a group in the syntax of sed and HAProxy.
var backReference = regexp.MustCompile(`\\[1-9]`)

// redirectStatuses are the statuses that clients follow to the Location of the response (RFC 9110 section 15.4).
var redirectStatuses = []uint32{301, 302, 303, 307, 308}

func (r *reader) redirectStatus(v value) (uint32, bool) {
	if r.recordsShape(v, func() shape { return shape{"type": "integer", "enum": redirectStatuses} }) {
		return 0, false
	}
	status, ok := r.integer(v, 0, 999)
	if ok && !slices.Contains(redirectStatuses, status) {
		r.errorf(v, "%d is not the status of a redirect: write 301, 302, 303, 307 or 308", status)
		return 0, false
	}
	return status, ok
}

// keepQuery removes "?{query}" from the end of a redirect's template, because the request's query is added by default.
func keepQuery(to string) string {
	if rest, ok := strings.CutSuffix(to, "?{query}"); ok && !strings.ContainsAny(rest, "?#") && !strings.Contains(rest, "{query}") {
		return rest
	}
	return to
}

// checkLocation rejects templates in which a client's path or query could become the scheme or the host of the target.
// Otherwise the redirect would be open.
func checkLocation(t model.Template) error {
	if len(t) == 0 {
		return errors.New("the value is missing: write the target of the redirect")
	}
	if t[0].Variable == model.VariablePath {
		return nil
	}
	if t[0].Variable == model.VariableScheme && len(t) > 1 && strings.HasPrefix(t[1].Literal, "://") {
		return checkAuthority(append(model.Template{{Literal: t[1].Literal[len("://"):]}}, t[2:]...))
	}
	first := t[0].Literal
	_, authority, absolute := strings.Cut(first, "://")
	switch {
	case strings.HasPrefix(first, "//"):
		return errors.New("the target begins with // and has no scheme: write https:// or http://")
	case strings.HasPrefix(first, "/"):
		return nil
	case absolute && (strings.HasPrefix(first, "https://") || strings.HasPrefix(first, "http://")):
		return checkAuthority(append(model.Template{{Literal: authority}}, t[1:]...))
	}
	return errors.New("the target is not an absolute URL or path: begin with https://, http://, / or {path}")
}

// checkAuthority checks the template after "https://", up to the path. Groups are not allowed there, because their text
// could end the host.
func checkAuthority(t model.Template) error {
	named := false
	for _, part := range t {
		switch part.Variable {
		case model.NoVariable:
			host := part.Literal
			end := strings.IndexAny(host, "/?#")
			if end >= 0 {
				host = host[:end]
			}
			if c := strings.IndexFunc(host, notInHost); c >= 0 {
				return fmt.Errorf("%s is not valid in a host: write https://, a host and a path", quote(host[c:c+1]))
			}
			if named = named || host != ""; end >= 0 {
				return authorityEnds(named)
			}
		case model.VariablePath:
			return authorityEnds(named)
		case model.VariableHost:
			named = true
		default:
			return errors.New("{host} is the only variable that is allowed in the host: write a / before other variables")
		}
	}
	return authorityEnds(named)
}

func authorityEnds(named bool) error {
	if !named {
		return errors.New("the host after // is missing: write one, or {host} for the host of the request")
	}
	return nil
}

// respondSettings are the respond section as written.
type respondSettings struct {
	status      option[uint32]
	body, media option[string]
}

var respondSection = section[respondSettings]{
	form: `a mapping such as {status: 200, body: "ok"}`,
	keys: []key[respondSettings]{
		{name: "status", form: "number, 200 to 599", initial: "200", about: "the status of the response",
			read: func(r *reader, v value, s *respondSettings) {
				take(&s.status, v, func(v value) (uint32, bool) { return r.integer(v, 200, 599) })
			}},
		{name: "body", form: "text, `{literal: TEXT}` or `{file: NAME}`, at most 64 KiB", about: "can have [variables](#variables); other braces, and a text from a file, are sent literally",
			read: func(r *reader, v value, s *respondSettings) { take(&s.body, v, r.body) }},
		{name: "content_type", form: "media type", initial: "text/plain; charset=utf-8", about: "the type of the body",
			read: func(r *reader, v value, s *respondSettings) { take(&s.media, v, r.mediaType) }},
	},
}

func (r *reader) respond(v value) (*resourcev1.Respond, bool) {
	before := r.errorCount()
	var s respondSettings
	if !respondSection.read(r, v, &s) {
		return nil, false
	}
	if r.isLiteral(s.body.at) {
		r.markLiteral(v)
	}
	out := &resourcev1.Respond{Status: s.status.or(http.StatusOK), Body: s.body.value}
	switch bare := out.Status == 204 || out.Status == 205 || out.Status == 304; {
	case len(out.Body) > longestBody:
		r.errorf(s.body.at, "the body has %d bytes: write at most %d, or send it from a backend", len(out.Body), longestBody)
	case bare && out.Body != "":
		r.errorf(s.body.at, "a response with status %d has no body: delete it", out.Status)
	case out.Body != "":
		out.ContentType = s.media.or("text/plain; charset=utf-8")
	case s.media.isSet():
		r.errorf(s.media.at, "the response has no body: write body, or delete content_type")
	}
	return out, r.errorCount() == before
}

func (r *reader) body(v value) (string, bool) {
	if isSecret(v) {
		return r.secretBody(v)
	}
	if v.node.Kind == yaml.MappingNode {
		return r.literal(v)
	}
	return r.text(v, `a text such as "ok"`)
}

func (r *reader) mediaType(v value) (string, bool) {
	text, ok := r.text(v, "a media type such as application/json")
	if !ok {
		return "", false
	}
	kind, _, _ := strings.Cut(text, ";")
	major, minor, slash := strings.Cut(strings.TrimSpace(kind), "/")
	if !slash || !isFieldName(major) || !isFieldName(minor) || len(text) > 256 || strings.Trim(text, " \t") != text ||
		strings.ContainsFunc(text, func(c rune) bool { return c < ' ' || c >= 0x7F }) {
		r.errorf(v, "%s is not a media type: write one such as application/json", quote(text))
		return "", false
	}
	return text, true
}

// respondsDirectly reports whether nodes respond to the entry's requests without a backend, because it has redirect or
// respond.
func (e *entry) respondsDirectly() bool { return e.redirect.isSet() || e.respond.isSet() }

// checkDirectResponse rejects backends in an entry that redirects or responds, and warns of options that only backends
// need.
func (r *reader) checkDirectResponse(e *entry) {
	name, at := "redirect", e.redirect.at
	if e.respond.isSet() {
		name, at = "respond", e.respond.at
	}
	if e.redirect.isSet() && e.respond.isSet() {
		r.errorf(at, "cannot be combined with redirect: delete one of them")
	}
	for _, at := range e.backendKeys() {
		if at.isSet() {
			r.errorf(at, "cannot be combined with %s, which needs no backend: delete one of them", name)
		}
	}
	for i := range routeOptions {
		o := &routeOptions[i]
		if own := o.value(e.policies); own.isSet() && !o.withoutBackend {
			r.warnf(own, "is not used: %s needs no backend", name)
		}
	}
}

// backendKeys returns the places of the keys that set the backends.
func (e *entry) backendKeys() []place {
	return append(e.single[0].written(), e.backends.at, e.split.at)
}
