package harness

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestFiles(t *testing.T) {
	tables := func(w io.Writer) error { _, err := io.WriteString(w, "| small: GET |\n"); return err }
	dir := t.TempDir()
	markdown, list := filepath.Join(dir, "tables.md"), filepath.Join(dir, "all.json")
	if err := errors.Join(WriteMarkdown(markdown, tables), WriteJSON(list, map[string]int{"rounds": 1})); err != nil {
		t.Fatal(err)
	}
	for file, want := range map[string]string{markdown: "| small: GET |\n", list: "{\n  \"rounds\": 1\n}\n"} {
		if text, err := os.ReadFile(file); err != nil || string(text) != want {
			t.Errorf("%s: %q, %v, want %q", file, text, err, want)
		}
	}
	if err := errors.Join(WriteMarkdown("", tables), WriteJSON("", nil)); err != nil {
		t.Errorf("without a file name: %v", err)
	}
	if WriteMarkdown(dir, tables) == nil || WriteJSON(dir, 1) == nil {
		t.Error("the name of a folder is accepted")
	}
	failing := func(io.Writer) error { return io.ErrShortWrite }
	if err := WriteMarkdown(filepath.Join(dir, "none"), failing); !errors.Is(err, io.ErrShortWrite) {
		t.Errorf("the error of the tables is lost: %v", err)
	}
}
