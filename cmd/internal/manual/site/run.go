//go:build ignore

// This program generates the HTML manual for "make docs". The build tag keeps "go install ./cmd/..." from
// installing it.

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
