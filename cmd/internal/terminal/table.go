package terminal

import (
	"cmp"
	"slices"
	"strings"
)

const (
	columnGap = 2
	// lastColumnReserve is the most room that other columns yield to the last, which often holds free text.
	lastColumnReserve = 12
)

// Table lays out a table in width columns without omitting anything. The widest columns move below their
// rows, as "HEADER: value", until the others fit; so does each cell that is too long for the last column. An
// empty cell is shown as "-", unless it is the last of its row.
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
	for _, row := range append([][]string{head}, rows...) {
		for i, cell := range row {
			widths[i] = max(widths[i], Len(cell), 1)
		}
	}
	last := len(head) - 1
	if last == 0 {
		return widths
	}

	room := func() int { // for the last column
		left := width
		for _, w := range widths[:last] {
			if w > 0 {
				left -= w + columnGap
			}
		}
		return left
	}
	reserve := max(Len(head[last]), min(widths[last], lastColumnReserve))
	for room() < reserve {
		widest := last
		for i := 1; i < last; i++ {
			if widths[i] > 0 && (widest == last || widths[i] >= widths[widest]) {
				widest = i
			}
		}
		widths[widest] = 0
		if widest == last {
			return widths
		}
	}

	fits := func(row []string) bool { return len(row) > last && row[last] != "" && Len(row[last]) <= room() }
	if widths[last] <= room() || slices.ContainsFunc(rows, fits) {
		widths[last] = room()
	} else {
		widths[last] = 0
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
