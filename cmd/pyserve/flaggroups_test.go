package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/pyserve/pyserve/cmd/internal/manual/manualtest"
)

func TestHelpFitsTerminal(t *testing.T) { manualtest.CheckHelpWidth(t, newRoot) }

func TestHelpGroupsEveryFlag(t *testing.T) {
	flagLine := regexp.MustCompile(`(?m)^  (?:-\w,|   ) --([\w-]+)`)
	for name, first := range map[string]string{"run": "from", "node": "control", "control": "listen"} {
		var help strings.Builder
		root := newRoot()
		root.SetOut(&help)
		root.SetArgs([]string{name, "--help"})
		cmd, err := root.ExecuteC()
		if err != nil {
			t.Fatal(err)
		}

		var got, want []string
		for _, match := range flagLine.FindAllStringSubmatch(help.String(), -1) {
			got = append(got, match[1])
		}
		if got[0] != first {
			t.Errorf("%s: the first flag is --%s, want --%s", name, got[0], first)
		}

		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if !f.Hidden {
				want = append(want, f.Name)
			}
		})
		slices.Sort(got)
		if !slices.Equal(got, want) {
			t.Errorf("%s: the help lists %v, want %v", name, got, want)
		}

		_, others, _ := strings.Cut(help.String(), "Other Flags:\n")
		others, _, _ = strings.Cut(others, "\n\n")
		if len(flagLine.FindAllString(others, -1)) != 1 {
			t.Errorf("%s: want only --help without a group, got:\n%s", name, others)
		}
	}
}
