package syntax

import (
	"errors"
	"fmt"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
)

// MaxRedirectBytes limits the length of a redirect target as written.
const MaxRedirectBytes = 4096

// CheckRedirect prevents open redirects: it rejects templates in which the client's path or query could
// become the target's scheme or host.
func CheckRedirect(t model.Template) error {
	if len(t) == 0 {
		return errors.New("missing value: expected the redirect target")
	}
	if err := CheckNoHeader(t); err != nil {
		return err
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
		return errors.New("the target begins with // and has no scheme: use https:// or http://")
	case strings.HasPrefix(first, "/"):
		return nil
	case absolute && (strings.HasPrefix(first, "https://") || strings.HasPrefix(first, "http://")):
		return checkAuthority(append(model.Template{{Literal: authority}}, t[1:]...))
	}
	return errors.New("the target is not an absolute URL or path: it must begin with https://, http://, / or {path}")
}

// CheckNoHeader rejects {header:NAME} in the template of a URL or path, which it would let clients choose.
func CheckNoHeader(t model.Template) error {
	if t.Has(model.VariableHeader) {
		return errors.New("{header:NAME} is not allowed in a URL or path: remove it")
	}
	return nil
}

// checkAuthority validates the authority of a redirect target, between "https://" and the path. It rejects regex
// capture groups, whose content could terminate the host.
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
			if c := strings.IndexFunc(host, InvalidInHost); c >= 0 {
				return fmt.Errorf("%s is not valid in a host: expected https://, a host and a path",
					visible.Quote(host[c:c+1]))
			}
			if named = named || host != ""; end >= 0 {
				return authorityEnds(named)
			}
		case model.VariablePath:
			return authorityEnds(named)
		case model.VariableHost:
			named = true
		case model.VariablePort:
		default:
			return errors.New("{host} is the only variable allowed in the host: add a / before other variables")
		}
	}
	return authorityEnds(named)
}

func authorityEnds(named bool) error {
	if !named {
		return errors.New("missing host after //: add a host, or {host} for the request's host")
	}
	return nil
}

// NeedsURLEscape reports whether c must be percent-encoded in a redirect target.
func NeedsURLEscape(c rune) bool { return c <= ' ' || c >= 0x7F || c == '\\' }

// RedirectStatuses are the statuses for which clients follow Location (RFC 9110 section 15.4).
var RedirectStatuses = []uint32{301, 302, 303, 307, 308}

// KeepQuery trims a trailing "?{query}" from a redirect template, because the query is appended by default.
func KeepQuery(to string) string {
	if rest, ok := strings.CutSuffix(to, "?{query}"); ok && !strings.ContainsAny(rest, "?#") &&
		!strings.Contains(rest, "{query}") {
		return rest
	}
	return to
}
