package main

import (
	"os"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/arguments/argumentstest"
)

func TestRunArguments(t *testing.T) {
	t.Chdir(t.TempDir())
	useFreePorts(t)
	for line, want := range map[string]string{
		"":                                 "nothing to serve",
		"missing.yaml":                     "cannot read the config",
		"--from :8080":                     "each --from requires one --to",
		"--from :8080 --to :1 config.yaml": "cannot be combined",
		"--print-config config.yaml":       "requires --from",
		"--max-site-storage 1 config.yaml": "invalid --max-site-storage",
		"--from a.example.com --to :1 --email ops@example.com --print-config": "acme: {email: ops@example.com}",
	} {
		if got := argumentstest.Run(t, newRoot(), strings.Fields("run "+line)...); !strings.Contains(got, want) {
			t.Errorf("run %s: got %q, want %q", line, got, want)
		}
	}
	if entries, _ := os.ReadDir("."); len(entries) > 0 {
		t.Errorf("created %v, want nothing", entries)
	}
}
