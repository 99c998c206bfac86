package config

import (
	"cmp"
	"fmt"
	"regexp"
	resyntax "regexp/syntax"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
)

// regexPrefix describes the common prefix of all paths that a regex matches.
type regexPrefix struct {
	// literal is the prefix of every matching path. It is at least "/".
	literal string
	// covered is a prefix such that the regex matches every path that starts with it. It is empty if no such
	// prefix is known.
	covered string
	// segment reports whether literal always ends at a segment boundary.
	segment bool
	// only reports whether literal is the only matching path.
	only bool
}

func regexPrefixOf(expression string) regexPrefix {
	parsed, err := resyntax.Parse(expression, resyntax.Perl)
	if err != nil {
		return regexPrefix{literal: "/"}
	}
	parts := sequence(parsed, nil)
	anchored := len(parts) > 0 && parts[0].Op == resyntax.OpBeginText
	if anchored {
		parts = parts[1:]
	}
	var literal strings.Builder
	for len(parts) > 0 && parts[0].Op == resyntax.OpLiteral && parts[0].Flags&resyntax.FoldCase == 0 {
		literal.WriteString(string(parts[0].Rune))
		parts = parts[1:]
	}
	b := regexPrefix{literal: cmp.Or(literal.String(), "/")}
	if matchesAnything(parts) {
		b.covered = b.literal
	}
	if !anchored || literal.Len() == 0 {
		b.literal = "/"
		return b
	}
	b.only = len(parts) == 1 && parts[0].Op == resyntax.OpEndText
	steps := 100
	b.segment = strings.HasSuffix(b.literal, "/") || endsSegment(parts, &steps)
	return b
}

// sequence flattens a regex into its concatenated parts, dropping enclosing groups.
func sequence(e *resyntax.Regexp, into []*resyntax.Regexp) []*resyntax.Regexp {
	switch e.Op {
	case resyntax.OpEmptyMatch:
		return into
	case resyntax.OpConcat, resyntax.OpCapture:
		for _, sub := range e.Sub {
			into = sequence(sub, into)
		}
		return into
	}
	return append(into, e)
}

// matchesAnything reports whether the remaining parts of a regex match any string.
func matchesAnything(parts []*resyntax.Regexp) bool {
	if len(parts) > 0 && parts[0].Op == resyntax.OpStar && isAnyCharacter(parts[0].Sub[0]) {
		return len(parts) == 1 || len(parts) == 2 && parts[1].Op == resyntax.OpEndText
	}
	return len(parts) == 0
}

func isAnyCharacter(e *resyntax.Regexp) bool {
	for e.Op == resyntax.OpCapture {
		e = e.Sub[0]
	}
	return e.Op == resyntax.OpAnyChar || e.Op == resyntax.OpAnyCharNotNL
}

// endsSegment reports whether every match of parts starts with a slash or at the end of the path. It returns
// false once the steps budget is exhausted.
func endsSegment(parts []*resyntax.Regexp, steps *int) bool {
	if *steps--; *steps < 0 || len(parts) == 0 {
		return false
	}
	first, rest := parts[0], parts[1:]
	with := func(sub *resyntax.Regexp) bool { return endsSegment(append(sequence(sub, nil), rest...), steps) }
	switch first.Op {
	case resyntax.OpEndText:
		return true
	case resyntax.OpLiteral:
		return first.Rune[0] == '/'
	case resyntax.OpAlternate:
		return !slices.ContainsFunc(first.Sub, func(sub *resyntax.Regexp) bool { return !with(sub) })
	case resyntax.OpQuest:
		return with(first.Sub[0]) && endsSegment(rest, steps)
	}
	return false
}

// bracePlaceholder matches a placeholder such as "{id}", which is not a group in a regex.
var bracePlaceholder = regexp.MustCompile(`\\?\{([A-Za-z_]\w*)\\?\}`)

// unmatchable explains why a regex cannot match any path and suggests a fix. It returns "" if the regex may
// match.
func unmatchable(expression string) string {
	parsed, err := resyntax.Parse(expression, resyntax.Perl)
	if err != nil {
		return ""
	}
	parts := sequence(parsed, nil)
	for i, part := range parts {
		switch {
		case part.Op == resyntax.OpEndText && slices.ContainsFunc(parts[i+1:], needsText):
			return `"$" matches only the end of the path: use \$ for a dollar sign`
		case part.Op == resyntax.OpBeginText && slices.ContainsFunc(parts[:i], needsText):
			return `"^" matches only the beginning of the path: ` +
				`move it to the start, or use a separate regex for each path`
		}
	}
	if len(parts) > 1 && parts[0].Op == resyntax.OpBeginText && parts[1].Op == resyntax.OpLiteral && parts[1].Rune[0] != '/' {
		if _, rest, ok := strings.Cut(expression, "://"); ok {
			return fmt.Sprintf("a path has no scheme or host: use hosts, and begin the regex with ^/ instead of %s",
				quote(expression[:len(expression)-len(rest)]))
		}
		return fmt.Sprintf("every path begins with /: use %s", quote("^/"+strings.TrimPrefix(expression, "^")))
	}
	missing := foreignCharacter(parsed)
	place := bracePlaceholder.FindStringSubmatch(expression)
	switch {
	case missing == "":
		return ""
	case missing == "{" && place != nil:
		return fmt.Sprintf("%s is literal text in a regex: use (?P<%s>[^/]+)", quote(place[0]), place[1])
	case missing == "?":
		return `a path does not include the query: add the parameters as conditions under query`
	case missing == "#":
		return `clients do not send URL fragments: remove "#" and what follows`
	case missing[0] == '%':
		return fmt.Sprintf("percent-encodings must be uppercase: use %s instead of %s",
			strings.ToUpper(missing), missing)
	}
	encoded, _ := syntax.NormalizeEncoding(missing)
	return fmt.Sprintf("%s is percent-encoded in a path: use %s", quote(missing), encoded)
}

// needsText reports whether e must consume at least one character. False negatives are possible.
func needsText(e *resyntax.Regexp) bool {
	switch e.Op {
	case resyntax.OpLiteral, resyntax.OpCharClass, resyntax.OpAnyChar, resyntax.OpAnyCharNotNL:
		return true
	case resyntax.OpPlus:
		return needsText(e.Sub[0])
	case resyntax.OpRepeat:
		return e.Min > 0 && needsText(e.Sub[0])
	case resyntax.OpConcat, resyntax.OpCapture:
		return slices.ContainsFunc(e.Sub, needsText)
	case resyntax.OpAlternate:
		return !slices.ContainsFunc(e.Sub, func(sub *resyntax.Regexp) bool { return !needsText(sub) })
	}
	return false
}

// lowerEncoding matches a lower-case percent-encoding, which never occurs in a normalized path.
var lowerEncoding = regexp.MustCompile(`%(?:[a-f][0-9A-Fa-f]|[0-9A-F][a-f])`)

// foreignCharacter returns a character or percent-encoding that e requires but that never occurs in a
// normalized path, or "" if there is none.
func foreignCharacter(e *resyntax.Regexp) string {
	switch e.Op {
	case resyntax.OpLiteral:
		text := string(e.Rune)
		if i := strings.IndexFunc(text, notInPath); i >= 0 {
			_, size := utf8.DecodeRuneInString(text[i:])
			return text[i : i+size]
		}
		if e.Flags&resyntax.FoldCase == 0 {
			return lowerEncoding.FindString(text)
		}
	case resyntax.OpCharClass:
		for c := rune('!'); c <= '~'; c++ {
			if !notInPath(c) && inClass(e.Rune, c) {
				return ""
			}
		}
		if len(e.Rune) > 0 {
			return string(e.Rune[0])
		}
	case resyntax.OpPlus, resyntax.OpConcat, resyntax.OpCapture, resyntax.OpRepeat:
		if e.Op == resyntax.OpRepeat && e.Min == 0 {
			return ""
		}
		for _, sub := range e.Sub {
			if missing := foreignCharacter(sub); missing != "" {
				return missing
			}
		}
	case resyntax.OpAlternate:
		missing := ""
		for _, sub := range e.Sub {
			if missing = foreignCharacter(sub); missing == "" {
				return ""
			}
		}
		return missing
	}
	return ""
}

func inClass(ranges []rune, c rune) bool {
	for i := 0; i+1 < len(ranges); i += 2 {
		if ranges[i] <= c && c <= ranges[i+1] {
			return true
		}
	}
	return false
}

// notInPath reports whether a character is always percent-encoded in a normalized path.
func notInPath(c rune) bool {
	return c >= 0x80 || !model.IsUnreserved(byte(c)) && !strings.ContainsRune("/:@!$&'()*+,;=%", c)
}
