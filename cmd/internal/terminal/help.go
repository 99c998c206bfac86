package terminal

import (
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// FitHelp makes the help of root and its subcommands fit the terminal.
func FitHelp(root *cobra.Command) {
	help := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		out := Fit(cmd.OutOrStdout())
		width := Width(out)
		if width == 0 {
			help(cmd, args)
			return
		}

		var text strings.Builder
		cmd.SetOut(&text)
		help(cmd, args)
		cmd.SetOut(out)
		_, _ = io.WriteString(Verbatim(out), fitHelp(text.String(), cmd.Example, width))
	})
}

// fitHelp lays out the three parts of cobra's help: the description, the examples and the lists around them.
func fitHelp(text, examples string, width int) string {
	const usage = "Usage:\n"
	description, rest, found := strings.Cut(text, usage)
	if !found {
		return reflow(text, width)
	}

	before, after, _ := strings.Cut(rest, examples)
	return reflow(description, width) + usage +
		wrapLines(before, width) + fitExamples(examples, width) + wrapLines(after, width)
}

var listMarker = regexp.MustCompile(`^ +(-|\d+\.) `)

// reflow joins the lines of each paragraph and of each indented item, and wraps them again.
func reflow(text string, width int) string {
	var blocks []string
	previous := ""
	for line := range strings.SplitSeq(text, "\n") {
		sameParagraph := indentOf(previous) == 0 && indentOf(line) == 0
		sameItem := indentOf(previous) > 0 && indentOf(line) > indentOf(previous)
		if line != "" && previous != "" && (sameParagraph || sameItem) {
			blocks[len(blocks)-1] += " " + strings.TrimSpace(line)
			continue
		}
		blocks = append(blocks, line)
		previous = line
	}

	for i, block := range blocks {
		marker := listMarker.FindString(block)
		if marker != "" || indentOf(block) == 0 {
			blocks[i] = fill(marker, block[len(marker):], len(marker), width)
		} else {
			blocks[i] = Wrap(block, width)
		}
	}
	return strings.Join(blocks, "\n")
}

// fitExamples wraps the comments in shell examples, but not the commands. If a comment after a command does not
// fit, all such comments move above their commands.
func fitExamples(text string, width int) string {
	const marker = "  # "
	lines := strings.Split(text, "\n")
	move := slices.ContainsFunc(lines, func(line string) bool {
		return strings.Index(line, marker) > 0 && Len(line) > width
	})

	var fitted []string
	for _, line := range lines {
		command, comment, found := strings.Cut(line, marker)
		if !found || command != "" && !move {
			fitted = append(fitted, line)
			continue
		}
		for part := range strings.SplitSeq(fill("", comment, 0, width-len(marker)), "\n") {
			fitted = append(fitted, marker+part)
		}
		if command != "" {
			fitted = append(fitted, strings.TrimRight(command, " "), "") // ends the comment's scope
		}
	}
	return strings.TrimSuffix(strings.Join(fitted, "\n"), "\n")
}

func indentOf(line string) int { return len(line) - len(strings.TrimLeft(line, " ")) }
