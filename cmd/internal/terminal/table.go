package terminal

import (
	"cmp"
	"slices"
	"strings"
)

const columnGap = 2

// Table lays out a table in width columns without omitting a value. If it is too wide, the columns on the left
// have priority, empty columns are dropped, and the cells that do not fit move below their rows, as
// "HEADER: value". An empty cell is shown as "-", unless it is the last of its row.
func Table(head []string, rows [][]string, width int) string {
	widths := columnWidths(head, rows, width)
	var out strings.Builder
	header, _ := layoutRow(head, head, widths)
	out.WriteString(header + "\n")

	for _, row := range rows {
		line, moved := layoutRow(head, row, widths)
		out.WriteString(line + "\n")
		for _, line := range pack(moved, width) {
			out.WriteString(line + "\n")
		}
	}
	return out.String()
}

// columnWidths returns the width of each column, or 0 if the column moves below the rows.
func columnWidths(head []string, rows [][]string, width int) []int {
	widths := make([]int, len(head))
	empty := make([]bool, len(head))
	total := -columnGap
	for i := range head {
		for _, row := range rows {
			if i < len(row) {
				widths[i] = max(widths[i], Len(row[i]))
			}
		}
		empty[i] = widths[i] == 0
		widths[i] = max(widths[i], Len(head[i]))
		total += columnGap + widths[i]
	}
	last := len(head) - 1
	if total <= width || last == 0 {
		return widths
	}

	room := width - widths[0] - columnGap
	for i := 1; i < last; i++ {
		if empty[i] || widths[i] > min(room, width/2) {
			widths[i] = 0
			continue
		}
		room -= widths[i] + columnGap
	}

	// The last column often holds free text, so it stays if any of its cells fits.
	fits := func(row []string) bool { return len(row) > last && row[last] != "" && Len(row[last]) <= room }
	widths[last] = 0
	if Len(head[last]) <= room && slices.ContainsFunc(rows, fits) {
		widths[last] = room
	}
	return widths
}

// layoutRow returns a row's aligned cells, and the labeled cells that belong below it.
func layoutRow(head, row []string, widths []int) (line string, moved []string) {
	for i, cell := range row {
		if Len(cell) > widths[i] {
			moved = append(moved, head[i]+": "+cell)
			continue
		}
		if widths[i] == 0 {
			continue
		}
		if i < len(row)-1 {
			cell = cmp.Or(cell, "-")
		}
		line += cell + spaces(widths[i]+columnGap-Len(cell))
	}
	return strings.TrimRight(line, " "), moved
}

// pack arranges cells in indented lines, several to a line if they fit.
func pack(cells []string, width int) (lines []string) {
	gap := spaces(columnGap)
	for _, cell := range cells {
		last := len(lines) - 1
		if last >= 0 && Len(lines[last]+gap+cell) <= width {
			lines[last] += gap + cell
		} else {
			lines = append(lines, fill(gap, cell, 2*columnGap, width))
		}
	}
	return lines
}
