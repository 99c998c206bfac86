package terminal

import (
	"regexp"
	"unicode"

	"golang.org/x/text/width"
)

// escapeSequence matches colors and cursor movements (ECMA-48, section 5.4).
var escapeSequence = regexp.MustCompile(`\x1b\[[0-?]*[@-~]`)

// Len returns the number of columns that text occupies.
func Len(text string) int {
	n := 0
	for _, r := range plain(text) {
		n += runeLen(r)
	}
	return n
}

func runeLen(r rune) int {
	if unicode.In(r, unicode.Cc, unicode.Cf, unicode.Mn, unicode.Me) {
		return 0
	}
	if kind := width.LookupRune(r).Kind(); kind == width.EastAsianWide || kind == width.EastAsianFullwidth {
		return 2
	}
	return 1
}

// Shorten replaces the middle of uncolored text with an ellipsis if it is wider than limit. Names of nodes
// and routes often differ only at the end.
func Shorten(text string, limit int) string {
	if Len(text) <= limit {
		return text
	}

	runes := []rune(text)
	head, tail := 0, len(runes)
	used := 0
	for used+runeLen(runes[tail-1]) <= limit/2 {
		tail--
		used += runeLen(runes[tail])
	}
	for used+runeLen(runes[head]) < limit {
		used += runeLen(runes[head])
		head++
	}
	return string(runes[:head]) + "…" + string(runes[tail:])
}
