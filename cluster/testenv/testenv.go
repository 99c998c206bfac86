// Package testenv decides which tests run, based on the test tier and the available tools and releases.
//
// "make test" runs with -short and needs only Go. "make test-long" also runs the tests that call [Long]. Such
// a test is skipped on a machine that lacks something it needs, but fails if CI=true.
package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"testing"
)

// Long skips the test in the short tier. reason explains why the test is slow.
func Long(t testing.TB, reason string) {
	t.Helper()
	if testing.Short() {
		t.Skip("runs only in make test-long: " + reason)
	}
}

// Soak skips a test unless "make soak" runs it.
func Soak(t testing.TB) {
	t.Helper()
	if os.Getenv("SOAK") == "" {
		t.Skip("runs only in make soak")
	}
}

// SkipIfRace skips a test whose results the race detector would distort. The short and long test tiers both also
// run without the detector.
func SkipIfRace(t testing.TB, reason string) {
	t.Helper()
	if Race {
		t.Skip("runs without the race detector: " + reason)
	}
}

// Unavailable skips the test because the machine lacks something. In the long tier with CI=true, the test
// fails instead.
func Unavailable(t testing.TB, format string, args ...any) {
	t.Helper()
	reason := fmt.Sprintf(format, args...)
	if os.Getenv("CI") == "true" && !testing.Short() {
		t.Fatalf("%s (CI=true does not allow skipping this test)", reason)
	}
	t.Skip(reason)
}

// Tool returns the path of an external program and marks the test as [Long].
func Tool(t testing.TB, name string) string {
	t.Helper()
	Long(t, "needs "+name)
	path, err := exec.LookPath(name)
	if err != nil {
		Unavailable(t, "%s is not installed; .ci/install installs it on Debian", name)
	}
	return path
}

// Root marks the test as [Long] and skips it unless it runs as root.
func Root(t testing.TB, purpose string) {
	t.Helper()
	Long(t, "requires root "+purpose)
	if os.Geteuid() != 0 {
		Unavailable(t, "requires root %s", purpose)
	}
}
