// Package output formats the output of pyservectl: tables, JSON, YAML and terminal control. It escapes
// untrusted text and is independent of the cluster API.
package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"golang.org/x/term"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/cmd/internal/terminal"
	"github.com/pyserve/pyserve/config/visible"
)

// View is the result of a command in each output format.
type View struct {
	Value any                   // JSON and YAML output; get -w reprints the view when it changes
	Names []string              // output of -o name
	Table func(io.Writer) error // output of -o table and -o wide
}

// Format is the value of --output: table, wide, json, yaml or name.
type Format string

// Wide reports whether tables include all columns and rows.
func (f Format) Wide() bool { return f == "wide" }

// Show prints a view in the format f.
func (f Format) Show(out io.Writer, v View) error {
	switch f {
	case "json", "yaml":
		return f.Print(out, v.Value)
	case "name":
		for _, name := range v.Names {
			if _, err := fmt.Fprintln(out, Printable(name)); err != nil {
				return err
			}
		}
		return nil
	}
	return v.Table(out)
}

// List returns the view of a listing, whose JSON form is an object that holds items under key. head holds the
// space-separated column names. Extra cells returned by row are dropped.
func List[T any](key string, items []T, name func(T) string, head string, row func(T) []string) View {
	return View{Value: map[string]any{key: items}, Names: NamesOf(items, name), Table: func(w io.Writer) error {
		columns := strings.Fields(head)
		var rows [][]string
		for _, item := range items {
			rows = append(rows, row(item)[:len(columns)])
		}
		return Table(w, columns, rows)
	}}
}

// IfWide returns wide for -o wide, and normal otherwise.
func (f Format) IfWide(wide, normal string) string {
	if f.Wide() {
		return wide
	}
	return normal
}

// NamesOf returns the name of each item, for -o name.
func NamesOf[T any](items []T, name func(T) string) []string {
	names := make([]string, len(items))
	for i, item := range items {
		names[i] = name(item)
	}
	return names
}

// Structured reports whether the output is JSON or YAML.
func (f Format) Structured() bool { return f == "json" || f == "yaml" }

// Print writes a value as JSON or YAML, with the same keys in the same order.
func (f Format) Print(to io.Writer, value any) error {
	data, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return fmt.Errorf("encode output: %w", err)
	}
	if f == "yaml" {
		var node yaml.Node
		// Escape the characters that the YAML parser would reject.
		if err := yaml.Unmarshal([]byte(visible.YAML(string(data))), &node); err != nil {
			return fmt.Errorf("encode output: %w", err)
		}
		blockStyle(&node)
		if data, err = yaml.Marshal(&node); err != nil {
			return fmt.Errorf("encode output: %w", err)
		}
		_, err = io.WriteString(to, visible.YAML(string(data)))
		return err
	}
	_, err = fmt.Fprintf(to, "%s\n", visible.JSON(string(data)))
	return err
}

// blockStyle converts JSON flow style to YAML block style, keeping quotes where escapes are needed.
func blockStyle(n *yaml.Node) {
	if n.Style = 0; !visible.Is(n.Value) {
		n.Style = yaml.DoubleQuotedStyle
	}
	for _, child := range n.Content {
		blockStyle(child)
	}
}

// Printable returns text as a single line, with control and deceptive characters escaped. The text may come
// from an untrusted backend.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, visible.Text(strings.ReplaceAll(text, "\r\n", "\n")))
}

// Table prints aligned columns. An empty cell is shown as "-", unless it is the last of its row. On a terminal,
// the table fits the width; see [terminal.Table].
func Table(to io.Writer, head []string, rows [][]string) error {
	for _, row := range rows {
		for i, cell := range row {
			row[i] = Printable(cell)
		}
	}
	if width := terminal.Width(to); width > 0 {
		_, err := io.WriteString(terminal.Verbatim(to), terminal.Table(head, rows, width))
		return err
	}

	var out bytes.Buffer
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.Join(head, "\t"))
	for _, row := range rows {
		for i, cell := range row {
			if cell == "" && i < len(row)-1 {
				row[i] = "-"
			}
		}
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	// Trim the padding before an empty last cell. Omitting the cell would break the alignment.
	trimmed := make([]byte, 0, out.Len())
	for line := range bytes.Lines(out.Bytes()) {
		trimmed = append(append(trimmed, bytes.TrimRight(line, " \n")...), '\n')
	}
	_, err := to.Write(trimmed)
	return err
}

// Age formats the time elapsed since the given time, using at most two units. It returns "" for the zero
// time.
func Age(since time.Time) string {
	if since.IsZero() {
		return ""
	}
	d := time.Since(since)
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", max(0, int(d.Seconds())))
	case d < time.Hour:
		return fmt.Sprintf("%dm%ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh%dm", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%dd%dh", int(d.Hours())/24, int(d.Hours())%24)
}

// CanRedraw reports whether w is a terminal with cursor movement.
func CanRedraw(w io.Writer) bool { return IsTerminal(w) && os.Getenv("TERM") != "dumb" }

// IsTerminal reports whether a stream is a terminal. /dev/null, which cron and systemd use, is a device but
// not a terminal.
func IsTerminal(stream any) bool {
	if checked, ok := stream.(*CheckedWriter); ok {
		stream = checked.To
	}
	if w, ok := stream.(io.Writer); ok {
		stream = terminal.Verbatim(w)
	}
	file, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// CheckedWriter records the first write error.
type CheckedWriter struct {
	To  io.Writer
	Err error
}

func (o *CheckedWriter) Write(p []byte) (int, error) {
	n, err := o.To.Write(p)
	if o.Err == nil {
		o.Err = err
	}
	return n, err
}

// Unwrap lets package terminal find the underlying writer.
func (o *CheckedWriter) Unwrap() io.Writer { return o.To }

// Painter colors text if the output is a terminal and NO_COLOR is unset (no-color.org).
type Painter bool

func NewPainter(w io.Writer) Painter { return Painter(CanRedraw(w) && os.Getenv("NO_COLOR") == "") }

const (
	Green  = "\x1b[32m"
	Red    = "\x1b[31m"
	Yellow = "\x1b[33m"
)

func (p Painter) Paint(color, text string) string {
	if !p {
		return text
	}
	return color + text + "\x1b[0m"
}

// ShortDigest abbreviates a digest for display.
func ShortDigest(digest string) string { return digest[:min(len(digest), 12)] }

// StartScreen separates successive tables: it clears a terminal, and otherwise prints an empty line.
func (f Format) StartScreen(out io.Writer, first bool) {
	switch {
	case f.Structured():
	case CanRedraw(out):
		fmt.Fprint(out, "\x1b[H\x1b[2J")
	case !first:
		fmt.Fprintln(out)
	}
}

// FieldPrinter returns a function that prints an aligned name and value, omitting empty values.
func FieldPrinter(out io.Writer) func(name, value string) {
	return func(name, value string) {
		if value != "" {
			fmt.Fprintf(out, "%-10s%s\n", name, Printable(value))
		}
	}
}

// Lines returns a [View.Table] that prints the given lines.
func Lines(lines ...string) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := fmt.Fprintln(w, strings.Join(lines, "\n"))
		return err
	}
}
