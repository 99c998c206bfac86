package main

import (
	"bytes"
	"fmt"
	"html"
	"math"
	"os"
)

// writeChart writes an SVG bar chart of PyServe's cost relative to the best of nginx and HAProxy. It does nothing if
// file is empty.
func (r *report) writeChart(file string) error {
	if file == "" {
		return nil
	}
	const left, top, unit, row = 130, 34, 300, 17 // in pixels; unit is the length of a ratio of 1
	var bars bytes.Buffer
	y, longest := top, 1.0
	for _, s := range r.Scenarios {
		ratio := r.ratio(s.Name, pyservePeer, r.references()...)
		if ratio == 0 {
			continue
		}
		color, length := "#2b7bba", int(math.Round(ratio*unit))
		if length > unit {
			color = "#d9822b"
		}
		fmt.Fprintf(&bars, `<text x="%d" y="%d" text-anchor="end">%s</text>`, left-8, y+11, html.EscapeString(s.Name))
		fmt.Fprintf(&bars, `<rect x="%d" y="%d" width="%d" height="13" fill="%s"/>`, left, y, length, color)
		fmt.Fprintf(&bars, `<text x="%d" y="%d">%.2f</text>`+"\n", left+max(length, unit)+6, y+11, ratio)
		y, longest = y+row, max(longest, ratio)
	}
	svg := fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" font-family="sans-serif" font-size="12">
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="%[3]d" y="18" text-anchor="middle">the best of nginx and HAProxy</text>
%[4]s<path d="M%[3]d 24V%[5]d" stroke="#333"/>
</svg>
`, left+int(longest*unit)+110, y+10, left+unit, &bars, y)
	return os.WriteFile(file, svg, 0o644)
}
