package testenv

import (
	"os"
	"syscall"
	"testing"
)

// WriteExecutable writes a program that the test is going to run. A process that a parallel test forks while the file is
// open would inherit it, and running the program would fail with "text file busy" (go.dev/issue/22315).
func WriteExecutable(t testing.TB, path string, content []byte) {
	t.Helper()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, content, 0o700); err != nil {
		t.Fatal(err)
	}
}
