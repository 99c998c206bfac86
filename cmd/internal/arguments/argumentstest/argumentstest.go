// Package argumentstest checks that no command of a program prints a secret passed in place of a path.
package argumentstest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pyserve/pyserve/cmd/internal/arguments"
)

// Marker is a substring of every value in Secrets.
const Marker = "5f0c1a7e9b3d"

// Secrets are values that users pass instead of a path by mistake.
var Secrets = []string{
	"cluster: a\nkey: |\n  " + Marker + "\n",
	"-----BEGIN PRIVATE KEY-----\n" + Marker + "\n-----END PRIVATE KEY-----",
	"psj1.0123456789abcdef." + Marker + Marker,
	strings.Repeat(Marker, 40),
	Marker + "Q/" + Marker + "Rr+" + Marker + "Aa=",
}

// CheckPaths fails the test for each string flag, or command with arguments, that is in neither paths nor
// others. It then passes Secrets to each path argument and fails if any is printed.
func CheckPaths(t *testing.T, newRoot func() *cobra.Command, paths arguments.Paths, others ...string) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", t.TempDir())
	t.Setenv("PYSERVE_CONTEXT", "")
	check := func(cmd *cobra.Command, key string, args func(secret string) []string) {
		if paths[key] == 0 {
			if !slices.Contains(others, key) {
				t.Errorf("%s: add %q to paths if it takes a path, otherwise to this test", cmd.CommandPath(), key)
			}
			return
		}
		for _, secret := range Secrets {
			line := append(strings.Fields(cmd.CommandPath())[1:], args(secret)...)
			if out := Run(t, newRoot(), line...); strings.Contains(out, Marker) {
				t.Errorf("%q printed the secret: %s", line, out)
			}
		}
	}
	for commands := []*cobra.Command{newRoot()}; len(commands) > 0; commands = commands[1:] {
		cmd := commands[0]
		commands = append(commands, cmd.Commands()...)
		if cmd.Args != nil && cmd.Args(cmd, []string{"a"}) == nil || strings.Contains(cmd.Use, " ") {
			check(cmd, cmd.CommandPath(), func(secret string) []string { return []string{secret} })
		}
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if strings.HasPrefix(f.Value.Type(), "string") {
				check(cmd, "--"+f.Name, func(secret string) []string { return []string{"--" + f.Name, secret} })
			}
		})
	}
}

// Run runs a command with a canceled context and returns its combined output and error.
func Run(t *testing.T, root *cobra.Command, args ...string) string {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var out strings.Builder
	root.SetIn(strings.NewReader(""))
	root.SetOut(&out)
	root.SetErr(&out)
	root.SetArgs(args)
	err := root.ExecuteContext(ctx)
	return fmt.Sprint(out.String(), err)
}
