package manualtest

import (
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/terminal"
)

// CheckHelpWidth fails if the help of a command loses a word on a narrow terminal, or has a line that is too
// wide and is not a shell command.
func CheckHelpWidth(t *testing.T, newProgram func() *cobra.Command) {
	t.Helper()
	commands := []*cobra.Command{newProgram()}
	for i := 0; i < len(commands); i++ {
		cmd := commands[i]
		commands = append(commands, cmd.Commands()...)
		var piped strings.Builder
		printHelp(cmd, &piped)

		for _, width := range []int{50, 80} {
			var screen strings.Builder
			printHelp(cmd, terminal.Fixed(&screen, width))
			if !slices.Equal(sortedWords(screen.String()), sortedWords(piped.String())) {
				t.Errorf("%s: the words differ at %d columns:\n%s", cmd.CommandPath(), width, &screen)
			}
			for line := range strings.SplitSeq(screen.String(), "\n") {
				isCommand := strings.Contains(cmd.Example, line) || strings.TrimSpace(line) == cmd.UseLine()
				if terminal.Len(line) > width && !isCommand {
					t.Errorf("%s: wider than %d columns: %q", cmd.CommandPath(), width, line)
				}
			}
		}
	}
}

func printHelp(cmd *cobra.Command, to io.Writer) {
	cmd.SetOut(to)
	cmd.HelpFunc()(cmd, nil)
}

// sortedWords returns the words of text without comment markers, which wrapping repeats.
func sortedWords(text string) []string {
	return slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(text, "# ", "")))
}
