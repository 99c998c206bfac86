//go:build ignore

// This program writes an image. It is run by "make image" and belongs to no build, so that "go install ./cmd/..." installs only the programs of
// PyServe.

package main

import (
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/packaging/image"
)

func main() {
	programs := flag.String("programs", "", "directory with a directory of programs for each architecture, such as amd64")
	out := flag.String("out", "", "directory to write")
	seconds := flag.Int64("time", 0, "time of all files, in seconds since 1970")
	version := flag.String("version", "", "version of the programs")
	flag.Parse()
	digest, err := image.Image{Version: *version, Created: time.Unix(*seconds, 0).UTC()}.Write(*out, *programs, flag.Args())
	if err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
	fmt.Println(digest)
}
