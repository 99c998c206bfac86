// Package terminal fits the programs' text to the width of a terminal: messages, tables and help. It
// leaves output to pipes and files unchanged, and escaping untrusted text to its callers.
package terminal

import (
	"io"
	"os"
	"strings"

	"golang.org/x/term"
)

// writer wraps the lines of each write. It does not buffer, so prompts appear at once, and a line must be
// written in one call.
type writer struct {
	to    io.Writer
	width func() int // called for each write, since the window can be resized
}

// Fit returns a writer that wraps lines (see [Wrap]) if w is a terminal, and w itself otherwise.
func Fit(w io.Writer) io.Writer {
	file, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(file.Fd())) {
		return w
	}
	return &writer{file, func() int {
		width, _, err := term.GetSize(int(file.Fd()))
		if err != nil || width <= 0 { // serial consoles and some containers report no size
			return 80
		}
		return width
	}}
}

// Fixed is like [Fit] for a terminal of the given width.
func Fixed(w io.Writer, width int) io.Writer {
	return &writer{w, func() int { return width }}
}

func (w *writer) Write(p []byte) (int, error) {
	if _, err := io.WriteString(w.to, wrapLines(string(p), w.width())); err != nil {
		return 0, err
	}
	return len(p), nil
}

// find returns the wrapping writer behind w, or nil.
func find(w io.Writer) *writer {
	if outer, ok := w.(interface{ Unwrap() io.Writer }); ok {
		w = outer.Unwrap()
	}
	found, _ := w.(*writer)
	return found
}

// Width returns the number of columns at which w wraps, or 0 if it does not wrap.
func Width(w io.Writer) int {
	if found := find(w); found != nil {
		return found.width()
	}
	return 0
}

// Rows returns the number of rows on the screen of w, or 0 if w does not wrap.
func Rows(w io.Writer) int {
	found := find(w)
	if found == nil {
		return 0
	}
	if file, ok := found.to.(*os.File); ok {
		if _, rows, err := term.GetSize(int(file.Fd())); err == nil && rows > 0 {
			return rows
		}
	}
	return 24
}

// Verbatim returns w without wrapping, for data such as a config file.
func Verbatim(w io.Writer) io.Writer {
	if found := find(w); found != nil {
		return found.to
	}
	return w
}

// Height returns the number of screen rows that text occupies when it is written to w.
func Height(w io.Writer, text string) int {
	width := Width(w)
	if width == 0 {
		return strings.Count(text, "\n") + 1
	}

	rows := 0
	for line := range strings.SplitSeq(wrapLines(text, width), "\n") {
		rows += max(1, (Len(line)+width-1)/width) // the terminal breaks an overlong word
	}
	return rows
}
