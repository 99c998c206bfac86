package arguments

import (
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func newProgram() *cobra.Command {
	done := func(*cobra.Command, []string) error { return nil }
	root := &cobra.Command{Use: "program", SilenceUsage: true, SilenceErrors: true}
	group := &cobra.Command{Use: "node", Args: cobra.NoArgs, RunE: done}
	group.AddCommand(&cobra.Command{Use: "revoke NAME", Args: cobra.ExactArgs(1), RunE: done})
	close := &cobra.Command{Use: "close [ROUTE]", Args: cobra.MaximumNArgs(1), RunE: done}
	close.AddCommand(&cobra.Command{Use: "end ROUTE", Args: cobra.ExactArgs(1), RunE: done})
	root.AddCommand(group, close, &cobra.Command{Use: "version", Args: cobra.NoArgs, RunE: done})
	root.SetOut(io.Discard)
	serve := &cobra.Command{Use: "serve", Args: cobra.NoArgs, Run: func(*cobra.Command, []string) {}}
	serve.Flags().String("config", "", "")
	root.AddCommand(serve)
	root.SetErr(io.Discard)
	Check(root)
	return root
}

func TestWrongArguments(t *testing.T) {
	for line, want := range map[string]string{
		"completion":        "",
		"completion bash":   "",
		"completion x":      `completion has no subcommand "x"; see program completion --help`,
		"completion bsh":    `completion has no subcommand "bsh"; did you mean bash?`,
		"completion bash x": "wrong number of arguments (1); usage: program completion bash",
		"help":              "",
		"help node revoke":  "",
		"help x":            `unknown command "x" for "program"`,
		"help node x":       `node has no subcommand "x"; see program node --help`,
		"node revok":        `node has no subcommand "revok"; did you mean revoke?`,
		"node revoke":       "missing argument; usage: program node revoke NAME",
		"node revoke a b":   "wrong number of arguments (2); usage: program node revoke NAME",
		"close /a":          "",
		"close /a /b":       "wrong number of arguments (2); usage: program close [ROUTE]",
		"serve a.yaml":      "program serve takes no arguments: use --config a.yaml",
		"version x":         "wrong number of arguments (1); usage: program version",
	} {
		root := newProgram()
		root.SetArgs(strings.Fields(line))
		err := root.Execute()
		if want == "" && err != nil || want != "" && (err == nil || !strings.HasPrefix(err.Error(), want)) {
			t.Errorf("%s: the error is %v, want %q", line, err, want)
		}
	}
}
