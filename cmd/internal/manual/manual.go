// Package manual generates man pages from a program's help. It avoids cobra's generator, which treats help
// as Markdown and reflows tables.
package manual

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pyserve/pyserve/config/datafile"
)

// NewCommand returns the hidden command "man DIR", for packagers.
func NewCommand() *cobra.Command {
	return &cobra.Command{
		Use: "man DIR", Short: "Write the man pages to a directory", Args: cobra.ExactArgs(1), Hidden: true,
		Example: "  man ./man1",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return err
			}
			return writeTree(cmd.Root(), args[0])
		},
	}
}

// writeTree writes the pages for cmd and its subcommands, such as pyserve-node.1.
func writeTree(cmd *cobra.Command, dir string) error {
	path := filepath.Join(dir, pageName(cmd)+".1")
	if err := datafile.Replace(path, 0o644, func(to io.Writer) error { return writePage(to, cmd) }); err != nil {
		return err
	}
	for _, c := range subcommands(cmd) {
		if err := writeTree(c, dir); err != nil {
			return err
		}
	}
	return nil
}

func pageName(cmd *cobra.Command) string { return strings.ReplaceAll(cmd.CommandPath(), " ", "-") }

// subcommands returns the commands that help lists.
func subcommands(cmd *cobra.Command) (listed []*cobra.Command) {
	for _, c := range cmd.Commands() {
		if c.IsAvailableCommand() {
			listed = append(listed, c)
		}
	}
	return listed
}

// writePage writes a page in man(7) format. It omits the date to keep the output reproducible.
func writePage(to io.Writer, cmd *cobra.Command) error {
	root := cmd.Root()
	p := page{bufio.NewWriter(to)}
	p.request(".TH %q 1 \"\" %q", strings.ToUpper(pageName(cmd)), strings.TrimSpace(root.Name()+" "+root.Version))
	p.request(".SH NAME")
	p.text(pageName(cmd) + " - " + cmd.Short)
	p.request(".SH SYNOPSIS")
	p.text(cmd.UseLine())
	if cmd.Long != "" {
		p.request(".SH DESCRIPTION")
		p.paragraphs(cmd.Long)
	}
	p.flags("OPTIONS", cmd.NonInheritedFlags())
	p.flags("GLOBAL OPTIONS", cmd.InheritedFlags())
	if cmd.Example != "" {
		p.request(".SH EXAMPLES")
		p.paragraphs(cmd.Example)
	}
	p.related(cmd)
	return p.Flush()
}

// page writes troff requests and text. Flush returns the first error.
type page struct{ *bufio.Writer }

func (p page) request(format string, values ...any) { fmt.Fprintf(p, format+"\n", values...) }

// escapes protects characters that troff would otherwise replace, such as hyphens in flags.
var escapes = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "^", `\(ha`, "~", `\(ti`)

func (p page) text(line string) {
	line = escapes.Replace(line)
	if strings.HasPrefix(line, ".") { // would be parsed as a request
		line = `\&` + line
	}
	fmt.Fprintln(p, line)
}

// paragraphs writes multi-line text, preserving the layout of indented lines such as tables and examples.
func (p page) paragraphs(text string) {
	kept := false
	for line := range strings.SplitSeq(strings.Trim(text, "\n"), "\n") {
		switch indented := strings.HasPrefix(line, " "); {
		case indented && !kept:
			p.request(".nf")
		case !indented && kept:
			p.request(".fi")
		}
		kept = strings.HasPrefix(line, " ")
		if line == "" {
			p.request(".PP")
			continue
		}
		p.text(line)
	}
	if kept {
		p.request(".fi")
	}
}

// flags writes a manual page section that lists the non-hidden flags, if there are any.
func (p page) flags(title string, flags *pflag.FlagSet) {
	if !flags.HasAvailableFlags() {
		return
	}
	p.request(".SH %s", title)
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Deprecated != "" {
			return
		}
		value, usage := pflag.UnquoteUsage(f)
		names := "--" + f.Name
		if f.Shorthand != "" {
			names = "-" + f.Shorthand + ", " + names
		}
		p.request(".TP")
		p.text(strings.TrimSpace(names + " " + value))
		p.text(usage + defaultOf(f))
	})
}

// defaultOf formats a flag's default, or returns "" for a zero value.
func defaultOf(f *pflag.Flag) string {
	host, _ := os.Hostname()
	switch f.DefValue {
	case "", "[]", "false", "0", "0s":
		return ""
	case host: // do not leak the build host's name
		return " (default: the host name)"
	}
	return " (default " + f.DefValue + ")"
}

// related writes the SEE ALSO section.
func (p page) related(cmd *cobra.Command) {
	var names []string
	if cmd.HasParent() {
		names = append(names, pageName(cmd.Parent())+"(1)")
	}
	for _, c := range subcommands(cmd) {
		names = append(names, pageName(c)+"(1)")
	}
	if len(names) > 0 {
		p.request(".SH SEE ALSO")
		p.text(strings.Join(names, ", "))
	}
}
