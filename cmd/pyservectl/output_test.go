package main

import (
	"io"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/manual/manualtest"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
)

func TestHelpFitsTerminal(t *testing.T) { manualtest.CheckHelpWidth(t, newRoot) }

func TestDataIsNotWrapped(t *testing.T) {
	const caddyfile = "example.com {\n\treverse_proxy 127.0.0.1:3000\n}\n"
	for _, args := range []string{"schema", "convert --from caddy -"} {
		run := func(out io.Writer) {
			root := newRoot()
			root.SetIn(strings.NewReader(caddyfile))
			root.SetOut(out)
			root.SetErr(io.Discard)
			root.SetArgs(strings.Fields(args))
			if err := root.Execute(); err != nil {
				t.Fatalf("%s: %v", args, err)
			}
		}

		var piped, screen strings.Builder
		run(&piped)
		run(terminal.Fixed(&screen, 10))
		if screen.String() != piped.String() {
			t.Errorf("%s prints other data on a terminal:\n%.300s", args, &screen)
		}
	}
}
