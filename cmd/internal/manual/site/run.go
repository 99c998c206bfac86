//go:build ignore

// This program writes the web pages. It is run by "make docs" and belongs to no build, so that "go install ./cmd/..." installs only the programs
// of PyServe.

package main

import (
	"flag"
	"fmt"
	"os"

	"github.com/pyserve/pyserve/cmd/internal/manual/site"
)

func main() {
	out := flag.String("out", "bin/docs", "directory to write")
	flag.Parse()
	if err := site.Write(".", *out); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
