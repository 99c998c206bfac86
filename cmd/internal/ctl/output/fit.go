package output

import (
	"io"

	"github.com/pyserve/pyserve/cmd/internal/terminal"
)

// FittedTable is like [Table], but shortens the first column so that lines fit in width. All rows must have as many
// cells as head.
func FittedTable(to io.Writer, width int, head []string, rows [][]string) error {
	const gap, shortest = 2, 8
	for i := 1; i < len(head); i++ {
		widest := len(head[i])
		for _, row := range rows {
			widest = max(widest, terminal.Len(row[i]))
		}
		width -= gap + widest
	}
	for _, row := range rows {
		row[0] = terminal.Shorten(Printable(row[0]), max(width, shortest))
	}
	return Table(to, head, rows)
}
