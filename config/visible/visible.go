// Package visible formats text for messages. It escapes characters in untrusted text that could control a
// terminal or deceive the reader: control characters, direction marks such as U+202E, invisible characters
// and invalid UTF-8. It does not escape for HTML or a shell.
package visible

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Text replaces deceptive characters with escape sequences such as \x9b or \u202e. It preserves line breaks and
// tabs.
func Text(text string) string { return escape(text, escapeText) }

// Short is like Text, but truncates to limit bytes and adds an ellipsis.
func Short(text string, limit int) string {
	return cut(Text(cut(text, limit)), limit) // cut again, because escaping lengthens the text
}

func cut(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit], "") + "…"
}

// JSON escapes deceptive characters (see [IsDeceptive]) in a JSON document without changing its meaning.
func JSON(text string) string { return escape(text, escapeJSON) }

// YAML is like JSON, but for a YAML document. Deceptive characters must occur only within double quotes.
func YAML(text string) string { return escape(text, escapeYAML) }

// Is reports whether text needs no escaping.
func Is(text string) bool { return next(text, 0) == len(text) }

// IsDeceptive reports whether c is invisible or affects how surrounding text is displayed.
func IsDeceptive(c rune) bool {
	if c < 0x7F {
		return c < ' ' && c != '\n' && c != '\t'
	}
	return c < 0xA0 || c&0xFFFE == 0xFFFE || unicode.In(c, unicode.Cf, unicode.Zl, unicode.Zp)
}

func escape(text string, write func(c rune) string) string {
	at := next(text, 0)
	if at == len(text) {
		return text
	}
	var out strings.Builder
	for from := 0; ; {
		out.WriteString(text[from:at])
		if at == len(text) {
			return out.String()
		}
		c, size := utf8.DecodeRuneInString(text[at:])
		if c == utf8.RuneError {
			fmt.Fprintf(&out, `\x%02x`, text[at])
		} else {
			out.WriteString(write(c))
		}
		from = at + size
		at = next(text, from)
	}
}

// next returns the index of the next character to escape, or len(text).
func next(text string, from int) int {
	for at := from; at < len(text); {
		if c := text[at]; c >= ' ' && c < 0x7F {
			at++
			continue
		}
		c, size := utf8.DecodeRuneInString(text[at:])
		if c == utf8.RuneError && size == 1 || IsDeceptive(c) && !joins(text, at, size) {
			return at
		}
		at += size
	}
	return len(text)
}

// joins reports whether a character is a joiner within a word or emoji, which many scripts require.
func joins(text string, at, size int) bool {
	c, _ := utf8.DecodeRuneInString(text[at:])
	return (c == 0x200C || c == 0x200D) && at > 0 && text[at-1] >= utf8.RuneSelf && at+size < len(text) && text[at+size] >= utf8.RuneSelf
}

func escapeText(c rune) string {
	if c < 0x100 {
		return fmt.Sprintf(`\x%02x`, c)
	}
	return escapeYAML(c)
}

func escapeYAML(c rune) string {
	if c > 0xFFFF {
		return fmt.Sprintf(`\U%08x`, c)
	}
	return fmt.Sprintf(`\u%04x`, c)
}

func escapeJSON(c rune) string {
	if c > 0xFFFF {
		high, low := utf16.EncodeRune(c)
		return fmt.Sprintf(`\u%04x\u%04x`, high, low)
	}
	return fmt.Sprintf(`\u%04x`, c)
}
