package terminal

import (
	"regexp"
	"slices"
	"strings"
)

// minColumn is the narrowest column in which wrapped text is still readable.
const minColumn = 30

// Wrap breaks a line at spaces so that it fits in width columns. Continuation lines are indented. If runs
// of spaces divide the line into columns, the last column wraps in place, or moves to the next line.
//
// A word or a command is never broken, even if it is too wide: the terminal then wraps it without a line
// break, so that it can be copied.
func Wrap(line string, width int) string {
	text := strings.TrimLeft(line, " ")
	if Len(line) <= width || commandLine.MatchString(plain(text)) {
		return line
	}

	indent := len(line) - len(text)
	gap := strings.LastIndex(strings.TrimRight(text, " "), "  ")
	if gap < 0 {
		return fill(line[:indent], text, indent+2, width)
	}

	head, last := line[:indent+gap+2], text[gap+2:]
	if width-Len(head) >= minColumn {
		return fill(head, last, Len(head), width)
	}
	below := 4
	if indent > 0 {
		below = 8 // deeper than the flag names in help
	}
	return Wrap(strings.TrimRight(head, " "), width) + "\n" + fill(spaces(below), last, below, width)
}

func wrapLines(text string, width int) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = Wrap(line, width)
	}
	return strings.Join(lines, "\n")
}

// fill appends the words of text to prefix, and indents each further line by indent columns.
func fill(prefix, text string, indent, width int) string {
	var lines []string
	line, separator := prefix, ""
	for _, word := range words(text) {
		parts := []string{word}
		if indent+Len(word) > width && !strings.Contains(word, " ") {
			parts = strings.SplitAfter(word, ",") // a long list
		}

		for _, part := range parts {
			if Len(line+separator+part) > width {
				if strings.TrimSpace(line) != "" {
					lines = append(lines, strings.TrimRight(line, " "))
				}
				line, separator = spaces(min(indent, width-Len(part))), ""
			}
			line += separator + part
			separator = ""
		}
		separator = " "
	}
	if strings.HasSuffix(text, " ") { // a prompt
		line += " "
	}
	return strings.Join(append(lines, line), "\n")
}

var (
	commandLine  = regexp.MustCompile(`^(\$ |sudo )?pyserve(ctl)? `)
	commandStart = regexp.MustCompile("^[(\"`]?pyserve(ctl)?$")
	clauseEnd    = regexp.MustCompile("[,;:.)\"`]$")
	// connectives are the words with which a sentence continues after a command.
	connectives = strings.Fields("and as for if in is on once or passes shows than to until when with")
)

// words splits text at spaces. A command within a sentence counts as one word.
func words(text string) []string {
	var list []string
	inCommand := false
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ' ' }) {
		bare := plain(word)
		quoted := inCommand && strings.Count(list[len(list)-1], "'")%2 == 1
		if quoted || inCommand && !endsCommand(bare) {
			list[len(list)-1] += " " + word
			inCommand = !clauseEnd.MatchString(bare) || strings.Count(list[len(list)-1], "'")%2 == 1
			continue
		}
		list = append(list, word)
		inCommand = commandStart.MatchString(bare)
	}
	return list
}

// endsCommand reports whether word is the first one after a command, or an optional part of a synopsis.
func endsCommand(word string) bool {
	return slices.Contains(connectives, word) || strings.IndexAny(word, "([") == 0 && !strings.Contains(word, "]:")
}

// plain returns text without escape sequences.
func plain(text string) string { return escapeSequence.ReplaceAllString(text, "") }

func spaces(n int) string { return strings.Repeat(" ", max(n, 0)) }
