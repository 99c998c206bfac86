// Package credentials parses PEM, htpasswd and API key files and JWT key sets, and verifies passwords and API keys.
//
// The config parser validates and normalizes these files, and nodes load the normalized form, which contains no
// plaintext passwords or API keys and parses to the same result. Errors never contain secrets, because they appear in
// terminals and CI logs. The package is independent of HTTP.
package credentials

import (
	"bytes"
	"fmt"
	"iter"
)

// maxProblems limits the problems per file. A file in the wrong format would otherwise yield an error for every line.
const maxProblems = 10

// problems collects errors with their line numbers.
type problems []error

func (p *problems) add(line int, format string, args ...any) {
	if len(*p) < maxProblems {
		*p = append(*p, fmt.Errorf("line %d: %w", line, fmt.Errorf(format, args...)))
	}
}

// lines yields numbered lines, skipping blank lines and comments. It accepts a BOM and CRLF.
func lines(file []byte) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		file = bytes.TrimPrefix(file, []byte("\uFEFF"))
		for number := 1; len(file) > 0; number++ {
			var line []byte
			line, file, _ = bytes.Cut(file, []byte("\n"))
			line = bytes.TrimRight(line, " \t\r")
			if len(line) > 0 && line[0] != '#' && !yield(number, string(line)) {
				return
			}
		}
	}
}
