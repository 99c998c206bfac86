// Package docfile reads a configuration document from disk, with the files that it refers to. What they mean is the business of package
// config.
package docfile

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/pyserve/pyserve/config"
)

// Read limits. They are one byte above the dialect's limits, so that the parser reports a file that is too large.
const (
	maxDocument = 10<<20 + 1
	maxFile     = 8<<20 + 1
)

// Read returns the text of a document, and a function that reads the files that it refers to. Their paths are relative to the document.
// The path "-" means stdin, if that is not nil; paths are relative to the working directory then.
func Read(path string, stdin io.Reader) (text []byte, files config.Files, err error) {
	folder := filepath.Dir(path)
	if path == "-" && stdin != nil {
		text, err = io.ReadAll(io.LimitReader(stdin, maxDocument))
	} else {
		text, err = readAtMost(path, maxDocument)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("cannot read the configuration: %w", err)
	}
	return text, func(name string) ([]byte, error) {
		if !filepath.IsAbs(name) {
			name = filepath.Join(folder, name)
		}
		return readAtMost(name, maxFile)
	}, nil
}

func readAtMost(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit))
}
