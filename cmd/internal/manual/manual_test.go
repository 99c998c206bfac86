package manual

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/cobra"
)

func TestPages(t *testing.T) {
	root := &cobra.Command{
		Use: "tool", Short: "Run it", Version: "1.2.0", CompletionOptions: cobra.CompletionOptions{DisableDefaultCmd: true},
	}
	root.PersistentFlags().String("level", "info", "what to log")
	child := &cobra.Command{
		Use: "start FILE", Short: "Start it", Run: func(*cobra.Command, []string) {},
		Long:    "It isn't slow.\n.env is read.\n\nFiles:\n  a-b   the first\n  c     the second\nThat is all.",
		Example: "  tool start \\\n    x",
	}
	child.Flags().StringP("name", "n", hostName(t), "name of the `HOST`")
	child.Flags().Bool("secret", false, "")
	if err := child.Flags().MarkHidden("secret"); err != nil {
		t.Fatal(err)
	}
	root.AddCommand(child, NewCommand())
	dir := filepath.Join(t.TempDir(), "man1")
	root.SetArgs([]string{"man", dir})
	if err := root.Execute(); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil || len(files) != 2 {
		t.Fatalf("the pages are %v, %v", files, err)
	}
	got, err := os.ReadFile(filepath.Join(dir, "tool-start.1"))
	if err != nil {
		t.Fatal(err)
	}
	want := `.TH "TOOL-START" 1 "" "tool 1.2.0"
.SH NAME
tool\-start \- Start it
.SH SYNOPSIS
tool start FILE [flags]
.SH DESCRIPTION
It isn\(aqt slow.
\&.env is read.
.PP
Files:
.nf
  a\-b   the first
  c     the second
.fi
That is all.
.SH OPTIONS
.TP
\-n, \-\-name HOST
name of the HOST (default: the host name)
.SH GLOBAL OPTIONS
.TP
\-\-level string
what to log (default info)
.SH EXAMPLES
.nf
  tool start \e
    x
.fi
.SH SEE ALSO
tool(1)
`
	if string(got) != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func hostName(t *testing.T) string {
	t.Helper()
	name, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	return name
}
