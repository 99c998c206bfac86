package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
)

// view is the result of a command in each output format.
type view struct {
	value any                   // for JSON and YAML; get -w prints the view again when it changes
	names []string              // for -o name
	text  func(io.Writer) error // for -o table and wide
}

// format is the value of --output: table, wide, json, yaml or name.
type format string

// wide reports whether tables include all columns and rows.
func (f format) wide() bool { return f == "wide" }

// show prints a view in the format f.
func (f format) show(out io.Writer, v view) error {
	switch f {
	case "json", "yaml":
		return f.print(out, v.value)
	case "name":
		for _, name := range v.names {
			if _, err := fmt.Fprintln(out, printable(name)); err != nil {
				return err
			}
		}
		return nil
	}
	return v.text(out)
}

// namesOf returns the name of each item, for -o name.
func namesOf[T any](items []T, name func(T) string) []string {
	names := make([]string, len(items))
	for i, item := range items {
		names[i] = name(item)
	}
	return names
}

// structured reports whether the output is JSON or YAML.
func (f format) structured() bool { return f == "json" || f == "yaml" }

// print writes a value as JSON or YAML, with the same keys in the same order.
func (f format) print(to io.Writer, value any) error {
	data, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the output: %w", err)
	}
	if f == "yaml" {
		var node yaml.Node
		if err := yaml.Unmarshal([]byte(visible.YAML(string(data))), &node); err != nil { // the parser rejects some raw characters
			return fmt.Errorf("encode the output: %w", err)
		}
		blockStyle(&node)
		if data, err = yaml.Marshal(&node); err != nil {
			return fmt.Errorf("encode the output: %w", err)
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

// printable returns text as a single line, with control and deceptive characters escaped. The text may come
// from an untrusted backend.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, visible.Text(strings.ReplaceAll(text, "\r\n", "\n")))
}

// table prints aligned columns. An empty cell is shown as "-", unless it is the last of its row.
func table(to io.Writer, head []string, rows [][]string) error {
	var out bytes.Buffer
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.Join(head, "\t"))
	for _, row := range rows {
		for i, cell := range row {
			row[i] = printable(cell)
			if cell == "" && i < len(row)-1 {
				row[i] = "-"
			}
		}
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	// Remove the padding before an empty last cell. Leaving the cell out instead would break the alignment.
	trimmed := make([]byte, 0, out.Len())
	for line := range bytes.Lines(out.Bytes()) {
		trimmed = append(append(trimmed, bytes.TrimRight(line, " \n")...), '\n')
	}
	_, err := to.Write(trimmed)
	return err
}

// age formats the time elapsed since a moment in at most two units. It returns "" for the zero time.
func age(since time.Time) string {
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

// canRedraw reports whether w is a terminal with cursor movement.
func canRedraw(w io.Writer) bool { return isTerminal(w) && os.Getenv("TERM") != "dumb" }

// isTerminal reports whether a stream is a terminal. /dev/null, which cron and systemd use, is a device but not a terminal.
func isTerminal(stream any) bool {
	if checked, ok := stream.(*checkedOutput); ok {
		stream = checked.to
	}
	file, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// checkedOutput records the first write error.
type checkedOutput struct {
	to  io.Writer
	err error
}

func (o *checkedOutput) Write(p []byte) (int, error) {
	n, err := o.to.Write(p)
	if o.err == nil {
		o.err = err
	}
	return n, err
}

// requireOutput makes a report-only command fail if its output cannot be written, as on a full disk.
func requireOutput(cmd *cobra.Command) *cobra.Command {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		out := &checkedOutput{to: cmd.OutOrStdout()}
		cmd.SetOut(out)
		err := run(cmd, args)
		if out.err != nil && (err == nil || errors.Is(err, errNo)) {
			return out.err
		}
		return err
	}
	return cmd
}

// painter colors text if the output is a terminal and NO_COLOR is unset (no-color.org).
type painter bool

func newPainter(w io.Writer) painter { return painter(canRedraw(w) && os.Getenv("NO_COLOR") == "") }

const (
	green  = "\x1b[32m"
	red    = "\x1b[31m"
	yellow = "\x1b[33m"
)

func (p painter) paint(colour, text string) string {
	if !p {
		return text
	}
	return colour + text + "\x1b[0m"
}

func short(digest string) string { return digest[:min(len(digest), 12)] }

// startScreen separates successive tables: it clears a terminal, and otherwise prints an empty line.
func (f format) startScreen(out io.Writer, first bool) {
	switch {
	case f.structured():
	case canRedraw(out):
		fmt.Fprint(out, "\x1b[H\x1b[2J")
	case !first:
		fmt.Fprintln(out)
	}
}

// fieldPrinter returns a function that prints an aligned name and value, omitting empty values.
func fieldPrinter(out io.Writer) func(name, value string) {
	return func(name, value string) {
		if value != "" {
			fmt.Fprintf(out, "%-10s%s\n", name, printable(value))
		}
	}
}
