package output

import (
	"os"
	"strings"
	"testing"
)

func TestTerminals(t *testing.T) {
	for name, want := range map[string]bool{os.DevNull: false, "/dev/zero": false, "/dev/ptmx": true} {
		file, err := os.OpenFile(name, os.O_RDWR, 0)
		if err != nil {
			t.Logf("%s: %v", name, err)
			continue
		}
		defer file.Close()
		if IsTerminal(file) != want {
			t.Errorf("isTerminal(%s) = %v", name, !want)
		}
	}
	if IsTerminal(strings.NewReader("yes\n")) {
		t.Error("a pipe counts as a terminal")
	}
}
