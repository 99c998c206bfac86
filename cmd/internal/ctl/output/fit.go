package output

import (
	"io"
	"os"
	"unicode/utf8"

	"golang.org/x/term"
)

// Width returns the number of columns of a terminal, or 80 for other writers.
func Width(w io.Writer) int {
	if file, ok := w.(*os.File); ok {
		if width, _, err := term.GetSize(int(file.Fd())); err == nil && width > 0 {
			return width
		}
	}
	return 80
}

// FittedTable is like [Table], but shortens the first column so that lines fit in width. All rows must have as many
// cells as head.
func FittedTable(to io.Writer, width int, head []string, rows [][]string) error {
	const gap, shortest = 2, 8
	for i := 1; i < len(head); i++ {
		widest := len(head[i])
		for _, row := range rows {
			widest = max(widest, utf8.RuneCountInString(row[i]))
		}
		width -= gap + widest
	}
	for _, row := range rows {
		row[0] = Shorten(Printable(row[0]), max(width, shortest))
	}
	return Table(to, head, rows)
}

// Shorten replaces the middle of text with an ellipsis if it has more than width characters. Names of nodes and
// routes often differ only at the end.
func Shorten(text string, width int) string {
	runes := []rune(text)
	if len(runes) <= width {
		return text
	}
	tail := width / 2
	return string(runes[:width-tail-1]) + "…" + string(runes[len(runes)-tail:])
}
