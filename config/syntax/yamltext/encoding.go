package yamltext

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/pyserve/pyserve/config/visible"
)

func isUTF32(document []byte) bool {
	return bytes.HasPrefix(document, []byte("\xff\xfe\x00\x00")) || bytes.HasPrefix(document, []byte("\x00\x00\xfe\xff"))
}

// Readable converts a config to text that yaml.v3 accepts, preserving line numbers.
func Readable(document []byte) ([]byte, *Problem) {
	if len(document) > MaxBytes {
		return nil, &Problem{Line: 1, Message: fmt.Sprintf("config too large: %d bytes (limit %d MiB)", len(document), MaxBytes>>20)}
	}
	if isUTF32(document) {
		return nil, &Problem{Line: 1, Column: 1, Message: "the file is UTF-32: save it as UTF-8"}
	}
	text, complete := DecodeUTF16(document)
	if !complete {
		return nil, &Problem{Line: 1, Column: 1, Message: "the file is truncated UTF-16: save it as UTF-8"}
	}
	for bytes.HasPrefix(text, byteOrderMark) {
		text = text[len(byteOrderMark):]
	}
	if p := checkText(text); p != nil {
		return nil, p
	}
	return commentOutMarkers(text)
}

var byteOrderMark = []byte("\uFEFF")

var (
	yamlVersion = regexp.MustCompile(`^%YAML[ \t]+1\.[0-9]+[ \t]*(#.*)?\r?$`)
	fence       = regexp.MustCompile("^ *(```+|~~~+)[ \t]*([A-Za-z][^`~]*)?\r?$")
)

// commentOutMarkers comments out a surrounding Markdown fence and the %YAML directive, since yaml.v3 rejects
// version 1.2.
func commentOutMarkers(text []byte) ([]byte, *Problem) {
	text = UnixLines(text)
	var comments []int
	first := true
	for at, number := 0, 1; at < len(text); number++ {
		line := text[at : at+lineLength(text[at:])]
		content := bytes.TrimSpace(line)
		switch {
		case len(content) == 0 || content[0] == '#':
		case yamlVersion.Match(line), first && fence.Match(line):
			comments = append(comments, at)
			first = false
		case bytes.HasPrefix(line, []byte("%YAML")):
			return nil, &Problem{Line: number, Column: 1, Message: visible.Quote(string(content)) +
				" is not supported: use %YAML 1.2, or remove the line"}
		case line[0] != '%':
			at = len(text)
		}
		at += len(line) + 1
	}
	end := bytes.TrimRight(text, " \t\r\n")
	if at := bytes.LastIndexByte(end, '\n') + 1; fence.Match(end[at:]) {
		comments = append(comments, at)
	}
	if comments != nil {
		text = bytes.Clone(text)
	}
	for _, at := range comments {
		text[at] = '#'
	}
	return text, nil
}

// fenceProblem reports a Markdown fence inside the config.
func fenceProblem(text []byte) *Problem {
	for _, mark := range []string{"```", "~~~"} {
		if at := bytes.Index(text, []byte("\n"+mark)); at >= 0 {
			return problemAt(text, at+1, "unexpected Markdown fence: keep only the lines between the two fences")
		}
	}
	return nil
}

// UnixLines replaces each bare carriage return (classic Mac OS) with a line feed.
func UnixLines(text []byte) []byte {
	own := false
	for at := 0; ; at++ {
		next := bytes.IndexByte(text[at:], '\r')
		if next < 0 {
			return text
		}
		if at += next; at+1 < len(text) && text[at+1] == '\n' {
			continue
		}
		if !own {
			text, own = bytes.Clone(text), true
		}
		text[at] = '\n'
	}
}

// checkText rejects non-text bytes with a clearer message than yaml.v3's.
func checkText(document []byte) *Problem {
	for at := 0; at < len(document); {
		if c := document[at]; c >= ' ' && c < 0x7F || c == '\n' {
			at++
			continue
		}
		c, size := utf8.DecodeRune(document[at:])
		if c == utf8.RuneError && size == 1 {
			return problemAt(document, at, "byte 0x%02X is not valid UTF-8%s: save the file as UTF-8", document[at],
				windows1252Hint(document[at]))
		}
		if c == 0xFEFF {
			return problemAt(document, at, "invisible byte order mark (U+FEFF): remove it")
		}
		if !isPrintable(c) {
			return problemAt(document, at, "character U+%04X is not allowed in a config: check that this is a text file", c)
		}
		at += size
	}
	return nil
}

// windows1252Hint names the character that c encodes in Windows-1252.
func windows1252Hint(c byte) string {
	const from80 = "€\x00‚ƒ„…†‡ˆ‰Š‹Œ\x00Ž\x00\x00‘’“”•–—˜™š›œ\x00žŸ"
	meant := rune(c)
	if c < 0xA0 {
		meant = []rune(from80)[c-0x80]
	}
	if meant == 0 {
		return ""
	}
	return fmt.Sprintf(" (%q in Windows-1252)", meant)
}

// isPrintable reports whether a character may appear unescaped in YAML (YAML 1.2.2 section 5.1).
func isPrintable(c rune) bool {
	switch {
	case c < ' ':
		return c == '\t' || c == '\n' || c == '\r'
	case c < 0xA0:
		return c < 0x7F || c == 0x85
	}
	return c != 0xFEFF && c != 0xFFFE && c != 0xFFFF
}

func problemAt(document []byte, at int, format string, args ...any) *Problem {
	before := document[:at]
	return &Problem{
		Line:    bytes.Count(before, []byte("\n")) + 1,
		Column:  utf8.RuneCount(before[bytes.LastIndexByte(before, '\n')+1:]) + 1,
		Message: fmt.Sprintf(format, args...),
	}
}

// DecodeUTF16 converts UTF-16 to UTF-8 and returns other data unchanged. It detects UTF-16 by a byte order
// mark or by the zero bytes of ASCII characters. complete is false if the last character is truncated.
func DecodeUTF16(data []byte) (text []byte, complete bool) {
	var order binary.ByteOrder
	switch {
	case len(data) < 2, isUTF32(data):
		return data, true
	case data[0] == 0xFF && data[1] == 0xFE, data[0] != 0 && data[1] == 0:
		order = binary.LittleEndian
	case data[0] == 0xFE && data[1] == 0xFF, data[0] == 0 && data[1] != 0:
		order = binary.BigEndian
	default:
		return data, true
	}
	units := make([]uint16, len(data)/2)
	for i := range units {
		units[i] = order.Uint16(data[2*i:])
	}
	text = make([]byte, 0, len(units))
	for _, c := range utf16.Decode(units) {
		text = utf8.AppendRune(text, c)
	}
	return text, len(data)%2 == 0
}
