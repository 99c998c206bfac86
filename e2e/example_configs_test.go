package e2e

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestExampleConfigsAreValidWithoutWarnings(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("../examples/configs/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatalf("got %d examples and the error %v, want some examples", len(files), err)
	}
	for _, file := range files {
		validate := command{name: "pyservectl", program: programs.pyservectl, args: []string{"validate", "-"}}
		r := runToEnd(t, validate, read(t, file)).expect(t, 0, "is valid")
		if got := r.stdout + r.stderr; strings.Contains(got, "warning") {
			t.Errorf("%s: got\n%swant no warning", file, got)
		}
	}
}
