package ingress

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	resyntax "regexp/syntax"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/control/gateway/nginx"
)

// match is a path as nodes compare it.
type match struct {
	kind gatewayv1.PathMatchType
	path string
}

const (
	exact  = gatewayv1.PathMatchExact
	prefix = gatewayv1.PathMatchPathPrefix
	regex  = gatewayv1.PathMatchRegularExpression
)

// plainMatch returns the match of a location whose path is not a regex.
func (l *location) plainMatch() match {
	path := l.path
	if !l.owner.compatible() && l.pathType == networkingv1.PathTypeImplementationSpecific {
		path = strings.TrimSuffix(path, "/*") // the form of cloud load balancers
	}
	if normal, err := syntax.NormalizePath("/" + strings.TrimPrefix(path, "/")); err == nil {
		path = normal // package translate reports an invalid one
	}
	if l.isExact() {
		return match{exact, path}
	}
	return match{prefix, cmp.Or(strings.TrimRight(path, "/"), "/")}
}

// pathRegex returns the regex that ingress-nginx makes of a path.
func pathRegex(path string) (string, error) { return encodeRegex("(?i)^" + path) }

// encodeRegex converts a regex for decoded paths, which nginx compares, to one for percent-encoded paths.
func encodeRegex(text string) (string, error) {
	parsed, err := resyntax.Parse(text, resyntax.Perl)
	if err != nil {
		return "", fmt.Errorf("not a regex in RE2 syntax, which has no lookaheads or "+
			"backreferences: %w", err)
	}
	if encodeLiterals(parsed) {
		text = parsed.String()
	}
	if _, err := regexp.Compile("(?:" + text + ")"); err != nil || len(text) > nginx.MaxRegexBytes {
		return "", errors.New("the regex is too large, or ends within \\Q")
	}
	return text, nil
}

// encodeLiterals lets each character that a client may encode match in both forms. It reports
// whether there is any.
func encodeLiterals(e *resyntax.Regexp) (changed bool) {
	for _, sub := range e.Sub {
		changed = encodeLiterals(sub) || changed
	}
	if e.Op == resyntax.OpCharClass {
		return encodeClass(e)
	}
	if e.Op != resyntax.OpLiteral || !hasEncodable(string(e.Rune)) {
		return changed
	}

	literal := func(text string) *resyntax.Regexp {
		return &resyntax.Regexp{Op: resyntax.OpLiteral, Flags: e.Flags, Rune: []rune(text)}
	}
	var parts []*resyntax.Regexp
	for _, r := range e.Rune {
		part := literal(string(r))
		if hasEncodable(string(r)) {
			part = &resyntax.Regexp{Op: resyntax.OpAlternate, Sub: []*resyntax.Regexp{part}}
			for _, form := range caseForms(r, e.Flags&resyntax.FoldCase != 0) {
				encoded := strings.ReplaceAll(fmt.Sprintf(" % X", form), " ", "%")
				part.Sub = append(part.Sub, literal(encoded))
			}
		}
		parts = append(parts, part)
	}
	*e = resyntax.Regexp{Op: resyntax.OpConcat, Sub: parts}
	return true
}

// encodeClass does the same for the ASCII characters of a class, unless that has the percent sign itself.
func encodeClass(e *resyntax.Regexp) (changed bool) {
	var escapes []*resyntax.Regexp
	for bounds := range slices.Chunk(e.Rune, 2) {
		for r := max(bounds[0], ' '); r <= min(bounds[1], '~'); r++ {
			if r == '%' {
				return false
			}
			if hasEncodable(string(r)) {
				escapes = append(escapes,
					&resyntax.Regexp{Op: resyntax.OpLiteral, Rune: []rune(fmt.Sprintf("%%%X", r))})
			}
		}
	}
	if escapes != nil {
		class := *e
		*e = resyntax.Regexp{Op: resyntax.OpAlternate, Sub: append([]*resyntax.Regexp{&class}, escapes...)}
	}
	return escapes != nil
}

// caseForms returns a character, in both cases if fold is set. The parser keeps only one of them.
func caseForms(r rune, fold bool) []string {
	lower, upper := strings.ToLower(string(r)), strings.ToUpper(string(r))
	if !fold || lower == upper {
		return []string{string(r)}
	}
	return []string{lower, upper}
}

// hasEncodable reports whether a path has a character whose percent-encoding nodes do not decode.
// Nodes themselves reject a request whose encoded slash could bypass a restriction.
func hasEncodable(path string) bool {
	return strings.ContainsFunc(path, func(r rune) bool {
		return r != '/' && r != '%' && (r > 0x7F || !model.IsUnreserved(byte(r)))
	})
}

// isLiteral reports whether a regex path has no special characters.
func isLiteral(path string) bool { return nginx.LiteralPrefix(path) == path }

// coverage returns a regex for at least the paths that ingress-nginx sends to a location.
func (l *location) coverage(regexHost bool) string {
	text := "(?i)^" + l.path
	switch {
	case regexHost:
	case l.isExact():
		text = "^" + regexp.QuoteMeta(l.path) + "$"
	case l.isLoose():
		text = "^" + regexp.QuoteMeta(l.path)
	default:
		text = "^" + regexp.QuoteMeta(strings.TrimRight(l.path, "/")) + "(?:/|$)"
	}
	if encoded, err := encodeRegex(text); err == nil {
		return encoded
	}

	const maxBytes = 100
	start := nginx.LiteralPrefix(l.path)
	if end := strings.IndexFunc(start, func(r rune) bool { return hasEncodable(string(r)) }); end >= 0 {
		start = start[:end]
	}
	return "(?i)^" + regexp.QuoteMeta(start[:min(len(start), maxBytes)])
}

// mayOverlap reports whether a request can match two paths.
func mayOverlap(a, b *location) bool {
	start := func(l *location) string {
		return strings.ToLower(strings.TrimRight(nginx.LiteralPrefix(l.path), "/"))
	}
	return strings.HasPrefix(start(a), start(b)) || strings.HasPrefix(start(b), start(a))
}
