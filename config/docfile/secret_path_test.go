package docfile

import (
	"errors"
	"io/fs"
	"strings"
	"testing"
)

func TestReadNamesOnlyPaths(t *testing.T) {
	for path, want := range map[string]bool{"missing.yaml": true, "./missing": true, "token: hunter2\n": false, "hunter2": false} {
		_, _, err := Read(path, nil)
		if !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("%q: got %v, want %v", path, err, fs.ErrNotExist)
		}
		if got := strings.Contains(err.Error(), path); got != want {
			t.Errorf("%q: the error %q contains the path: got %v, want %v", path, err, got, want)
		}
	}
}
