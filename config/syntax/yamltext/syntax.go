package yamltext

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"
)

// syntaxError maps a yaml.v3 error to a user-facing message.
type syntaxError struct {
	contains string
	// fromParser is set if the reported line is off by one: yaml.v3 counts from 0 and corrects only scanner
	// errors.
	fromParser bool
	// atBlockStart is set if the error points to the start of the enclosing block, which may be far above the
	// cause.
	atBlockStart bool
	message      string
}

var syntaxErrors = []syntaxError{
	{"did not find expected key", true, true, "unexpected content in mapping: check its indentation and quotes"},
	{"did not find expected '-' indicator", true, true,
		`unexpected content in list: check its indentation, and begin each item with "- "`},
	{"did not find expected ',' or ']'", true, false, `unclosed "[" or missing comma`},
	{"did not find expected ',' or '}'", true, false, `unclosed "{" or missing comma`},
	{"did not find expected node content", true, false, "a value is missing or begins with a character that needs quotes"},
	{"did not find expected <document start>", true, true, "unexpected content: check its indentation"},
	{"mapping values are not allowed in this context", false, false,
		`unexpected ": ": quote text that contains ": ", or check the indentation`},
	{"block sequence entries are not allowed in this context", false, false, `unexpected "- ": begin a list on its own line`},
	{"could not find expected ':'", false, false, `missing colon after the key: use "key: value"`},
	{"found character that cannot start any token", false, false,
		"a value begins with a character that must be quoted: @, ` or %"},
	{"found unexpected end of stream", false, false, "unterminated quoted string"},
	{"found unknown escape character", false, false, `unknown escape in double quotes: ` +
		`use "\\" for a backslash, or use single quotes`},
	{"did not find expected alphabetic or numeric character", false, false,
		`"*" and "&" begin aliases and anchors: quote text that begins with them`},
	{"exceeded max depth", false, false, "nested too deeply"},
}

// syntaxProblem translates a yaml.v3 error.
func syntaxProblem(document []byte, err error) *Problem {
	reason := strings.TrimPrefix(err.Error(), "yaml: ")
	line := 1
	if m := regexp.MustCompile(`^line (\d+): `).FindStringSubmatch(reason); m != nil {
		line, _ = strconv.Atoi(m[1])
		reason = reason[len(m[0]):]
	}
	message := "invalid YAML: " + reason
	for _, form := range syntaxErrors {
		if !strings.Contains(reason, form.contains) {
			continue
		}
		message = form.message
		if form.fromParser {
			line++
		}
		if form.atBlockStart {
			line = max(line, firstFailingLine(document, form.contains))
		}
		if open := unclosedQuote(document, line); open > 0 && form.fromParser {
			line, message = open, "unterminated quoted string"
		}
		break
	}
	if mistake := missingPunctuation(document, line, reason); mistake != nil {
		return mistake
	}
	if name, found := strings.CutPrefix(reason, "unknown anchor "); found {
		name, _, _ = strings.Cut(strings.Trim(name, "'"), "'")
		message = fmt.Sprintf(`the alias "*%s" is not defined: define it with "&%s" above, or quote it`, name, name)
		line = max(line, lineContaining(document, "*"+name))
	}
	if tab := firstTabIndent(document); tab > 0 && tab <= line+1 {
		return &Problem{Line: tab, Column: 1, Message: "tab in indentation: use spaces"}
	}
	// yaml.v3 reports an error at EOF on the line after the last.
	last := bytes.Count(bytes.TrimRight(document, "\n"), []byte("\n")) + 1
	return &Problem{Line: min(line, last), Message: message}
}

// firstFailingLine finds the offending line of an error that yaml.v3 reports at the start of the enclosing
// block. It searches for the shortest prefix of the document that fails with the same error. yaml.v3 stops
// reading soon after the offending line, so the search works backward from there.
func firstFailingLine(document []byte, reason string) int {
	complains := func(lines int) bool {
		_, err := decodeYAML(yaml.NewDecoder(bytes.NewReader(document[:prefixLength(document, lines)])))
		return err != nil && strings.Contains(err.Error(), reason)
	}
	high := linesRead(document)
	low := high - 1
	for step := 1; low > 0 && complains(low); step *= 2 {
		high, low = low, low-step
	}
	for low = max(low, 0); low+1 < high; { // the first low lines parse, the first high lines fail
		if middle := (low + high) / 2; complains(middle) {
			high = middle
		} else {
			low = middle
		}
	}
	return high
}

// valueInQuotes matches a quoted value that does not end on its line.
var valueInQuotes = regexp.MustCompile(`(?:[:\-,][ \t]+|[\[{])("[^"\n]*|'[^'\n]*)\r?$`)

// unclosedQuote returns the starting line of a quoted string that spans multiple lines and ends on errorLine, or
// 0 if there is no such string.
func unclosedQuote(document []byte, errorLine int) int {
	open, quote, number := 0, byte(0), 0
	for line := range bytes.Lines(document) {
		number++
		if open > 0 && bytes.IndexByte(line, quote) >= 0 {
			if number == errorLine {
				return open
			}
			open = 0
			continue
		}
		if m := valueInQuotes.FindSubmatch(bytes.TrimSuffix(line, []byte("\n"))); open == 0 && m != nil {
			open, quote = number, m[1][0]
		}
		if number == errorLine {
			break
		}
	}
	return 0
}

// prefixLength returns the length in bytes of the given number of leading lines.
func prefixLength(document []byte, lines int) int {
	at := 0
	for ; lines > 0 && at < len(document); lines-- {
		at = min(at+lineLength(document[at:])+1, len(document))
	}
	return at
}

// linesRead returns the number of lines that yaml.v3 consumes before an error or EOF.
func linesRead(document []byte) int {
	lines := &lineReader{rest: document}
	decoder := yaml.NewDecoder(lines)
	for {
		if _, err := decodeYAML(decoder); err != nil {
			return lines.read
		}
	}
}

// lineReader returns at most one line per Read and counts the lines.
type lineReader struct {
	rest []byte
	read int
}

func (l *lineReader) Read(p []byte) (int, error) {
	if len(l.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(p, l.rest[:min(len(l.rest), lineLength(l.rest)+1)])
	if l.rest = l.rest[n:]; p[n-1] == '\n' || len(l.rest) == 0 {
		l.read++
	}
	return n, nil
}

// lineContaining returns the number of the first line that contains text, or 0.
func lineContaining(document []byte, text string) int {
	at := bytes.Index(document, []byte(text))
	if at < 0 {
		return 0
	}
	return bytes.Count(document[:at], []byte("\n")) + 1
}

// firstTabIndent returns the number of the first non-blank line indented with a tab, or 0.
func firstTabIndent(document []byte) int {
	number := 0
	for line := range bytes.Lines(document) {
		number++
		content := bytes.TrimLeft(line, " \t")
		if bytes.IndexByte(line[:len(line)-len(content)], '\t') >= 0 && len(bytes.TrimSpace(content)) > 0 && content[0] != '#' {
			return number
		}
	}
	return 0
}
