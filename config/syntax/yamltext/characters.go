package yamltext

import (
	"bytes"
	"fmt"
	"unicode"
	"unicode/utf8"

	"github.com/pyserve/pyserve/config/visible"
)

// oddCharacters lists invisible characters and ASCII lookalikes, typically pasted from word processors, chat
// tools and web pages. OddCharacter recognizes additional spaces by their Unicode class.
var oddCharacters = map[rune]struct{ name, plain string }{
	0x00A0: {"no-break space", " "}, 0x202F: {"narrow no-break space", " "}, 0x3000: {"full-width space", " "},
	0x2028: {"line separator", " "}, 0x2029: {"paragraph separator", " "},
	0x200B: {"zero-width space", ""}, 0x200C: {"zero-width non-joiner", ""}, 0x200D: {"zero-width joiner", ""},
	0x200E: {"left-to-right mark", ""}, 0x200F: {"right-to-left mark", ""}, 0x2060: {"word joiner", ""},
	0x0085: {"next-line character", " "},
	0x00AD: {"soft hyphen", ""}, 0xFEFF: {"byte order mark", ""},
	0x202A: {"direction mark", ""}, 0x202C: {"direction mark", ""}, 0x202D: {"direction mark", ""},
	0x2066: {"direction mark", ""}, 0x2068: {"direction mark", ""}, 0x2069: {"direction mark", ""},
	'“': {"smart quote", `"`}, '”': {"smart quote", `"`}, '„': {"smart quote", `"`}, '‟': {"smart quote", `"`},
	'«': {"smart quote", `"`}, '»': {"smart quote", `"`}, '＂': {"full-width quote", `"`},
	'‘': {"smart quote", `'`}, '’': {"smart quote", `'`}, '‚': {"smart quote", `'`}, '‛': {"smart quote", `'`},
	'：': {"full-width colon", ":"}, '，': {"full-width comma", ","},
	'″': {"double prime", `"`}, '′': {"prime", "'"}, '´': {"stray accent", "'"},
	'•': {"bullet", "-"}, '·': {"middle dot", "-"}, '–': {"dash", "-"}, '—': {"dash", "-"}, '−': {"minus sign", "-"},
}

// OddCharacter reports whether c is invisible or resembles an ASCII character. name includes the code point.
// plain is the replacement, or "" to delete c.
func OddCharacter(c rune) (name, plain string, odd bool) {
	if c < 0x80 {
		return "", "", false
	}
	known, odd := oddCharacters[c]
	if !odd && unicode.Is(unicode.Zs, c) {
		known.name, known.plain, odd = "wide space", " ", true
	}
	return fmt.Sprintf("%s (U+%04X)", known.name, c), known.plain, odd
}

// IsOddSpace reports whether c is invisible or looks like a space.
func IsOddSpace(c rune) bool {
	_, plain, odd := OddCharacter(c)
	return odd && (plain == " " || plain == "")
}

// IsSmartQuote reports whether c looks like a quotation mark.
func IsSmartQuote(c rune) bool {
	_, plain, odd := OddCharacter(c)
	return odd && (plain == `"` || plain == "'")
}

// IsInSmartQuotes reports whether text is enclosed in smart quotes.
func IsInSmartQuotes(text string) bool {
	if text == "" || text[0] < utf8.RuneSelf {
		return false
	}
	first, size := utf8.DecodeRuneInString(text)
	last, _ := utf8.DecodeLastRuneInString(text[size:])
	return IsSmartQuote(first) && IsSmartQuote(last)
}

// LineSeparators reports characters that yaml.v3 treats as line breaks but editors do not. They end comments
// early and shift line numbers.
func LineSeparators(document []byte) []Problem {
	text, complete := DecodeUTF16(document)
	if !complete {
		text = document
	}
	var problems []Problem
	for _, c := range "\u2028\u2029\u0085" {
		if at := bytes.IndexRune(text, c); at >= 0 {
			name, _, _ := OddCharacter(c)
			problems = append(problems, *problemAt(text, at, "invisible %s in this line: remove it", name))
		}
	}
	return problems
}

// PlaceholderMessage returns the message for an unexpanded placeholder.
func PlaceholderMessage(placeholder string) string {
	return visible.Quote(placeholder) +
		` is an unfilled placeholder: ` +
		`replace it with the value, or declare it under variables and use "${NAME}" in quotes`
}
