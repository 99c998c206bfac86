// Package results writes the results of a benchmark to files: tables in Markdown, as the docs contain them, and every
// measurement in JSON. What the tables contain is up to the benchmark.
package results

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
)

// WriteMarkdown writes the output of tables to a file. It does nothing if file is empty.
func WriteMarkdown(file string, tables func(io.Writer) error) error {
	if file == "" {
		return nil
	}
	var text bytes.Buffer
	if err := tables(&text); err != nil {
		return err
	}
	return os.WriteFile(file, text.Bytes(), 0o644)
}

// WriteJSON writes report to a file, indented. It does nothing if file is empty.
func WriteJSON(file string, report any) error {
	if file == "" {
		return nil
	}
	text, err := json.MarshalIndent(report, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(file, append(text, '\n'), 0o644)
}
